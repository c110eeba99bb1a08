// Tests of the TypeScript client behind a proxy that offers HTTP/2. GATEWAY is that proxy's URL.
import assert from "node:assert/strict";
import { once } from "node:events";
import net from "node:net";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import tls from "node:tls";
import { Client } from "folkmoot";

const proxy = new URL(process.env.GATEWAY);
const healthy = new Client(proxy.href);

/** Relays to the proxy. After `silence()`, open connections carry nothing, but new ones work. */
async function relay(t) {
  const sockets = [];
  const server = net.createServer({ noDelay: true }, (near) => {
    const far = net.connect({ host: proxy.hostname, port: proxy.port, noDelay: true });
    near.pipe(far).pipe(near);
    for (const socket of [near, far]) sockets.push(socket.on("error", () => {}));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => {
    server.close();
    for (const socket of sockets) socket.destroy();
  });
  return {
    url: `https://127.0.0.1:${server.address().port}`,
    silence: () => sockets.forEach((socket) => socket.unpipe()),
  };
}

it("the proxy offers HTTP/2", async () => {
  const socket = tls.connect({ host: proxy.hostname, port: proxy.port, ALPNProtocols: ["http/1.1", "h2"] });
  await once(socket, "secureConnect");
  const protocol = socket.alpnProtocol;
  socket.destroy();
  assert.equal(protocol, "h2");
});

it("no write fails when the proxy retires a connection", async () => {
  const map = healthy.map("written");
  async function write(key) {
    for (let value = 0; value < 40; value++) await map.set(key, value);
    assert.equal((await map.get(key)).value, 39);
  }
  await Promise.all([..."abcdefgh"].map(write));
});

describe("when open connections go silent", { concurrency: true }, () => {
  it("a call succeeds on a new one", async (t) => {
    const { url, silence } = await relay(t);
    const counter = new Client(url, { timeoutMs: 8000 }).counter("called");
    await counter.add(1);
    await sleep(100); // until the connection is back in the pool
    silence();
    assert.equal(await counter.get(), 1n);
  });

  it("a lock is kept", async (t) => {
    const { url, silence } = await relay(t);
    const ttlMs = 6000; // the first renewal is due before an idle connection is closed
    async function outliveLease(lock) {
      silence();
      await sleep(ttlMs + 1000, undefined, { signal: lock.signal });
      await healthy.counter("fenced").add(1, { fence: lock });
    }
    await new Client(url).withLock("kept", outliveLease, { ttlMs });
  });

  it("a watch resumes", async (t) => {
    const { url, silence } = await relay(t);
    const events = new Client(url).counter("watched").watch({ signal: AbortSignal.timeout(25_000) });
    await events.next();
    silence();
    await healthy.counter("watched").add(7);
    assert.equal((await events.next()).value.value, 7n);
    await events.return();
  });
});
