// Work under a lock: renew it, and abort the work if it is lost or its deadline passes.
// Usage: [TOKEN=...] node hold.mjs GATEWAY LOCK STEPS    for example: http://127.0.0.1:7480 job 5
import { setTimeout as sleep } from "node:timers/promises";

const [gateway, lock, steps] = process.argv.slice(2);
const name = encodeURIComponent(lock);
const headers = process.env.TOKEN ? { Authorization: `Bearer ${process.env.TOKEN}` } : {};
const held = new AbortController();
const { signal } = held;
let expiry;

async function call(method, path, signal) {
  const response = await fetch(`${gateway}/v1/${path}`, { method, headers, signal });
  const result = response.status === 204 ? null : await response.json();
  if (!response.ok) throw Object.assign(new Error(result.detail), { status: response.status });
  return result;
}

// Acquire or renew. The deadline counts from before the request, on a monotonic clock.
async function lease(path, signal) {
  const sent = performance.now();
  const result = await call("POST", path, signal);
  const left = sent + 1000 * (result.waited + result.valid_for) - performance.now();
  const expire = () => held.abort(new Error("the lock's deadline has passed"));
  clearTimeout(expiry);
  if (left > 0) expiry = setTimeout(expire, left).unref();
  else expire();
  return result;
}

async function keepRenewing({ id, valid_for }) {
  while (!signal.aborted) {
    try {
      await sleep((1000 * valid_for) / 3, null, { signal });
      ({ valid_for } = await lease(`grants/${id}/renew`, signal));
    } catch (error) {
      if (error.status === 410) held.abort(error); // after other errors, the deadline stands
    }
  }
}

const grant = await lease(`locks/${name}/acquire?wait=30&ttl=3`, AbortSignal.timeout(45_000));
keepRenewing(grant);
try {
  // Your work goes here. Pass `signal` to whatever waits, and `fence` to writes.
  for (let step = 1; step <= Number(steps); step++) {
    await sleep(1000, null, { signal });
    await call("POST", `counters/${name}-steps/add?fence=${grant.fence}`, signal);
    console.log(`step ${step}`);
  }
} catch (error) {
  console.error((signal.reason ?? error).message);
  process.exitCode = 1;
} finally {
  held.abort();
  // If this fails, the lock expires.
  await call("DELETE", `grants/${grant.id}`, AbortSignal.timeout(2000)).catch(() => {});
}
