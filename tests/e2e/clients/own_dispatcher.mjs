// The TypeScript client uses an application's own CA, proxy and mocks.
// GATEWAY is an HTTPS URL, CA_FILE its CA, and UNDICI the package that the application uses.
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import http from "node:http";
import { createRequire } from "node:module";
import net from "node:net";
import { describe, it } from "node:test";
import { Client } from "folkmoot";

const { GATEWAY: url, CA_FILE, UNDICI } = process.env;
const ca = readFileSync(CA_FILE);
const undici = createRequire(import.meta.url)(UNDICI);
const nodeFetch = globalThis.fetch;

await nodeFetch("data:,"); // loads Node's own copy of undici

function install(t, dispatcher) {
  const previous = undici.getGlobalDispatcher();
  undici.setGlobalDispatcher(dispatcher);
  t.after(() => undici.setGlobalDispatcher(previous));
}

async function writeAndRead(t) {
  const map = new Client(url, { timeoutMs: 10_000 }).map("own");
  await map.set("key", t.name);
  assert.equal((await map.get("key")).value, t.name);
}

/** Starts a forward proxy that leads only to the gateway. It records the addresses asked for. */
async function tunnel(t) {
  const [asked, sockets] = [new Set(), []];
  const server = http.createServer().on("connect", (request, near) => {
    asked.add(request.url);
    const far = net.connect(new URL(url).port, "127.0.0.1");
    near.write("HTTP/1.1 200 OK\r\n\r\n");
    near.pipe(far).pipe(near);
    for (const socket of [near, far]) sockets.push(socket.on("error", () => {}));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => {
    server.close();
    for (const socket of sockets) socket.destroy();
  });
  return { asked, uri: `http://127.0.0.1:${server.address().port}` };
}

for (const [owner, fetch] of Object.entries({ Node: nodeFetch, undici: undici.fetch })) {
  describe(`with the fetch of ${owner}`, () => {
    it("the CA is not trusted by default", async () => {
      globalThis.fetch = fetch;
      await assert.rejects(new Client(url).map("own").set("key", 0), { applied: "no", message: /certificate/ });
    });

    it("a global dispatcher adds a CA", async (t) => {
      globalThis.fetch = fetch;
      install(t, new undici.Agent({ connect: { ca } }));
      await writeAndRead(t);
    });

    it("a global dispatcher adds a proxy", async (t) => {
      globalThis.fetch = fetch;
      const { asked, uri } = await tunnel(t);
      install(t, new undici.ProxyAgent({ uri, requestTls: { ca } }));
      await writeAndRead(t);
      assert.deepEqual([...asked], [new URL(url).host]);
    });

    it("a wrapper of fetch adds a default dispatcher", async (t) => {
      const dispatcher = new undici.Agent({ connect: { ca } });
      globalThis.fetch = (resource, init) => fetch(resource, { dispatcher, ...init });
      await writeAndRead(t);
    });

    it("a wrapper of fetch uses its dispatcher unless the options have one", async (t) => {
      const own = new undici.Agent({ connect: { ca } });
      globalThis.fetch = (resource, init) => fetch(resource, { ...init, dispatcher: init.dispatcher ?? own });
      await writeAndRead(t);
    });

    it("a wrapper of fetch assigns its dispatcher", async (t) => {
      const dispatcher = new undici.Agent({ connect: { ca } });
      globalThis.fetch = (resource, init) => fetch(resource, Object.assign(init, { dispatcher }));
      await writeAndRead(t);
    });

    it("a mock matches a request by its body", async (t) => {
      globalThis.fetch = fetch;
      const mock = new undici.MockAgent();
      mock.disableNetConnect();
      mock.get(url).intercept({ method: "PUT", path: /key/, body: '"mocked"' }).reply(200, { version: 1 });
      install(t, mock);
      await new Client(url).map("own").set("key", "mocked");
      mock.assertNoPendingInterceptors();
    });
  });
}
