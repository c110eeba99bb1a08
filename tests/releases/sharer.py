"""A client for `test_mixed_releases.py`, on whichever release Python imports.

    sharer.py URL

Each input line names a method of `Sharer`, whose result is printed as JSON.
"""

import asyncio
import contextlib
import json
import sys

from old_data import DECADES_S

import folkmoot


class Sharer:
    """Uses two limiters, a computed key, a queue and a lock, one step at a time."""

    def __init__(self, cluster):
        self.cluster = cluster

    async def take_permits(self):
        """Ask the rate and the quota for two permits each, and return how many each gave."""
        taken = [0, 0]
        for number, period in enumerate(("per", "window")):
            seconds = 86_400 if period == "per" else DECADES_S
            limiter = self.cluster.rate_limiter(period, rate=5, **{period: seconds})
            with contextlib.suppress(folkmoot.RateLimited):
                for _ in range(2):
                    await limiter.acquire_nowait()
                    taken[number] += 1
        return taken

    async def request(self):
        """Ask for the lock and the key, without waiting for either."""
        self.outcome, self.is_computing = asyncio.Future(), asyncio.Event()

        async def compute():
            self.is_computing.set()
            return await self.outcome

        self.locking = asyncio.ensure_future(self.cluster.lock("lock").acquire())
        self.computing = asyncio.ensure_future(
            self.cluster.map("map").get_or_compute("key", compute)
        )

    async def token(self):
        """Wait until this client holds the lock and computes the key."""
        await self.is_computing.wait()
        return (await self.locking).token

    async def finish(self, value=None):
        """Release the lock, and let the function return `value`, or raise if there is none."""
        await (await self.locking).release()
        if value:
            self.outcome.set_result(value)
        else:
            self.outcome.set_exception(LookupError())
        try:
            return await self.computing
        except LookupError:
            return "raised"

    async def computed(self):
        await (await self.locking).release()
        return await self.computing

    async def put(self, job):
        await self.cluster.queue("queue").put(job)

    async def take(self):
        self.task = await self.cluster.queue("queue").obtain()
        return [self.task.value, self.task.attempt]

    async def acknowledge(self):
        await self.task.release()


async def main(url):
    async with folkmoot.open(url, config=folkmoot.ClientConfig(session_timeout_s=120)) as cluster:
        sharer = Sharer(cluster)
        while line := await asyncio.to_thread(sys.stdin.readline):
            name, *args = line.split()
            print(json.dumps(await getattr(sharer, name)(*args)), flush=True)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
