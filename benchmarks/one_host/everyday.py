"""Blocking code as programs write it, beside redis-py, filelock, PostgreSQL and etcd (Linux only).

Folkmoot and its peer take short turns, because host speed varies. A peer that is not installed is
skipped. Results are printed as they finish and saved in benchmarks/results/. TMPDIR selects the
disk.
"""

from __future__ import annotations

import argparse
import itertools
import json
import math
import multiprocessing
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, contextmanager, nullcontext
from functools import partial
from importlib import metadata
from importlib.util import find_spec
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import folkmoot.sync
from benchmarks.harness import postgresql, publish, report, secure, slow_sync
from benchmarks.harness.processes import host_settings
from benchmarks.harness.report import Results
from benchmarks.harness.secure import Call
from benchmarks.harness.systems import Etcd, wait_for
from benchmarks.one_host import workers
from benchmarks.one_host.used_store import copy_used_store
from benchmarks.one_host.workers import VALUE, hold

RECORD = {"name": "x" * 40, "limit": 10, "tags": ["a", "b"]}
WORKERS = 8

Turn = Callable[[float], float]
"""Runs for about so many seconds, and returns the operations per second."""
Pairs = Generator[tuple[str, Turn, Turn], None, None]
"""Each row's name, with Folkmoot's turn and the peer's."""


def rate(call: Call, seconds: float) -> float:
    """Repeat a call, at least once."""
    start, done, spent = time.perf_counter(), 0, 0.0
    while spent < seconds:
        call()
        done, spent = done + 1, time.perf_counter() - start
    return done / spent


def pair(name: str, ours: Call, theirs: Call) -> tuple[str, Turn, Turn]:
    return name, partial(rate, ours), partial(rate, theirs)


def script(*lines: str) -> Call:
    """Return a call that runs a new interpreter, with cached bytecode as after an installation."""
    variables = os.environ | {"PYTHONDONTWRITEBYTECODE": ""}
    command = [sys.executable, "-c", "\n".join(lines)]
    return partial(subprocess.run, command, env=variables, check=True)


@contextmanager
def with_redis(folder: str, *, durable: bool) -> Iterator[tuple[folkmoot.sync.Cluster, Any]]:
    import redis

    with (
        workers.redis_server(folder, durable=durable),
        redis.Redis(unix_socket_path=f"{folder}/redis.sock") as store,
        folkmoot.sync.open(f"shared://{folder}/data") as cluster,
    ):
        wait_for(store.ping, "redis-server")
        yield cluster, store


def redis_locks(cluster: folkmoot.sync.Cluster, store: Any) -> Pairs:
    names = map(str, itertools.count())

    def pay() -> None:
        number = next(names)
        with store.lock(f"invoice/{number}", timeout=30, blocking_timeout=5):
            store.set(f"receipts/{number}", "paid")

    yield pair("example", secure.example(cluster), pay)
    yield pair(
        "lock",
        lambda: hold(cluster.lock(next(names))),
        lambda: hold(store.lock(next(names), timeout=30)),
    )
    ours, theirs = cluster.mutex("mutex"), store.lock("mutex", timeout=30)
    yield pair("mutex-redis", partial(hold, ours), partial(hold, theirs))


def beside_default_redis(folder: str) -> Pairs:
    with with_redis(folder, durable=False) as clients:
        for name, ours, theirs in redis_locks(*clients):
            yield f"{name}-default", ours, theirs


def beside_redis(folder: str) -> Pairs:
    with with_redis(folder, durable=True) as (cluster, store):
        batch = {str(key): VALUE for key in range(1000)}
        cluster.map("users").set("key", RECORD)
        store.set("key", json.dumps(RECORD))
        yield from redis_locks(cluster, store)
        yield pair(
            "get", lambda: cluster.map("users").get("key"), lambda: json.loads(store.get("key"))
        )
        yield pair(
            "set",
            lambda: cluster.map("users").set("key", RECORD),
            lambda: store.set("key", json.dumps(RECORD)),
        )
        yield pair(
            "set_many",
            lambda: cluster.map("batch").set_many(batch),
            lambda: store.hset("batch", mapping=batch),
        )
        yield from scripts(folder)
        yield from worker_processes(folder)


def scripts(folder: str) -> Pairs:
    theirs = script(
        "import redis",
        f"store = redis.Redis(unix_socket_path={f'{folder}/redis.sock'!r})",
        "with store.lock('script', timeout=30): pass",
    )
    copy_used_store(Path(folder, "closed"))
    for name, directory in ("script", "data"), ("script-closed", "closed"):
        ours = script(
            "import folkmoot.sync",
            f"with folkmoot.sync.open({f'shared://{folder}/{directory}'!r}) as cluster:",
            "    with cluster.lock('script'): pass",
        )
        yield pair(name, ours, theirs)


def worker_processes(folder: str) -> Pairs:
    def turn(pipes: list[Connection], workload: str, seconds: float) -> float:
        return workers.take_turn(pipes, workload, seconds)[0]

    multiprocessing.set_forkserver_preload(["folkmoot.sync", "redis"])
    with (
        workers.workers("sync", folder, WORKERS, 1) as ours,
        workers.workers("redis", folder, WORKERS, 1) as theirs,
    ):
        for name in workers.WORKLOADS:
            yield f"workers-{name}", partial(turn, ours, name), partial(turn, theirs, name)


def beside_filelock(folder: str) -> Pairs:
    import filelock

    with folkmoot.sync.open(f"shared://{folder}/data") as cluster:
        ours, theirs = cluster.mutex("mutex"), filelock.FileLock(f"{folder}/lock")
        yield pair("mutex", partial(hold, ours), partial(hold, theirs))


def beside_etcd(folder: str) -> Pairs:
    with secure.examples(Path(folder)) as calls:
        yield pair("example-tls", *calls)


def beside_postgresql(folder: str) -> Pairs:
    with (
        postgresql.advisory_lock() as theirs,
        folkmoot.sync.open(f"shared://{folder}/data") as cluster,
    ):
        yield pair("mutex-postgresql", partial(hold, cluster.mutex("mutex")), theirs)


PEERS = {
    "redis": beside_redis,
    "redis-default": beside_default_redis,
    "filelock": beside_filelock,
    "postgresql": beside_postgresql,
    "etcd": beside_etcd,
}


def product(peer: str) -> str:
    """Return a peer's name without its configuration."""
    return peer.partition("-")[0]


def missing(peer: str) -> str:
    """Return why a peer cannot be measured, or an empty string."""
    peer = product(peer)
    if peer == "etcd":
        return Etcd.missing()
    if peer == "redis" and shutil.which("redis-server") is None:
        return "Redis is not installed (Debian: apt install redis-server)"
    if peer == "postgresql" and postgresql.program("postgres") is None:
        return "PostgreSQL is not installed (Debian: apt install postgresql)"
    library = "psycopg" if peer == "postgresql" else peer
    return "" if find_spec(library) else f"{library} is not installed (pip install {library})"


def version(peer: str) -> str:
    def of(server: str | None) -> str:
        shown = subprocess.check_output([str(server), "--version"], text=True)
        return str(re.findall(r"\d+(?:\.\d+)+", shown)[0])

    if peer == "redis":
        return f"{of('redis-server')} with redis-py {metadata.version('redis')}"
    if peer == "postgresql":
        return f"{of(postgresql.program('postgres'))} with psycopg {metadata.version('psycopg')}"
    return of(peer) if peer == "etcd" else metadata.version(peer)


def peer_of(row: str) -> str:
    return report.EVERYDAY[row][1]


def measure(results: Results, peer: str, rows: list[str]) -> None:
    seconds, repeats = results.settings["seconds"], results.settings["repeats"]
    with (
        tempfile.TemporaryDirectory(prefix="folkmoot-bench-") as folder,
        closing(PEERS[peer](folder)) as pairs,
    ):
        for name, ours, theirs in (one for one in pairs if one[0] in rows):
            turns = [("folkmoot", ours), (peer, theirs)]
            for _, turn in turns:
                turn(seconds)  # the warm-up
            for repeat in range(repeats):
                for system, turn in reversed(turns) if repeat % 2 else turns:
                    row = {"system": system, "workload": name, "repeat": repeat}
                    results.rows.append(row | {"rate": round(turn(seconds), 2)})
            print(report.everyday_line(results, name), flush=True)


def run(rows: list[str], seconds: float, repeats: int, *, slow: bool) -> Results:
    """Measure, print and save the rows. With `slow`, every sync is delayed."""
    peers = dict.fromkeys(map(peer_of, rows))
    versions = {name: version(name) for name in map(product, peers)}
    settings = {
        "seconds": seconds,
        "repeats": repeats,
        "versions": {"folkmoot": folkmoot.__version__} | versions,
        "sync_delay_ms": slow_sync.DELAY_MS if slow else 0,
    }
    results = Results(host_settings() | settings, [])
    print(report.conditions(results), "", report.EVERYDAY_HEADER, sep="\n", flush=True)
    try:
        with slow_sync.in_new_processes() if slow else nullcontext():
            for peer in peers:
                measure(results, peer, rows)
    finally:
        report.keep(results)
    return results


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.one_host.everyday", description=__doc__
    )
    add, all_rows = parser.add_argument, list(report.EVERYDAY)
    add("--peers", nargs="+", choices=list(PEERS), default=list(PEERS), help="default: all")
    add("--only", nargs="+", choices=all_rows, default=all_rows, metavar="ROW", help="%(choices)s")
    add("--seconds", type=float, default=0.2, help="length of a turn (default: 0.2)")
    add("--repeats", type=int, default=9, help="number of rounds (default: 9)")
    add = parser.add_mutually_exclusive_group().add_argument
    add("--slow-sync", action="store_true", help="emulate a slower disk: add 1 ms to every sync")
    add("--publish", action="store_true", help="measure both disks, and rewrite the docs' figures")
    arguments = parser.parse_args()
    if not 0 < arguments.seconds < math.inf or arguments.repeats < 1:
        parser.error("--seconds and --repeats must be positive")
    peers = []
    for peer in arguments.peers:
        if reason := missing(peer) or (arguments.slow_sync and slow_sync.missing(peer)):
            print(f"skipping {peer}: {reason}", file=sys.stderr)
        else:
            peers.append(peer)
    rows = [row for row in all_rows if row in arguments.only and peer_of(row) in peers]
    if arguments.publish and (absent := [row for row in all_rows if row not in rows]):
        parser.error(f"cannot publish without the rows {', '.join(absent)}")
    results = run(rows, arguments.seconds, arguments.repeats, slow=arguments.slow_sync)
    if arguments.publish:
        slow = run(publish.SLOW_SYNC_ROWS, arguments.seconds, arguments.repeats, slow=True)
        publish.write_everyday(results, slow)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    main()
