"""What each thing costs a leader, in memory and processor time.

Run it with `python -m benchmarks.scale.capacity`.
Each row has three new servers with fsync. Processor time is the leader's own, so it holds although
clients and followers share its cores here. The cache of the log is made small: it has a bound of
its own, and would be counted as the cost of whatever is written first. `python -m benchmarks`
measures reads, writes and sessions.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from typing import NamedTuple

import folkmoot
from benchmarks.harness.processes import cpu_s, rss_mib
from benchmarks.harness.workloads import VALUE
from folkmoot.cli.local.processes import LocalCluster, local_cluster
from folkmoot.runtime.system.descriptors import raise_limit


class Trial:
    """A cluster, and clients of its leader. Each public method makes or does so many things."""

    def __init__(self, cluster: LocalCluster, leader: int, stack: AsyncExitStack) -> None:
        self.cluster, self.leader, self._stack = cluster, cluster.server(leader), stack
        self.begin()

    def begin(self) -> None:
        self.cpu_s, self.rss_mib = cpu_s(self.leader.pid), rss_mib(self.leader.pid)
        self.begun_at = time.monotonic()

    async def _client(self) -> folkmoot.Cluster:
        one = folkmoot.open(f"folkmoot://{self.leader.member.client_address}")
        await self._stack.enter_async_context(one)
        await one.wait_ready()
        return one

    async def keys(self, count: int, tasks: int = 64, value: bytes = VALUE) -> None:
        data = (await self._client()).map("data")
        await _repeat(lambda number: data.set(f"key/{number:012}", value), count, tasks)

    async def locks(self, count: int) -> None:
        one = await self._client()
        self.held = [await one.lock(f"lock/{number}").acquire() for number in range(count)]

    async def quotas(self, count: int) -> None:
        limiter = partial((await self._client()).rate_limiter, rate=100, window="month")
        await _repeat(lambda number: limiter(f"user/{number}").acquire_nowait(), count, 64)

    async def watches(self, count: int) -> None:
        data = (await self._client()).map("data")
        for number in range(count):
            await self._stack.enter_async_context(data.watch(key=f"key/{number}"))

    async def events(self, count: int) -> None:
        maps = [(await self._client()).map("data") for _ in range(100)]
        watches = [await self._stack.enter_async_context(one.watch()) for one in maps]
        self.begin()
        for number in range(count // len(maps)):
            await maps[0].set("key", number)
            for watch in watches:
                await anext(watch)


async def _repeat(step: Callable[[int], Awaitable[object]], count: int, tasks: int) -> None:
    async def work(first: int) -> None:
        for number in range(first, count, tasks):
            await step(number)

    await asyncio.gather(*map(work, range(tasks)))


Row = tuple[Callable[[Trial, int], Awaitable[None]], int]
MEMORY: dict[str, Row] = {
    "key with 100 bytes": (Trial.keys, 300_000),
    "key with 10,000 bytes": (partial(Trial.keys, value=100 * VALUE), 30_000),
    "held lock": (Trial.locks, 10_000),
    "idle quota": (Trial.quotas, 10_000),
    "watch of a key": (Trial.watches, 10_000),
}
TIME: dict[str, Row] = {
    "event, to one of 100 clients": (Trial.events, 50_000),
}


class Measured(NamedTuple):
    each_bytes: float
    each_cpu_s: float
    per_s: float
    restart_s: float


async def measure(row: Row, scale: float, *, restarts: bool = False) -> Measured:
    make, count = row[0], int(row[1] * scale)
    with local_cluster(port=0) as cluster:
        cluster.start()
        async with AsyncExitStack() as stack:
            trial = Trial(cluster, await cluster.wait_ready(30), stack)
            await make(trial, count)
            grown = (rss_mib(trial.leader.pid) - trial.rss_mib) * 2**20
            worked_s = cpu_s(trial.leader.pid) - trial.cpu_s
            per_s = count / (time.monotonic() - trial.begun_at)
        began = time.monotonic()
        if restarts:
            trial.leader.kill()
            trial.leader.start()
            async with folkmoot.open(f"folkmoot://{trial.leader.member.client_address}") as one:
                await one.wait_ready(timeout=300)
        return Measured(grown / count, worked_s / count, per_s, time.monotonic() - began)


async def main(scale: float) -> None:
    print("| each | measured with | bytes of memory | so many in 1 GiB | restart, s |")
    print("|---|--:|--:|--:|--:|")
    for name, row in MEMORY.items():
        is_data = name.startswith("key")
        each, _, _, start_s = await measure(row, scale, restarts=is_data)
        cells = f"{row[1] * scale:,.0f} | {_round(each)} | {_round(2**30 / max(each, 1))}"
        print(f"| {name} | {cells} | {f'{start_s:.1f}' if is_data else ''} |", flush=True)
    print("\n| each | µs of the leader | so many a second in half a core | measured, a second |")
    print("|---|--:|--:|--:|")
    for name, row in TIME.items():
        _, each_s, per_s, _ = await measure(row, scale)
        cells = f"{_round(1e6 * each_s)} | {_round(0.5 / max(each_s, 1e-6))} | {_round(per_s)}"
        print(f"| {name} | {cells} |", flush=True)


def _round(value: float) -> str:
    return f"{float(f'{value:.2g}'):,.0f}"


if __name__ == "__main__":
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.scale.capacity", description=__doc__
    )
    parser.add_argument("--scale", type=float, default=1.0, help="of the counts")
    os.environ["FOLKMOOT_RAFT_CACHE_BYTES"] = str(1 << 20)
    raise_limit()
    asyncio.run(main(parser.parse_args().scale))
