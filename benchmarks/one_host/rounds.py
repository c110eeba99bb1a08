"""The options, servers and rounds of `everyday.py`, `web_requests.py` and `events.py`."""

from __future__ import annotations

import argparse
import json
import math
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import cache
from importlib import metadata
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import folkmoot
from benchmarks.harness import baseline, postgresql, redis_server, report
from benchmarks.harness.processes import client_process, cpu_s, host_settings
from benchmarks.harness.report import Results
from benchmarks.harness.systems import CLIENT_TIMEOUT_S, Etcd
from benchmarks.one_host.shared import server_process

Figures = dict[str, float]
Turn = Callable[[float], Figures]
"""Runs for about so many seconds, and returns at least the `rate`."""
Measure = Callable[[Results, str, list[str], list[str]], None]
"""Adds to the results, given a temporary folder, the rows and the installed peers."""
KEEP_OPEN = """
import sys, folkmoot.sync
with folkmoot.sync.open(sys.argv[1]) as cluster:
    cluster.wait_ready()
    print("null", flush=True)
    sys.stdin.read()
"""


def parser(
    name: str, description: str, rows: list[str], seconds: float = 1.0, repeats: int = 7
) -> argparse.ArgumentParser:
    def positive(kind: type[float]) -> Callable[[str], float]:
        def number(text: str) -> float:
            if not 0 < kind(text) < math.inf:
                raise argparse.ArgumentTypeError(f"must be positive, not {text}")
            return kind(text)

        return number

    made = argparse.ArgumentParser(f"python -m benchmarks.one_host.{name}", description=description)
    add = made.add_argument
    add("--seconds", type=positive(float), default=seconds, help="of a turn (default: %(default)s)")
    add("--repeats", type=positive(int), default=repeats, help="rounds (default: %(default)s)")
    add("--only", nargs="+", choices=rows, default=rows, metavar="ROW", help="%(choices)s")
    baseline.add_option(made)
    made.set_defaults(benchmark=name)
    return made


def product(system: str) -> str:
    """Return a system's name without its configuration."""
    return system.partition("-")[0]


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


def installed(peers: list[str], *more_checks: Callable[[str], str]) -> list[str]:
    """Return the peers that can be measured, and report the others."""
    reasons = {
        peer: reason
        for check in (*more_checks, missing)
        for peer in peers
        if (reason := check(peer))
    }
    for peer, reason in reasons.items():
        print(f"skipping {peer}: {reason}", file=sys.stderr)
    return [peer for peer in peers if peer not in reasons]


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


def systems_of(row: str, peers: list[str]) -> list[str]:
    """Return Folkmoot, any baseline, and the other systems of a row that are installed."""
    others = [one for one in report.ONE_HOST[row][1] if product(one) in ("folkmoot", *peers)]
    return ["folkmoot", *baseline.systems(), *others]


def reply(child: subprocess.Popen[str]) -> Any:
    """Read a line of JSON from a client process."""
    assert child.stdout is not None
    if not (line := child.stdout.readline()):
        sys.exit(f"a client exited with status {child.wait()}: see its errors above")
    return json.loads(line)


@contextmanager
def shared_server(system: str, directory: str) -> Iterator[int]:
    """Keep a directory open in a process of the system's checkout. Yield its server's ID."""
    command = [*baseline.python(system), "-c", KEEP_OPEN, f"shared://{directory}"]
    with client_process(command) as opener:
        reply(opener)
        try:
            yield server_process(Path(directory))[0]
        finally:
            opener.communicate(timeout=CLIENT_TIMEOUT_S)


def start_servers(stack: ExitStack, folder: str, systems: Iterable[str]) -> dict[str, list[int]]:
    """Start the servers of Folkmoot and Redis in subfolders. Return each system's process IDs."""

    @cache
    def start_redis(kind: str) -> int:
        client = stack.enter_context(redis_server.running(folder, kind))
        return int(client.info()["process_id"])

    def start(system: str) -> list[int]:
        if product(system) == "redis":
            return [*{*map(start_redis, redis_server.servers_of(system))}]
        return [stack.enter_context(shared_server(system, f"{folder}/{system}"))]

    return {system: start(system) for system in systems}


def with_cpu(turn: Turn, clients: list[int], servers: list[int]) -> Turn:
    """Add the CPU time of these processes for each operation, given a turn's `count` of those."""

    def used_s() -> tuple[float, float]:
        return sum(map(cpu_s, clients)), sum(map(cpu_s, servers))

    def measured(seconds: float) -> Figures:
        before, figures, after = used_s(), turn(seconds), used_s()
        client, server = (1e6 * (after[at] - before[at]) / figures["count"] for at in (0, 1))
        return figures | {"client_us": client, "server_us": server, "cpu_us": client + server}

    return measured


def alternate(results: Results, row: str, turns: Mapping[str, Turn]) -> None:
    seconds, systems = results.settings["seconds"], list(turns)
    for turn in turns.values():
        turn(seconds)  # the warm-up
    for repeat in range(results.settings["repeats"]):
        for system in reversed(systems) if repeat % 2 else systems:
            figures = {key: round(value, 3) for key, value in turns[system](seconds).items()}
            results.rows.append({"system": system, "workload": row, "repeat": repeat, **figures})
    print(*report.one_host_lines(results, row), sep="\n", flush=True)


def run(
    measure: Measure, arguments: argparse.Namespace, rows: list[str], peers: list[str], **more: Any
) -> None:
    """Measure, print and save the rows. `more` is saved among the run's settings."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with ExitStack() as stack:
        versions = stack.enter_context(baseline.using(arguments.baseline))
        versions |= {peer: version(peer) for peer in peers}
        settings = {key: getattr(arguments, key) for key in ("benchmark", "seconds", "repeats")}
        settings["versions"] = {"folkmoot": folkmoot.__version__} | versions
        results = Results(host_settings() | settings | more, [])
        print(report.conditions(results), "", report.ONE_HOST_HEADER, sep="\n", flush=True)
        stack.callback(report.keep, results)
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="folkmoot-bench-"))
        measure(results, folder, rows, peers)
