// Passes each value of the map "go" through an election and a topic into the map "js", and prints it.
import { Client } from "folkmoot";

const [client, options] = [new Client(process.argv[2]), { lossless: true }];
const [election, topic] = [client.election("e", options), client.topic("t", options)];
for (const { key, value } of await client.map("go", options).list()) {
  const term = await election.campaign(value);
  const revision = await topic.publish((await election.leader()).value);
  await term.release();
  for await (const event of topic.subscribe({ since: revision - 1 })) {
    await client.map("js", options).set(key, event.value);
    console.log(event.value);
    break;
  }
}
