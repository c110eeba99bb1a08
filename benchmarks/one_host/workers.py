"""Worker processes that make one blocking call at a time: Folkmoot on `shared://`, and Redis.

python -m benchmarks.one_host.workers [--workers 8] [--threads 1] [--seconds 0.25] [--rounds 15]

Each worker has its own key and lock. `async` is Folkmoot's async API with one task in place of each
thread. Redis has a Unix socket and, like Folkmoot, syncs writes but not locks. It is skipped unless
`redis-server` is on PATH. All workers stay alive, and the systems take short turns in random order.
A ratio is the median of the ratios within each round. TMPDIR selects the disk.
"""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
import random
import shutil
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from multiprocessing.connection import Connection
from statistics import median, quantiles
from typing import Any

import folkmoot
import folkmoot.sync
from benchmarks.harness import redis_server
from benchmarks.harness.redis_server import SYNCED, UNSYNCED

VALUE = b"x" * 100
WORKLOADS = ("write", "read", "lock")
Calls = dict[str, Callable[[], Any]]


def hold(lock: Any) -> None:
    with lock:
        pass


async def hold_async(lock: Any) -> None:
    async with lock:
        pass


def calls_of(values: Any, key: str, lock_pair: Callable[[], Any]) -> Calls:
    return {
        "write": lambda: values.set(key, VALUE),
        "read": lambda: values.get(key),
        "lock": lock_pair,
    }


def repeat(workload: str, ends_at: float, calls: Calls) -> int:
    call, done = calls[workload], 0
    while time.monotonic() < ends_at:
        call()
        done += 1
    return done


async def repeat_async(call: Callable[[], Awaitable[Any]], ends_at: float) -> int:
    done = 0
    while time.monotonic() < ends_at:
        await call()
        done += 1
    return done


def work(system: str, folder: str, keys: list[str], pipe: Connection) -> None:
    """Answer each (workload, end time) with the number of operations and their CPU time."""
    if system == "async":
        asyncio.run(work_async(folder, keys, pipe))
        return
    with ExitStack() as stack:
        if system == "redis":
            store, unsynced = (redis_server.connect(folder, kind) for kind in (SYNCED, UNSYNCED))
            locks = [unsynced.lock(f"lock {key}", timeout=30) for key in keys]
        else:
            cluster = stack.enter_context(folkmoot.sync.open(f"shared://{folder}/data"))
            store, locks = cluster.map("values"), [cluster.lock(key) for key in keys]
        calls = [
            calls_of(store, k, partial(hold, lock)) for k, lock in zip(keys, locks, strict=True)
        ]
        each = stack.enter_context(ThreadPoolExecutor(len(keys))).map if len(keys) > 1 else map
        for one in calls:
            one["write"]()
        pipe.send("ready")
        while order := pipe.recv():
            began = time.process_time()
            done = sum(each(partial(repeat, *order), calls))
            pipe.send((done, time.process_time() - began))


async def work_async(folder: str, keys: list[str], pipe: Connection) -> None:
    async with folkmoot.open(f"shared://{folder}/data") as cluster:
        store = cluster.map("values")
        calls = [calls_of(store, key, partial(hold_async, cluster.lock(key))) for key in keys]
        for one in calls:
            await one["write"]()
        pipe.send("ready")
        while order := await asyncio.to_thread(pipe.recv):
            began = time.process_time()
            done = await asyncio.gather(*(repeat_async(one[order[0]], order[1]) for one in calls))
            pipe.send((sum(done), time.process_time() - began))


@contextmanager
def workers(system: str, folder: str, count: int, threads: int) -> Iterator[list[Connection]]:
    context, pipes, processes = multiprocessing.get_context("forkserver"), [], []
    for number in range(count):
        ours, theirs = context.Pipe()
        keys = [f"{system} {number}.{thread}" for thread in range(threads)]
        processes.append(
            context.Process(target=work, args=(system, folder, keys, theirs), daemon=True)
        )
        processes[-1].start()
        theirs.close()
        pipes.append(ours)
    for pipe in pipes:
        pipe.recv()
    yield pipes
    for pipe in pipes:
        pipe.send(None)
    for process in processes:
        process.join()


def take_turn(pipes: list[Connection], workload: str, seconds: float) -> tuple[float, float]:
    """Return the operations per second, and the workers' CPU microseconds for each."""
    ends_at = time.monotonic() + seconds
    for pipe in pipes:
        pipe.send((workload, ends_at))
    done, cpu_s = map(sum, zip(*(pipe.recv() for pipe in pipes), strict=True))
    return done / seconds, cpu_s / max(done, 1) * 1e6


def report(workload: str, turns: dict[str, list[tuple[float, float]]]) -> None:
    for system, rows in turns.items():
        rate, cpu_us = map(median, zip(*rows, strict=True))
        ratios = [ours[0] / theirs[0] for ours, theirs in zip(turns["sync"], rows, strict=True)]
        low, middle, high = quantiles(ratios)
        ratio = "" if system == "sync" else f"{middle:.2f} ({low:.2f} to {high:.2f})"
        print(f"| {workload} | {system} | {rate:,.0f} | {cpu_us:.0f} | {ratio} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.one_host.workers", description=__doc__
    )
    parser.add_argument("--workers", type=int, default=8, help="processes (default: 8)")
    parser.add_argument("--threads", type=int, default=1, help="in each process (default: 1)")
    parser.add_argument("--seconds", type=float, default=0.25, help="of a turn (default: 0.25)")
    parser.add_argument("--rounds", type=int, default=15, help="at least 2 (default: 15)")
    options = parser.parse_args()
    systems = ["sync", "async", *(["redis"] if shutil.which("redis-server") else [])]
    multiprocessing.set_forkserver_preload(["folkmoot.sync"])
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        if "redis" in systems:
            for kind in SYNCED, UNSYNCED:
                stack.enter_context(redis_server.running(folder, kind))
        stack.enter_context(folkmoot.sync.open(f"shared://{folder}/data")).wait_ready()
        pipes = {
            system: stack.enter_context(workers(system, folder, options.workers, options.threads))
            for system in systems
        }
        print("| Workload | System | Operations/s | Worker CPU, µs | sync / this (quartiles) |")
        print("|---|---|--:|--:|--:|")
        for workload in WORKLOADS:
            turns: dict[str, list[tuple[float, float]]] = {system: [] for system in systems}
            for _ in range(1 + options.rounds):
                for system in random.sample(systems, len(systems)):
                    turns[system].append(take_turn(pipes[system], workload, options.seconds))
            report(workload, {system: rows[1:] for system, rows in turns.items()})  # after warm-up


if __name__ == "__main__":
    main()
