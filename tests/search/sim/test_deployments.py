"""Random deployments, rollbacks and failovers exceed no caller's limit."""

from collections import defaultdict
from contextlib import suppress
from random import Random

import anyio
import pytest

import folkmoot
from folkmoot.testing import simulate

RELEASES = [(8, 30), (2, 10), (4, 20)]
"""The permits of the semaphore, and the quota's rate, that each release passes."""
WINDOW_S = 5
LOST = (folkmoot.SessionEnded, folkmoot.GrantLost, folkmoot.Unavailable, folkmoot.OutcomeUnknown)


class Observer:
    def __init__(self):
        self.limits = {}
        """The `permits` of the caller that received each token."""
        self.held_until = {}
        """For each token, the highest token that had arrived while it was certainly held."""
        self.takes = defaultdict(list)
        """For each window, the callers' rates and the permits that they kept."""

    async def worker(self, permits, rate, random):
        async with folkmoot.open() as cluster, anyio.create_task_group() as tasks:
            for _ in range(3):
                tasks.start_soon(self.repeat, self.hold, cluster, permits, random)
            tasks.start_soon(self.repeat, self.take, cluster, rate, random)

    async def repeat(self, step, cluster, limit, random):
        while True:
            with suppress(folkmoot.WouldBlock, folkmoot.OperationTimeout, *LOST):
                await step(cluster, limit, random)
            await anyio.sleep(random.uniform(0.05, 0.3))

    async def hold(self, cluster, permits, random):
        async with cluster.semaphore("s", permits=permits).hold(timeout=3) as grant:
            self.limits[grant.token] = permits
            await anyio.sleep(random.uniform(0.1, 1))
            grant.check()
            self.held_until[grant.token] = max(self.limits)

    async def take(self, cluster, rate, random):
        quota = cluster.rate_limiter("q", rate=rate, window=WINDOW_S)
        allowance = await quota.acquire_nowait(random.randrange(1, 4))
        refunded = random.randrange(allowance.count)
        assert allowance.limit == rate
        self.takes[allowance.receipt].append((rate, allowance.count - refunded))
        await quota.refund(allowance, refunded)


@pytest.mark.parametrize("seed", range(8))
def test_no_limit_is_exceeded(seed):
    random, observer = Random(seed), Observer()

    async def main(simulation):
        def start(release):
            name = f"worker{len(started)}"
            started.append(name)
            seeded = Random(random.random())
            return simulation.start(observer.worker, *release, seeded, name=name)

        started = []
        workers = [start(RELEASES[0]) for _ in range(3)]
        for _ in range(8):
            await simulation.sleep(random.uniform(0.5, 3))
            if random.random() < 0.25:
                simulation.kill_leader(back_after=2)
                await simulation.sleep(3)
            simulation.kill(workers.pop(random.randrange(3)))
            workers.append(start(random.choice(RELEASES)))
        for worker in workers:
            simulation.kill(worker)

    simulate(main, seed=seed)
    others = {
        token: sum(other < token <= last for other, last in observer.held_until.items())
        for token in observer.limits
    }
    assert all(count < observer.limits[token] for token, count in others.items())
    assert max(others.values()) >= 2
    for takes in observer.takes.values():
        for limit, _ in takes:
            assert sum(count for rate, count in takes if rate <= limit) <= limit
    assert max(sum(count for _, count in takes) for takes in observer.takes.values()) >= 8
