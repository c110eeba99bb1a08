"""`python -m benchmarks.soak`: an hour under load, with a fault each half minute.

Three servers with TLS and default settings. Server 1 is paused like the others but never ended: a
restart would hide a leak. The load is paced, so that each part of the run has the same work to do.
Exits with 1 if an acknowledged increment is missing, a replay misses a change, a token falls, a
server ends by itself, or a figure of the last third is well above that of the first third.
"""

from __future__ import annotations

import argparse
import itertools
import signal
import sys
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from statistics import median

import anyio
import psutil

import folkmoot
from benchmarks.report import print_counts
from benchmarks.workloads import KEYS, VALUE, percentile
from folkmoot.cli.common.members import ask
from folkmoot.cli.local.processes import LocalCluster, local_cluster
from folkmoot.core.state.journal import ENDED_MAX

FAULTS = (
    "kill",
    "pause the leader",
    "stop",
    "transfer",
    "kill two",
    "pause a follower",
    "kill a client",
)
GROWTH_MAX = {"memory MiB": 1.05, "descriptors": 1.2, "disk MiB": 1.2, "p50 ms": 1.5, "p99 ms": 2.0}
ROWS = 6
HISTORY = 10_000
Sample = dict[str, float]


class Load:
    """What the clients do, and what they have seen."""

    def __init__(self, url: str, one: folkmoot.Cluster) -> None:
        self.url, self.one = url, one
        self.latencies: list[float] = []
        self.counts: Counter[str] = Counter()
        self.tokens: Counter[str] = Counter()
        """The latest fencing token of each resource."""
        self.terms: list[int] = []
        """The tokens of leadership terms that have yet to be checked."""
        self.journal = one.map("journal", history=HISTORY)
        self.unreplayed: list[int] = []
        """The revisions of acknowledged writes to the journal, from the last replayed one."""
        self.is_over = False
        self._numbers = itertools.count()

    async def run(self) -> None:
        async with anyio.create_task_group() as tasks:
            for step, workers, period_s in (
                (self.write, 50, 0.05),
                (self.count, 1, 0.05),
                (self.lock, 3, 0.1),
                (self.work, 1, 0.1),
                (self.visit, 1, 0.2),
                (self.watch, 1, 0.1),
                (self.lease, 2, 0.2),
                (self.campaign, 2, 0.1),
                (self.record, 1, 0.05),
                (self.replay, 1, 10),
            ):
                for _ in range(workers):
                    tasks.start_soon(self._repeat, step, period_s)

    async def fill_caches(self) -> None:
        """A server remembers so many ended sessions, happenings and entries of the log. At the
        pace of the run they would take 40 minutes to fill, and look like a leak.
        """

        async def hurry(step: Callable[[], Awaitable[None]], count: int) -> None:
            for _ in range(count):
                await step()

        print("filling the servers' caches: some minutes", file=sys.stderr)
        for step, workers, count in (
            (self.visit, 16, ENDED_MAX + 1000),
            (self.write, 50, 400_000),
            (self.record, 50, HISTORY),
        ):
            async with anyio.create_task_group() as tasks:
                for _ in range(workers):
                    tasks.start_soon(hurry, step, count // workers)
        self.latencies, self.unreplayed = [], []

    async def _repeat(self, step: Callable[[], Awaitable[None]], period_s: float) -> None:
        while not self.is_over:
            await anyio.sleep(period_s - anyio.current_time() % period_s)
            try:
                await step()
                self.counts[step.__name__] += 1
            except folkmoot.FolkmootError:
                self.counts[f"{step.__name__} failed"] += 1

    async def write(self) -> None:
        began = anyio.current_time()
        await self.one.map("data").set(f"k{next(self._numbers) % KEYS}", VALUE)
        self.latencies.append(anyio.current_time() - began)

    async def count(self) -> None:
        await self.one.counter("count").add(1)

    async def lock(self) -> None:
        async with self.one.lock("contended").hold(timeout=20) as held:
            self._check_token("contended", held.token)

    def _check_token(self, name: str, token: int) -> None:
        assert token > self.tokens[name], f"{name}: token {token} came after {self.tokens[name]}"
        self.tokens[name] = token

    async def lease(self) -> None:
        """A lease with a lock and a key. Every tenth is left to expire."""
        lease, name = await self.one.lease(ttl=10), f"leased/{next(self._numbers)}"
        grant = await self.one.lock(name).acquire(lease=lease, timeout=20)
        await self.one.map("leased").set(name, VALUE, lease=lease, fence=grant)
        await lease.renew()
        if self.counts["lease"] % 10:
            await lease.revoke()

    async def campaign(self) -> None:
        """Lead for a second, and let the other candidate succeed."""
        async with self.one.election("leader").campaign(on_elected=self._lead) as candidate:
            await candidate.wait_elected()
            await anyio.sleep(1)
        while self.terms:
            self._check_token("leader", self.terms.pop(0))

    async def _lead(self, term: folkmoot.Term[None]) -> None:
        self.terms.append(term.token)  # a campaign would only log a failed assertion

    async def record(self) -> None:
        revision = await self.journal.set(f"k{next(self._numbers) % 100}", VALUE)
        self.unreplayed.append(revision)

    async def replay(self) -> None:
        """Expect each acknowledged write since the last replay, in order."""
        if len(self.unreplayed) < 2:
            return
        (since, *expected), seen = self.unreplayed, list[int]()
        async with self.journal.watch(since=since) as changes:
            async for change in changes:
                assert not isinstance(change, folkmoot.Resync), f"no history at {since}"
                seen.append(change.revision)
                if change.revision >= expected[-1]:
                    break
        assert seen == sorted(set(seen)), f"a replay is out of order: {seen}"
        assert set(expected) <= set(seen), f"a replay missed {set(expected) - set(seen)}"
        del self.unreplayed[: len(expected)]
        self.counts["replayed changes"] += len(seen)

    async def work(self) -> None:
        await self.one.map("expiring").set(f"k{next(self._numbers)}", VALUE, ttl=5)
        await self.one.map("data").get("k1")

    async def visit(self) -> None:
        """A short session, and locks whose names never come again."""
        async with folkmoot.open(self.url) as guest:
            for _ in range(5):
                async with guest.lock(f"job/{next(self._numbers)}").hold(timeout=20):
                    pass

    async def watch(self) -> None:
        with anyio.move_on_after(5):
            async with self.one.map("data").watch(prefix="k1") as changes:
                async for _ in changes:
                    self.counts["events"] += 1


async def harm(cluster: LocalCluster, fault: str) -> None:
    """Do one fault, and undo it."""
    leader = cluster.server(await cluster.wait_ready(30))
    if fault == "transfer":
        with suppress(folkmoot.Overloaded):
            await ask(leader.member.client_address, "transfer_leader", 0, timeout_s=10)
    elif fault == "kill a client":
        command = ["--url", cluster.url, "lock", "orphan", "--", "sh", "-c", "kill -9 $PPID"]
        await anyio.run_process([sys.executable, "-m", "folkmoot", *command], check=False)
    elif fault.startswith("pause"):
        victim = leader if "leader" in fault else cluster.server(leader.node_id % 3 + 1)
        victim.signal(signal.SIGSTOP)
        await anyio.sleep(2)
        victim.signal(signal.SIGCONT)
    else:
        ids = (2, 3) if fault == "kill two" else (max(leader.node_id, 2),)
        for victim in map(cluster.server, ids):
            victim.signal(signal.SIGTERM if fault == "stop" else signal.SIGKILL)
            assert victim.process is not None
            await anyio.to_thread.run_sync(victim.process.wait)
        await anyio.sleep(1)
        cluster.start()


def size_bytes(directory: Path) -> int:
    total = 0
    for file in directory.rglob("*"):
        with suppress(FileNotFoundError):
            total += file.stat().st_size
    return total


def sample(cluster: LocalCluster, load: Load, seconds: float) -> Sample:
    process, ordered = psutil.Process(cluster.server(1).pid), sorted(load.latencies) or [seconds]
    load.latencies = []
    return {
        "memory MiB": process.memory_info().rss / 2**20,
        "descriptors": process.num_fds(),
        "disk MiB": size_bytes(cluster.directory / "node-1") / 2**20,
        "client MiB": psutil.Process().memory_info().rss / 2**20,
        "map writes/s": len(ordered) / seconds,
        "p50 ms": 1000 * percentile(ordered, 0.5),
        "p99 ms": 1000 * percentile(ordered, 0.99),
        "longest ms": 1000 * ordered[-1],
    }


async def soak(cluster: LocalCluster, rounds: int, interval_s: float) -> list[Sample]:
    await cluster.wait_ready(30)
    samples = []
    async with folkmoot.open(cluster.url) as one:
        load = Load(cluster.url, one)
        await load.fill_caches()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(load.run)
            for number in range(rounds):
                began, fault = anyio.current_time(), FAULTS[number % len(FAULTS)]
                await harm(cluster, fault)
                await anyio.sleep_until(began + interval_s)
                samples.append(sample(cluster, load, anyio.current_time() - began))
                figures = ", ".join(f"{name} {value:.0f}" for name, value in samples[-1].items())
                print(f"[{number + 1}/{rounds}] {fault}: {figures}", file=sys.stderr)
            load.is_over = True
        await cluster.wait_ready(30)
        counted = await one.counter("count").get()
    totals = {"minutes": round(rounds * interval_s / 60), "faults": rounds, "counter": counted}
    print_counts("soak test", totals | dict(sorted(load.counts.items())))
    idle = [step for step in ("lease", "campaign", "replayed changes") if not load.counts[step]]
    assert not idle, f"never succeeded: {idle}"
    assert 0 <= counted - load.counts["count"] <= load.counts["count failed"]
    return samples


def in_parts(samples: list[Sample], count: int) -> list[Sample]:
    """Return the medians of so many parts of the run; of the longest write, the greatest."""
    parts = [
        samples[i * len(samples) // count : (i + 1) * len(samples) // count] for i in range(count)
    ]
    return [
        {name: median(one[name] for one in part) for name in part[0]}
        | {"longest ms": max(one["longest ms"] for one in part)}
        for part in parts
    ]


def grown(samples: list[Sample]) -> list[str]:
    first, _, last = in_parts(samples, 3)
    return [name for name, most in GROWTH_MAX.items() if last[name] > most * first[name]]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=60)
    parser.add_argument("--interval", type=float, default=30, help="seconds between two faults")
    parser.add_argument("--data", help="a new directory that keeps the servers' logs and data")
    given = parser.parse_args()
    rounds = max(round(60 * given.minutes / given.interval), ROWS)
    with local_cluster(port=0, tls=True, data=given.data) as cluster:
        cluster.start()
        samples = anyio.run(soak, cluster, rounds, given.interval)
    print(f"| until minute | {' | '.join(samples[0])} |\n|{'--:|' * (1 + len(samples[0]))}")
    for number, row in enumerate(in_parts(samples, ROWS), 1):
        cells = " | ".join(f"{value:,.1f}".removesuffix(".0") for value in row.values())
        print(f"| {number * rounds * given.interval / 60 / ROWS:.3g} | {cells} |")
    print(f"Not flat: {', '.join(grown(samples))}" if grown(samples) else "All is flat.")
    return bool(grown(samples))


if __name__ == "__main__":
    sys.exit(main())
