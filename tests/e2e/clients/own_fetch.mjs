// How the TypeScript client sends requests. GATEWAY is an HTTPS URL with a private CA.
import assert from "node:assert/strict";
import { it } from "node:test";
import { Client } from "folkmoot";

const url = process.env.GATEWAY;
globalThis.fetch = () => assert.fail("the global fetch was called");

it("the CA is not trusted by default", async () => {
  await assert.rejects(new Client(url).map("own").set("key", 0), { applied: "no", message: /certificate/ });
});

it("the fetch option sends the requests", async () => {
  const fetch = async (target, { method }) => Response.json({ value: `${method} ${target.pathname}`, version: 1 });
  assert.equal((await new Client(url, { fetch }).map("own").get("key")).value, "GET /v1/maps/own/keys/key");
});
