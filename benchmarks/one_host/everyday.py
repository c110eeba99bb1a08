"""Blocking code as programs write it, beside redis-py, filelock, PostgreSQL and etcd (Linux only).

Folkmoot and all peers of a workload take short turns in the same rounds, because host speed varies.
A peer that is not installed is skipped. Results are printed as they finish and saved in
benchmarks/results/. TMPDIR selects the disk.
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
from collections.abc import Callable, Iterator
from contextlib import ExitStack, nullcontext
from functools import partial
from importlib import metadata
from importlib.util import find_spec
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import folkmoot.sync
from benchmarks.harness import postgresql, publish, redis_server, report, secure, slow_sync
from benchmarks.harness.processes import host_settings
from benchmarks.harness.redis_server import SYNCED, UNSYNCED
from benchmarks.harness.report import Results
from benchmarks.harness.secure import Call
from benchmarks.harness.systems import Etcd
from benchmarks.one_host import workers
from benchmarks.one_host.used_store import copy_used_store
from benchmarks.one_host.workers import VALUE, hold

RECORD = {"name": "x" * 40, "limit": 10, "tags": ["a", "b"]}
BATCH = {str(key): VALUE for key in range(1000)}
REDIS_QUOTA = """
local used = redis.call('INCR', KEYS[1])
if used == 1 then redis.call('EXPIRE', KEYS[1], ARGV[2]) end
return {ARGV[1] - used, redis.call('PTTL', KEYS[1])}
"""
WORKERS = 8
PEERS = ["redis", "filelock", "postgresql", "etcd"]

Turn = Callable[[float], float]
"""Runs for about so many seconds, and returns the operations per second."""
Turns = dict[str, dict[str, Turn]]
"""The turns of each system, by row."""


def rate(call: Call, seconds: float) -> float:
    """Repeat a call, at least once."""
    start, done, spent = time.perf_counter(), 0, 0.0
    while spent < seconds:
        call()
        done, spent = done + 1, time.perf_counter() - start
    return done / spent


def timed(calls: dict[str, dict[str, Call]]) -> Turns:
    return {
        system: {row: partial(rate, call) for row, call in rows.items()}
        for system, rows in calls.items()
    }


def script(*lines: str) -> Call:
    """Return a call that runs a new interpreter, with cached bytecode as after an installation."""
    variables = os.environ | {"PYTHONDONTWRITEBYTECODE": ""}
    command = [sys.executable, "-c", "\n".join(lines)]
    return partial(subprocess.run, command, env=variables, check=True)


def folkmoot_calls(cluster: folkmoot.sync.Cluster) -> dict[str, Call]:
    names, users = map(str, itertools.count()), cluster.map("users")
    users.set("key", RECORD)
    quota = cluster.rate_limiter("quota", rate=10**9, window="day")
    return {
        "mutex": partial(hold, cluster.mutex("mutex")),
        "lock": lambda: hold(cluster.lock(next(names))),
        "example": secure.example(cluster),
        "set": partial(users.set, "key", RECORD),
        "get": partial(users.get, "key"),
        "get-new-proxy": lambda: cluster.map("users").get("key"),
        "cache-hit": partial(users.get_or_compute, "key", RECORD.copy),
        "quota": quota.acquire_nowait,
        "set_many": partial(cluster.map("batch").set_many, BATCH),
    }


def redis_calls(locks: Any, data: Any, names: Iterator[str]) -> dict[str, Call]:
    def pay() -> None:
        number = next(names)
        with locks.lock(f"invoice/{number}", timeout=30, blocking_timeout=5):
            data.set(f"receipts/{number}", "paid")

    def get() -> object:
        return json.loads(data.get("key"))

    data.set("key", json.dumps(RECORD))
    use_quota = data.register_script(REDIS_QUOTA)
    return {
        "mutex": partial(hold, locks.lock("mutex", timeout=30)),
        "lock": lambda: hold(locks.lock(next(names), timeout=30)),
        "example": pay,
        "set": lambda: data.set("key", json.dumps(RECORD)),
        "get": get,
        "get-new-proxy": get,
        "cache-hit": get,
        "quota": lambda: use_quota([f"quota/{time.strftime('%F')}"], [10**9, 86400]),
        "set_many": partial(data.hset, "batch", mapping=BATCH),
    }


def single_calls(stack: ExitStack, folder: str, peers: list[str]) -> Turns:
    cluster = stack.enter_context(folkmoot.sync.open(f"shared://{folder}/data"))
    calls = {"folkmoot": folkmoot_calls(cluster)}
    if "redis" in peers:
        names, stores = map(str, itertools.count()), {}
        for kind in redis_server.PERSISTENCE:
            stores[kind] = stack.enter_context(redis_server.running(folder, kind))
            calls[kind] = redis_calls(stores[kind], stores[kind], names)
        # `appendfsync` applies to a whole server, so it takes two to sync data but not locks.
        calls["redis-pair"] = redis_calls(stores[UNSYNCED], stores[SYNCED], names)
    if "postgresql" in peers:
        calls["postgresql"] = stack.enter_context(postgresql.calls(RECORD))
    if "filelock" in peers:
        import filelock

        calls["filelock"] = {"mutex": partial(hold, filelock.FileLock(f"{folder}/lock"))}
    return timed(calls)


def scripts(stack: ExitStack, folder: str) -> Turns:
    ours = {}
    for name in "script", "script-closed":
        copy_used_store(Path(folder, name))
        ours[name] = script(
            "import folkmoot.sync",
            f"with folkmoot.sync.open({f'shared://{folder}/{name}'!r}) as cluster:",
            "    with cluster.lock('script'): pass",
        )
    theirs = script(
        "import redis",
        f"store = redis.Redis(unix_socket_path={redis_server.socket_path(folder, UNSYNCED)!r})",
        "with store.lock('script', timeout=30): pass",
    )
    stack.enter_context(folkmoot.sync.open(f"shared://{folder}/script")).wait_ready()
    stack.enter_context(redis_server.running(folder, UNSYNCED))
    return timed({"folkmoot": ours, UNSYNCED: dict.fromkeys(ours, theirs)})


def worker_processes(stack: ExitStack, folder: str) -> Turns:
    def turn(pipes: list[Connection], workload: str, seconds: float) -> float:
        return workers.take_turn(pipes, workload, seconds)[0]

    def start(system: str) -> dict[str, Turn]:
        pipes = stack.enter_context(workers.workers(system, folder, WORKERS, 1))
        return {f"workers-{name}": partial(turn, pipes, name) for name in workers.WORKLOADS}

    multiprocessing.set_forkserver_preload(["folkmoot.sync", "redis"])
    stack.enter_context(folkmoot.sync.open(f"shared://{folder}/data")).wait_ready()
    for kind in SYNCED, UNSYNCED:
        stack.enter_context(redis_server.running(folder, kind))
    return {"folkmoot": start("sync")} | dict.fromkeys((SYNCED, UNSYNCED), start("redis"))


def clusters(stack: ExitStack, folder: str) -> Turns:
    ours, theirs = stack.enter_context(secure.examples(Path(folder)))
    return timed({"folkmoot": {"example-tls": ours}, "etcd": {"example-tls": theirs}})


SETUPS = {
    "script": scripts,
    "script-closed": scripts,
    **{f"workers-{name}": worker_processes for name in workers.WORKLOADS},
    "example-tls": clusters,
}
"""The function that starts the processes of each row, unless that is `single_calls`."""


def product(peer: str) -> str:
    """Return a peer's name without its configuration."""
    return peer.partition("-")[0]


def missing(peer: str) -> str:
    """Return why a peer cannot be measured, or an empty string."""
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
        parser = f"hiredis {metadata.version('hiredis')}" if find_spec("hiredis") else "no hiredis"
        return f"{of('redis-server')} with redis-py {metadata.version('redis')} and {parser}"
    if peer == "postgresql":
        return f"{of(postgresql.program('postgres'))} with psycopg {metadata.version('psycopg')}"
    return of(peer) if peer == "etcd" else metadata.version(peer)


def peers_of(row: str, products: list[str]) -> list[str]:
    return [peer for peer in report.EVERYDAY[row][1] if product(peer) in products]


def alternate(results: Results, name: str, turns: dict[str, Turn]) -> None:
    seconds, repeats = results.settings["seconds"], results.settings["repeats"]
    for turn in turns.values():
        turn(seconds)  # the warm-up
    for repeat in range(repeats):
        for system in reversed(turns) if repeat % 2 else turns:
            row = {"system": system, "workload": name, "repeat": repeat}
            results.rows.append(row | {"rate": round(turns[system](seconds), 3)})
    print(report.everyday_lines(results, name), flush=True)


def measure(results: Results, rows: list[str], peers: list[str]) -> None:
    for setup, names in itertools.groupby(rows, SETUPS.get):
        with tempfile.TemporaryDirectory(prefix="folkmoot-bench-") as folder, ExitStack() as stack:
            turns = setup(stack, folder) if setup else single_calls(stack, folder, peers)
            for name in names:
                systems = ["folkmoot", *peers_of(name, peers)]
                alternate(results, name, {system: turns[system][name] for system in systems})


def run(rows: list[str], peers: list[str], seconds: float, repeats: int, *, slow: bool) -> Results:
    """Measure, print and save the rows. With `slow`, every sync is delayed."""
    peers = [peer for peer in peers if any(peers_of(row, [peer]) for row in rows)]
    versions = {name: version(name) for name in peers}
    settings = {
        "seconds": seconds,
        "repeats": repeats,
        "versions": {"folkmoot": folkmoot.__version__} | versions,
        "sync_delay_ms": slow_sync.DELAY_MS if slow else 0,
    }
    results = Results(host_settings() | settings, [])
    print(report.conditions(results), "", report.PEERS_HEADER, sep="\n", flush=True)
    try:
        with slow_sync.in_new_processes() if slow else nullcontext():
            measure(results, rows, peers)
    finally:
        report.keep(results)
    return results


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.one_host.everyday", description=__doc__
    )
    add, all_rows = parser.add_argument, list(report.EVERYDAY)
    add("--peers", nargs="+", choices=PEERS, default=PEERS, help="default: all")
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
    rows = [row for row in all_rows if row in arguments.only and peers_of(row, peers)]
    if arguments.publish:
        if absent := [one for one in PEERS + all_rows if one not in peers + rows]:
            parser.error(f"cannot publish without {', '.join(absent)}")
        if reason := missing("hiredis"):
            parser.error(f"cannot publish: {reason}")
    results = run(rows, peers, arguments.seconds, arguments.repeats, slow=arguments.slow_sync)
    if arguments.publish:
        slow = run(publish.SLOW_SYNC_ROWS, peers, arguments.seconds, arguments.repeats, slow=True)
        publish.write_everyday(results, slow)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    main()
