"""Blocking code as programs write it, beside redis-py, filelock and etcd (Linux only).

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
from collections.abc import Callable, Generator
from contextlib import closing
from functools import partial
from importlib import metadata
from importlib.util import find_spec
from multiprocessing.connection import Connection
from pathlib import Path

import folkmoot.sync
from benchmarks import publish, report, secure, workers
from benchmarks.processes import host_settings
from benchmarks.report import Results
from benchmarks.secure import Call
from benchmarks.systems import Etcd, wait_for
from benchmarks.workers import VALUE, hold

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


def beside_redis(folder: str) -> Pairs:
    import redis

    with (
        workers.redis_server(folder),
        redis.Redis(unix_socket_path=f"{folder}/redis.sock") as store,
        folkmoot.sync.open(f"shared://{folder}/data") as cluster,
    ):
        wait_for(store.ping, "redis-server")
        names, batch = map(str, itertools.count()), {str(key): VALUE for key in range(1000)}
        cluster.map("users").set("key", RECORD)
        store.set("key", json.dumps(RECORD))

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


PEERS = {"redis": beside_redis, "filelock": beside_filelock, "etcd": beside_etcd}


def missing(peer: str) -> str:
    """Return why a peer cannot be measured, or an empty string."""
    if peer == "etcd":
        return Etcd.missing()
    if peer == "redis" and shutil.which("redis-server") is None:
        return "Redis is not installed (Debian: apt install redis-server)"
    return "" if find_spec(peer) else f"{peer} is not installed (pip install {peer})"


def version(peer: str) -> str:
    if peer == "filelock":
        return metadata.version(peer)
    shown = subprocess.check_output([{"redis": "redis-server"}.get(peer, peer), "--version"])
    server = re.findall(r"\d+\.\d+\.\d+", shown.decode())[0]
    return f"{server} with redis-py {metadata.version(peer)}" if peer == "redis" else server


def measure(results: Results, peer: str) -> None:
    seconds, repeats = results.settings["seconds"], results.settings["repeats"]
    with (
        tempfile.TemporaryDirectory(prefix="folkmoot-bench-") as folder,
        closing(PEERS[peer](folder)) as pairs,
    ):
        for name, ours, theirs in pairs:
            turns = [("folkmoot", ours), (peer, theirs)]
            for _, turn in turns:
                turn(seconds)  # the warm-up
            for repeat in range(repeats):
                for system, turn in reversed(turns) if repeat % 2 else turns:
                    row = {"system": system, "workload": name, "repeat": repeat}
                    results.rows.append(row | {"rate": round(turn(seconds), 2)})
            print(report.everyday_line(results, name), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.everyday", description=__doc__)
    add = parser.add_argument
    add("--peers", nargs="+", choices=list(PEERS), default=list(PEERS), help="default: all")
    add("--seconds", type=float, default=0.2, help="length of a turn (default: 0.2)")
    add("--repeats", type=int, default=9, help="number of rounds (default: 9)")
    add("--publish", action="store_true", help="rewrite the figures in the docs")
    arguments = parser.parse_args()
    if not 0 < arguments.seconds < math.inf or arguments.repeats < 1:
        parser.error("--seconds and --repeats must be positive")
    peers = []
    for peer in PEERS:
        if reason := missing(peer) if peer in arguments.peers else "it was not selected":
            if arguments.publish:
                parser.error(f"cannot publish without {peer}: {reason}")
            print(f"skipping {peer}: {reason}", file=sys.stderr)
        else:
            peers.append(peer)
    versions = {"folkmoot": folkmoot.__version__} | {peer: version(peer) for peer in peers}
    settings = {"seconds": arguments.seconds, "repeats": arguments.repeats, "versions": versions}
    results = Results(host_settings() | settings, [])
    print(report.conditions(results), "", report.EVERYDAY_HEADER, sep="\n", flush=True)
    try:
        for peer in peers:
            measure(results, peer)
    finally:
        report.keep(results)
    if arguments.publish:
        publish.write_everyday(results)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    main()
