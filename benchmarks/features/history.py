"""Measure map history on three servers, beside etcd if installed.

Run it with `python -m benchmarks.features.history`.
Each figure is the mean of alternating rounds. Values have 100 bytes.
"""

from __future__ import annotations

import argparse
import asyncio
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.harness import report, workloads
from benchmarks.harness.client import EtcdAdapter, FolkmootAdapter
from benchmarks.harness.systems import Etcd, Folkmoot, System

CHANGES = 100_000
KEYS = 10_000
Measure = Callable[[], Awaitable[float]]


async def connect(address: str, name: str, history: int) -> Any:
    adapter = FolkmootAdapter()
    await adapter.connect(address)
    limits: dict[str, Any] = {"history": history, "history_bytes": 64 << 20} if history else {}
    adapter.map = adapter.cluster.map(name, codec="bytes", **limits)
    return adapter


async def rate(connector: Any, workload: str, seconds: float) -> float:
    return (await workloads.run(connector, workload, seconds))["rate"]


async def fill(adapter: Any, changes: int, keys: int) -> None:
    for first in range(0, changes, 100):
        names = [f"replay/{number % keys:06d}" for number in range(first, first + 100)]
        await adapter.put_many(names, workloads.VALUE)


async def prepare_replay(adapter: Any, changes: int, keys: int = KEYS) -> Measure:
    """Write changes, and return a function that measures how many are replayed per second."""
    since = await adapter.map.set("start", b"")
    await fill(adapter, changes, keys)

    async def measure() -> float:
        begin = time.perf_counter()
        async with adapter.map.watch(prefix="replay/", since=since) as watch:
            for _ in range(changes):
                assert (await anext(watch)).value
        return changes / (time.perf_counter() - begin)

    return measure


async def prepare_etcd_replay(adapter: Any) -> Measure:
    since = (await adapter.client.put(b"start", b"")).header.revision
    await fill(adapter, CHANGES, KEYS)

    async def measure() -> float:
        begin, left, done = time.perf_counter(), CHANGES, asyncio.Event()

        async def on_event(event: Any) -> None:
            nonlocal left
            left -= 1
            if not left:
                done.set()

        options = {"range_end": b"replay0", "start_revision": since + 1}
        await adapter.client._watcher.add_callback(b"replay/", on_event, **options)
        await asyncio.wait_for(done.wait(), 10)
        return CHANGES / (time.perf_counter() - begin)

    return measure


async def compare(title: str, rounds: int, measures: dict[str, Measure]) -> None:
    """Print each rate beside the first."""
    found = [[await measure() for measure in measures.values()] for _ in range(rounds)]
    (first, baseline), *others = zip(measures, zip(*found, strict=True), strict=True)
    for name, rates in others or [(first, baseline)]:
        print(report.peer_lines(f"{title}, {name}", rates, {first: baseline}), flush=True)


async def compare_replays(address: str, etcd: str, rounds: int) -> None:
    adapters = [await connect(address, name, CHANGES) for name in ("all", "small", "large")]
    whole, small, large = adapters
    replays = {}
    if etcd:
        adapters.append(await EtcdAdapter().connect(etcd))
        replays["etcd"] = await prepare_etcd_replay(adapters[-1])
    replays["history"] = await prepare_replay(whole, CHANGES)
    await compare(f"replay of {CHANGES:,}", rounds, replays)
    await fill(small, 1000, 1000)
    await fill(large, CHANGES, CHANGES)
    sizes = {"1,000 keys": small, f"{CHANGES:,} keys": large}
    replays = {name: await prepare_replay(one, 1000) for name, one in sizes.items()}
    await compare("replay of 1,000", 5 * rounds, replays)
    for adapter in adapters:
        await adapter.close()


async def run(options: argparse.Namespace, address: str, etcd: str = "") -> None:
    ours: dict[str, Any] = {
        "no history": partial(connect, address, "plain", 0),
        "history": partial(connect, address, "kept", CHANGES),
    }
    theirs = {"etcd": lambda: EtcdAdapter().connect(etcd)} if etcd else {}
    print(report.PEERS_HEADER)
    for name in options.workloads:
        if name == "replay":
            await compare_replays(address, etcd, options.rounds)
            continue
        systems = theirs | ours if name == "E2" else ours
        rates: dict[str, Measure] = {
            system: partial(rate, one, name, options.seconds) for system, one in systems.items()
        }
        await compare(name, options.rounds, rates)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("workloads", nargs="*", default=["W1", "W2", "E2", "replay"])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=1.5)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        systems: list[System] = [Folkmoot(Path(directory, "folkmoot"))]
        if reason := Etcd.missing():
            print(reason)
        else:
            systems.append(Etcd(Path(directory, "etcd")))
        for system in systems:
            stack.callback(system.stop)
            system.start()
            system.leader()
        asyncio.run(run(options, *(system.address() for system in systems)))


if __name__ == "__main__":
    main()
