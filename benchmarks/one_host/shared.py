"""Eight worker processes on a shared directory, on SQLite and on Redis, all syncing every write.

python -m benchmarks.one_host.shared [--seconds 2] [--rounds 3]

Each worker makes one call at a time. Systems alternate within each round, and figures are medians
of the rounds. Redis is skipped unless `redis-server` is on PATH. TMPDIR selects the disk.
No system syncs its lock, so Redis has a second server for that.
"""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
import os
import re
import shutil
import signal
import socket
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from itertools import pairwise, product
from pathlib import Path
from statistics import median
from typing import Any

import folkmoot.sync
from benchmarks.harness import redis_server
from benchmarks.harness.processes import free_ports
from benchmarks.harness.redis_server import SYNCED, UNSYNCED
from benchmarks.one_host.used_store import copy_used_store

WORKERS, KEYS, VALUE_BYTES, HOLD_S = 8, 1000, 100, 0.001
Operations = tuple[Callable[[str, bytes], object], Callable[[], Any]]
"""A write, and a function that returns the lock as a context manager."""


@contextmanager
def use_folkmoot(place: Path) -> Iterator[Operations]:
    with folkmoot.sync.open(f"shared://{place}/data") as cluster:
        yield cluster.map("map").set, cluster.lock("lock").hold


@contextmanager
def use_sqlite(place: Path) -> Iterator[Operations]:
    with closing(sqlite3.connect(place / "sqlite", timeout=60, isolation_level=None)) as db:
        db.execute("PRAGMA journal_mode=WAL")
        db.execute("PRAGMA synchronous=FULL")
        db.execute("CREATE TABLE IF NOT EXISTS map (key PRIMARY KEY, value) WITHOUT ROWID")

        @contextmanager
        def lock() -> Iterator[None]:
            db.execute("BEGIN IMMEDIATE")
            yield
            db.execute("COMMIT")

        yield lambda *row: db.execute("REPLACE INTO map VALUES (?, ?)", row), lock


@contextmanager
def use_redis(place: Path) -> Iterator[Operations]:
    with (
        redis_server.connect(place, SYNCED) as data,
        redis_server.connect(place, UNSYNCED) as locks,
    ):
        yield data.set, lambda: locks.lock("lock", timeout=5)


SYSTEMS = {"Folkmoot": use_folkmoot, "SQLite": use_sqlite, "Redis": use_redis}


def work(system: str, load: str, place: Path, seconds: float, barrier: Any, results: Any) -> None:
    """Report (start, end, worker) for each write, or for each wait for the lock."""
    calls: list[tuple[float, float, int]] = []
    with SYSTEMS[system](place) as (write, lock):
        write("warm-up", b"")
        worker = barrier.wait()
        deadline = time.monotonic() + seconds
        while (start := time.monotonic()) < deadline:
            if load == "writes":
                write(f"{worker}/{len(calls) % KEYS}", os.urandom(VALUE_BYTES))
                calls.append((start, time.monotonic(), worker))
            else:
                with lock():
                    calls.append((start, time.monotonic(), worker))
                    time.sleep(HOLD_S)
                time.sleep(HOLD_S)
        barrier.wait()
    results.put(calls)


def measure(system: str, load: str, place: Path, seconds: float) -> dict[str, float]:
    context = multiprocessing.get_context("fork")
    results = context.Queue()
    arguments = (
        system,
        load,
        place,
        seconds,
        context.Barrier(WORKERS, timeout=seconds + 60),
        results,
    )
    workers = [context.Process(target=work, args=arguments) for _ in range(WORKERS)]
    for worker in workers:
        worker.start()
    calls = [call for _ in workers for call in results.get(timeout=seconds + 60)]
    for worker in workers:
        worker.join()
    calls.sort(key=lambda call: call[1])
    waits = sorted(1000 * (end - start) for start, end, _ in calls)
    figures = {"per s": len(calls) / seconds, "p99 ms": waits[len(waits) * 99 // 100]}
    figures["max ms"] = waits[-1]
    if load == "locks":
        figures["hand-offs per s"] = sum(a[2] != b[2] for a, b in pairwise(calls)) / seconds
    return figures


@contextmanager
def running(command: list[str], family: int, address: Any) -> Iterator[None]:
    """Run a server. Enter the block once it listens."""
    # Linux may divide CPU time by session, and the background server has its own.
    with subprocess.Popen(
        command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, start_new_session=True
    ) as server:
        try:
            while True:
                assert server.poll() is None, f"{command} exited"
                with socket.socket(family) as sock:
                    if sock.connect_ex(address) == 0:
                        break
                time.sleep(0.005)
            yield
        finally:
            server.terminate()


async def measure_startup(place: Path) -> dict[str, float]:
    """Time each way of starting a server on a used store, up to the first acknowledged write."""
    for name in "plain", "data":
        await asyncio.to_thread(copy_used_store, place / name)
    figures, (peer, port) = {}, free_ports(2)
    command = [sys.executable, "-m", "folkmoot", "server", "--data-dir", str(place / "plain")]
    command += ["--address", f"127.0.0.1:{peer},127.0.0.1:{port}"]
    start = time.monotonic()
    with running(command, socket.AF_INET, ("127.0.0.1", port)):
        figures["plain server listening s"] = time.monotonic() - start
        async with folkmoot.open(f"folkmoot://127.0.0.1:{port}") as cluster:
            await cluster.counter("n").add(1)
            figures["plain server s"] = time.monotonic() - start
    start = time.monotonic()
    async with folkmoot.open(f"shared://{place}/data") as cluster:
        await cluster.counter("n").add(1)
        figures["first open s"] = time.monotonic() - start
        await asyncio.sleep(1)
        pid, figures["idle MiB"] = server_process(place / "data")
        start = time.monotonic()
        os.kill(pid, signal.SIGKILL)
        await cluster.counter("n").add(1)
        figures["replacement s"] = time.monotonic() - start
    return figures


def server_process(data: Path) -> tuple[int, float]:
    """Return the server's process ID and resident MiB."""
    pid = int((data / "LOCK").read_text().split()[1])
    [kib] = re.findall(r"VmRSS:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    return pid, int(kib) / 1024


TARGETS = [
    ("Folkmoot writes per s", "SQLite writes per s", "at least 1.0"),
    ("Folkmoot locks p99 ms", "Redis locks p99 ms", "at most 0.5"),
    ("first open s", "plain server s", "at most 1.2"),
    ("replacement s", "plain server s", "at most 1.2"),
]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=2)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    systems = [name for name in SYSTEMS if name != "Redis" or shutil.which("redis-server")]
    print(f"{os.cpu_count()} cores, load {os.getloadavg()[0]:.1f}, SQLite {sqlite3.sqlite_version}")
    figures = defaultdict(list)
    for _ in range(options.rounds):
        with tempfile.TemporaryDirectory() as temporary, ExitStack() as stack:
            place = Path(temporary)
            for name, value in asyncio.run(measure_startup(place)).items():
                figures[name].append(value)
            with use_sqlite(place):
                pass  # workers cannot all switch to WAL at once
            for kind in (SYNCED, UNSYNCED) if "Redis" in systems else ():
                address = redis_server.socket_path(place, kind)
                command = [*redis_server.prepare(place, kind), "--save", ""]
                stack.enter_context(running(command, socket.AF_UNIX, address))
            for load, system in product(("writes", "locks"), systems):
                for name, value in measure(system, load, place, options.seconds).items():
                    figures[f"{system} {load} {name}"].append(value)
    for name, values in figures.items():
        print(f"{name:34}{median(values):10.2f}   ({min(values):.2f} to {max(values):.2f})")
    for ours, theirs, target in TARGETS:
        if theirs in figures:
            ratios = [a / b for a, b in zip(figures[ours], figures[theirs], strict=True)]
            spread = f"{min(ratios):.2f} to {max(ratios):.2f}"
            print(f"{ours} / {theirs}: {median(ratios):.2f} ({spread}); target {target}")


if __name__ == "__main__":
    main()
