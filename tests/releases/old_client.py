"""Client programs for `test_mixed_releases.py`. They run on an earlier release.

old_client.py primitives URL   use every primitive, and print what was read
old_client.py load URL         keep working; answer each input line once every worker has advanced
"""

import json
import sys

import anyio
import old_data

import folkmoot


async def primitives(url):
    async with folkmoot.open(url) as cluster, anyio.create_task_group() as tasks:
        await old_data.write(cluster, "client")
        await old_data.occupy(cluster, "client", tasks)
        found = {
            **await old_data.read(cluster, "client"),
            **await old_data.read_since_0_2(cluster, "client"),
        }
        tasks.cancel_scope.cancel()
    return found


class Load:
    """Workers that fail if an operation is lost, repeated or reordered."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.counts = dict.fromkeys(["add", "lock", "semaphore", "queue", "topic"], 0)
        self.goals = dict(self.counts)
        self.is_stopping = False
        self.token = 0

    async def run(self, name):
        while not self.is_stopping:
            await getattr(self, name)(self.counts[name])
            self.counts[name] += 1
            if self.counts[name] >= self.goals[name]:
                await anyio.sleep(0.15)  # leaves CPU time for the servers that are starting

    async def advance(self):
        self.goals = goals = {name: count + 10 for name, count in self.counts.items()}
        while any(self.counts[name] < goals[name] for name in goals):  # noqa: ASYNC110
            await anyio.sleep(0.02)

    async def add(self, number):
        assert await self.cluster.counter("add").add() == number + 1

    async def lock(self, number):
        async with self.cluster.lock("lock").hold() as held:
            assert held.token > self.token
            self.token = held.token
            await self.cluster.map("fenced").set(str(number), number, fence=held)

    async def semaphore(self, number):
        async with self.cluster.semaphore("semaphore", permits=1).hold():
            assert await self.cluster.counter("permits").add() == number + 1

    async def queue(self, number):
        await self.cluster.queue("queue").put(number)
        async with self.cluster.queue("queue").take() as task:
            assert task.value == number

    async def topic(self, number):
        async with self.cluster.topic("topic").subscribe() as messages:
            await self.cluster.topic("topic").publish(number)
            assert (await anext(messages)).value == number


async def load(url):
    config = folkmoot.ClientConfig(session_timeout_s=60)
    async with folkmoot.open(url, config=config) as cluster, cluster.lock("kept").hold() as held:
        work = Load(cluster)
        async with anyio.create_task_group() as tasks:
            for name in work.counts:
                tasks.start_soon(work.run, name)
            while await anyio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
                await work.advance()
                print("advanced", flush=True)
            work.is_stopping = True
        await cluster.value("done").set(True, fence=held)
        return work.counts


if __name__ == "__main__":
    print(json.dumps(anyio.run({"primitives": primitives, "load": load}[sys.argv[1]], sys.argv[2])))
