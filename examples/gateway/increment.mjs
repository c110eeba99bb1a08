// Increment a counter under a lock, and print each value written.
// Usage: node increment.mjs COUNT GATEWAY...    for example: 3 http://127.0.0.1:7480
import { setTimeout as sleep } from "node:timers/promises";

const [count, ...gateways] = process.argv.slice(2);

async function call(method, path, body) {
  const response = await fetch(`${gateways[0]}/v1/${path}`, {
    method,
    body: JSON.stringify(body),
    signal: AbortSignal.timeout(45_000),
  });
  if ([400, 401, 403, 404, 421].includes(response.status)) {
    console.error(`${response.url}: ${await response.text()}`);
    process.exit(1); // a retry cannot help
  }
  const result = response.status === 204 ? null : await response.json();
  if (!response.ok) throw new Error(`${result.detail} (applied: ${result.applied})`);
  return result;
}

async function increment() {
  const grant = await call("POST", "locks/total-lock/acquire?wait=30&ttl=5");
  try {
    const { value } = await call("GET", "counters/total");
    // The fence rejects the write if the lock has expired in the meantime.
    await call("PUT", `counters/total?fence=${grant.fence}`, value + 1);
    return value + 1;
  } finally {
    await call("DELETE", `grants/${grant.id}`).catch(() => {}); // otherwise the lock expires
  }
}

for (let left = Number(count); left > 0; ) {
  try {
    console.log(String(await increment()));
    left--;
  } catch (error) {
    // Try the next gateway. A write whose response was lost may have counted.
    console.error(error.message);
    gateways.push(gateways.shift());
    await sleep(1000);
  }
}
