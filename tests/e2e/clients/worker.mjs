// Increments a counter under a lock until the counter "stop" is set, and prints each value.
// It holds a second lock throughout. Any error or lost grant is fatal.
import { Client } from "folkmoot";

const client = new Client(process.argv[2]);
const options = { ttlMs: 1000 * process.argv[3] };
const [total, stop] = [client.counter("total"), client.counter("stop")];

async function increment(lock) {
  const value = (await total.get()) + 1n;
  for (;;) {
    try {
      await total.set(value, { fence: lock });
      return console.log(String(value));
    } catch (error) {
      if (error.applied !== "unknown") throw error; // the fence makes this safe to repeat
    }
  }
}

async function run(own) {
  while (!(await stop.get({ signal: own.signal }))) await client.withLock("total-lock", increment, options);
  await stop.add(1, { fence: own });
}

await client.withLock("typescript", run, options);
