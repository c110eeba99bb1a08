"""`python -m benchmarks.cluster.soak`: an hour under load, with a fault each half minute.

Three servers with TLS and default settings. Server 1 is paused like the others but never ended: a
restart would hide a leak. The load is paced, so that each part of the run has the same work to do.
Exits with 1 if an acknowledged increment or job is missing, a replay misses a change, a token
falls, a server ends by itself, the use of a resource grows, or the cluster ends up slower than a
new one.

The second table has the medians of each sixth of the run, with the memory, descriptors and disk of
server 1. The third compares the soaked cluster with a new one, over 15 pairs of rounds.
"""

from __future__ import annotations

import argparse
import itertools
import multiprocessing
import os
import signal
import sys
from collections import Counter
from collections.abc import Awaitable, Callable
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from pathlib import Path
from statistics import median

import anyio
import psutil

import folkmoot
from benchmarks.harness.report import print_counts
from benchmarks.harness.workloads import KEYS, VALUE, percentile
from folkmoot.cli.common.members import ask
from folkmoot.cli.local.processes import TLS_VARIABLE, LocalCluster, local_cluster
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
GROWTH_MAX = {"memory MiB": 1.05, "descriptors": 1.2, "disk MiB": 1.2}
SLOWDOWN_MAX = {"p50 ms": 1.5, "p99 ms": 2.0}
COMPARISONS, ROUND_S = 15, 3
ROWS = 6
HISTORY = 10_000
Sample = dict[str, float]


class Load:
    """What the clients do, and what they have seen."""

    def __init__(self, url: str, one: folkmoot.Cluster, rate: float, first_number: int = 0) -> None:
        self.url, self.one, self.rate = url, one, rate
        self.latencies: list[float] = []
        self.counts: Counter[str] = Counter()
        self.tokens: Counter[str] = Counter()
        """The latest fencing token of each resource."""
        self.terms: list[int] = []
        """The tokens of leadership terms that have yet to be checked."""
        self.journal = one.map("journal", history=HISTORY)
        self.unreplayed: list[int] = []
        """The revisions of acknowledged writes to the journal, from the last replayed one."""
        self.jobs = one.queue("jobs", int, retry_delay=0.1)
        self.unfinished: set[int] = set()
        """The acknowledged jobs that no worker has completed."""
        self.is_over = False
        self._numbers = itertools.count(first_number)

    async def run(self) -> None:
        self.is_over = False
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
                (self.job, 2, 0.1),
                (self.worker, 2, 1),
            ):
                for _ in range(workers):
                    tasks.start_soon(self._repeat, step, period_s / self.rate)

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

    async def job(self) -> None:
        number = next(self._numbers)
        self.unfinished.add(number)  # a worker may finish it before `put` returns
        try:
            await self.jobs.put(number)
        except BaseException:
            self.unfinished.discard(number)
            raise

    async def worker(self) -> None:
        """Run jobs for ten seconds, and then stop as in a deploy."""
        async with self.jobs.worker(self._run_job, concurrency=4, ttl=2, grace=1) as worker:
            with anyio.move_on_after(10):
                await worker.wait()

    async def _run_job(self, task: folkmoot.Task[int]) -> None:
        """One first attempt in 500 hangs, and one in 20 fails."""
        if task.attempt == 1 and task.id % 500 == 0:
            await anyio.sleep_forever()
        elif task.attempt == 1 and task.id % 20 == 0:
            await task.fail()
        else:
            self.unfinished.discard(task.value)

    async def finish_jobs(self) -> None:
        with anyio.move_on_after(60):
            while self.unfinished:
                await self.worker()
        assert not self.unfinished, f"jobs never completed: {sorted(self.unfinished)}"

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


async def transfer_leader(cluster: LocalCluster, target: int = 0) -> None:
    """Ask the leader to hand over to `target`, or to any member if that is 0."""
    leader = cluster.server(await cluster.wait_ready(30))
    with suppress(folkmoot.Overloaded):
        await ask(leader.member.client_address, "transfer_leader", target, timeout_s=10)


async def harm(cluster: LocalCluster, fault: str) -> None:
    """Do one fault, and undo it."""
    leader = cluster.server(await cluster.wait_ready(30))
    if fault == "transfer":
        await transfer_leader(cluster)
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


async def measure_round(load: Load) -> Sample:
    """Run the load briefly, and return the latency of its writes."""
    load.latencies = []
    with anyio.move_on_after(ROUND_S):
        await load.run()
    ordered = sorted(load.latencies) or [ROUND_S]
    return {"p50 ms": 1000 * percentile(ordered, 0.5), "p99 ms": 1000 * percentile(ordered, 0.99)}


async def measure_new_client(url: str, certificate: str, rate: float, first_number: int) -> Sample:
    os.environ[TLS_VARIABLE] = certificate
    async with folkmoot.open(url) as client:
        return await measure_round(Load(url, client, rate, first_number))


async def compare_with_new(cluster: LocalCluster, load: Load, rounds: int) -> dict[str, Sample]:
    """Alternate the load between the soaked cluster and client, and new ones.

    A host's speed can halve within an hour, so latencies are comparable only seconds apart.
    """
    with anyio.fail_after(120):
        while await cluster.wait_ready(30) != 1:  # the only server that ran throughout must lead
            await transfer_leader(cluster, 1)
    soaked, new, ratios = [], [], []
    with (
        local_cluster(port=0, tls=True) as control,
        ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process,
    ):
        control.start()
        await control.wait_ready(30)
        os.environ[TLS_VARIABLE] = str(cluster.certificate)  # `local_cluster` had replaced it
        target = control.url, str(control.certificate), load.rate
        for number in range(rounds):
            job = process.submit(anyio.run, measure_new_client, *target, number * KEYS)
            new.append(await anyio.to_thread.run_sync(job.result))
            soaked.append(await measure_round(load))
            ratios.append({name: soaked[-1][name] / new[-1][name] for name in SLOWDOWN_MAX})
    return {"soaked": medians(soaked), "new": medians(new), "ratio": medians(ratios)}


async def soak(
    cluster: LocalCluster, rounds: int, interval_s: float, rate: float
) -> tuple[list[Sample], dict[str, Sample]]:
    """Return a sample for each fault, and the final comparison with a new cluster."""
    await cluster.wait_ready(30)
    samples = []
    async with folkmoot.open(cluster.url) as one:
        load = Load(cluster.url, one, rate)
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
        await load.finish_jobs()
        counted = await one.counter("count").get()
        totals = {"minutes": round(rounds * interval_s / 60), "faults": rounds, "counter": counted}
        print_counts("soak test", totals | dict(sorted(load.counts.items())))
        steps = "lease", "campaign", "replayed changes", "job", "worker"
        idle = [step for step in steps if not load.counts[step]]
        assert not idle, f"never succeeded: {idle}"
        assert 0 <= counted - load.counts["count"] <= load.counts["count failed"]
        return samples, await compare_with_new(cluster, load, min(rounds, COMPARISONS))


def medians(samples: list[Sample]) -> Sample:
    return {name: median(one[name] for one in samples) for name in samples[0]}


def in_parts(samples: list[Sample], count: int) -> list[Sample]:
    """Return the medians of so many parts of the run; of the longest write, the greatest."""
    parts = [
        samples[i * len(samples) // count : (i + 1) * len(samples) // count] for i in range(count)
    ]
    return [
        medians(part) | {"longest ms": max(one["longest ms"] for one in part)} for part in parts
    ]


def grown(samples: list[Sample], slowdown: Sample) -> list[str]:
    """Return the names of the figures that exceed their limits."""
    first, _, last = in_parts(samples, 3)
    resources = [name for name, most in GROWTH_MAX.items() if last[name] > most * first[name]]
    return resources + [name for name, most in SLOWDOWN_MAX.items() if slowdown[name] > most]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.cluster.soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=60)
    parser.add_argument("--interval", type=float, default=30, help="seconds between two faults")
    parser.add_argument("--rate", type=float, default=1, help="a factor for the pace of all calls")
    parser.add_argument("--data", help="a new directory that keeps the servers' logs and data")
    given = parser.parse_args()
    if not given.rate > 0:
        parser.error(f"--rate is {given.rate:g}, but must be above 0")
    rounds = max(round(60 * given.minutes / given.interval), ROWS)
    with local_cluster(port=0, tls=True, data=given.data) as cluster:
        cluster.start()
        samples, comparison = anyio.run(soak, cluster, rounds, given.interval, given.rate)
    print(f"| until minute | {' | '.join(samples[0])} |\n|{'--:|' * (1 + len(samples[0]))}")
    for number, row in enumerate(in_parts(samples, ROWS), 1):
        cells = " | ".join(f"{value:,.1f}".removesuffix(".0") for value in row.values())
        print(f"| {number * rounds * given.interval / 60 / ROWS:.3g} | {cells} |")
    print(f"\n| latency | {' | '.join(comparison)} |\n|---|{'--:|' * len(comparison)}")
    for name in SLOWDOWN_MAX:
        print(f"| {name} | {' | '.join(f'{one[name]:.2f}' for one in comparison.values())} |")
    excessive = grown(samples, comparison["ratio"])
    print(f"Not flat: {', '.join(excessive)}" if excessive else "All is flat.")
    return bool(excessive)


if __name__ == "__main__":
    sys.exit(main())
