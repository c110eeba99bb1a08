// Holds ten locks until standard input ends, and then prints why any was lost.
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "folkmoot";

const [client, locks] = [new Client(process.argv[2]), []];
for (let n = 0; n < 10; n++) {
  locks.push(await client.lock(`js${n}`));
  await sleep(100); // spreads the renewals
}
console.log("holding");
await process.stdin.toArray();
for (const { signal } of locks) if (signal.aborted) console.log(signal.reason.message);
process.exit();
