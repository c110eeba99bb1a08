"""Blocking code as programs write it, beside redis-py, filelock, PostgreSQL and etcd (Linux only).

Folkmoot and all peers of a workload take short turns in the same rounds, because host speed varies.
A peer that is not installed is skipped. Results are printed as they finish and saved in
benchmarks/results/. TMPDIR selects the disk.
"""

from __future__ import annotations

import itertools
import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack, nullcontext
from functools import partial
from pathlib import Path

from benchmarks.harness import baseline, postgresql, redis_server, report, secure, slow_sync
from benchmarks.harness.processes import client_process
from benchmarks.harness.redis_server import UNSYNCED
from benchmarks.harness.secure import Call
from benchmarks.one_host import calls, rounds
from benchmarks.one_host.used_store import copy_used_store
from benchmarks.one_host.workers import hold

WORKERS = 8
PEERS = ["redis", "filelock", "postgresql", "etcd"]

Turns = dict[str, dict[str, rounds.Turn]]
"""The turns of each system, by row."""


def timed(by_system: dict[str, dict[str, Call]]) -> Turns:
    """Make calls in this process, without measuring their CPU time."""

    def turn(call: Call, seconds: float) -> rounds.Figures:
        done, spent = calls.repeat(call, seconds)
        return {"rate": done / spent}

    return {
        system: {row: partial(turn, call) for row, call in rows.items()}
        for system, rows in by_system.items()
    }


def script(*lines: str) -> Call:
    """Return a call that runs a new interpreter, with cached bytecode as after an installation."""
    variables = os.environ | {"PYTHONDONTWRITEBYTECODE": ""}
    command = [sys.executable, "-c", "\n".join(lines)]
    return partial(subprocess.run, command, env=variables, check=True)


def clients(stack: ExitStack, folder: str, systems: set[str], count: int) -> Turns:
    """Start the servers of Folkmoot and Redis, and `count` client processes for each system."""

    def start(system: str, servers: list[int]) -> dict[str, rounds.Turn]:
        command = [*baseline.python(system), "-m", calls.__name__, system, folder]
        workers = [stack.enter_context(client_process(command)) for _ in range(count)]
        rows, *_ = [rounds.reply(worker) for worker in workers]

        def turn(row: str, seconds: float) -> rounds.Figures:
            for worker in workers:
                print(row, seconds, file=worker.stdin, flush=True)
            replies = [rounds.reply(worker) for worker in workers]
            rate = sum(done / spent for done, spent in replies)
            return {"rate": rate, "count": sum(done for done, _ in replies)}

        pids = [worker.pid for worker in workers]
        return {row: rounds.with_cpu(partial(turn, row), pids, servers) for row in rows}

    servers = rounds.start_servers(stack, folder, systems)
    return {system: start(system, pids) for system, pids in servers.items()}


def single_calls(stack: ExitStack, folder: str, systems: set[str]) -> Turns:
    others = {}
    if "postgresql" in systems:
        others["postgresql"] = stack.enter_context(postgresql.calls(calls.RECORD))
    if "filelock" in systems:
        import filelock

        others["filelock"] = {"mutex": partial(hold, filelock.FileLock(f"{folder}/lock"))}
    return clients(stack, folder, systems - others.keys(), 1) | timed(others)


def scripts(stack: ExitStack, folder: str, systems: set[str]) -> Turns:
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
    stack.enter_context(rounds.shared_server("folkmoot", f"{folder}/script"))
    stack.enter_context(redis_server.running(folder, UNSYNCED))
    return timed({"folkmoot": ours, UNSYNCED: dict.fromkeys(ours, theirs)})


def clusters(stack: ExitStack, folder: str, systems: set[str]) -> Turns:
    ours, theirs = stack.enter_context(secure.examples(Path(folder)))
    return timed({"folkmoot": {"example-tls": ours}, "etcd": {"example-tls": theirs}})


SETUPS = {"script": scripts, "workers": partial(clients, count=WORKERS), "example-tls": clusters}
"""The function that starts the processes of the rows with each prefix."""


def measure(results: report.Results, folder: str, rows: list[str], peers: list[str]) -> None:
    def setup_of(row: str) -> object:
        return next((SETUPS[prefix] for prefix in SETUPS if row.startswith(prefix)), single_calls)

    with slow_sync.in_new_processes() if results.settings["sync_delay_ms"] else nullcontext():
        for setup, names in itertools.groupby(rows, setup_of):
            systems = {row: rounds.systems_of(row, peers) for row in names}
            with ExitStack() as stack:
                turns = setup(stack, tempfile.mkdtemp(dir=folder), set().union(*systems.values()))
                for row, its_systems in systems.items():
                    if baseline.NAME in its_systems and row not in turns.get(baseline.NAME, ()):
                        its_systems.remove(baseline.NAME)
                    rounds.alternate(results, row, {one: turns[one][row] for one in its_systems})


def main() -> None:
    parser = rounds.parser("everyday", __doc__, list(report.EVERYDAY), seconds=0.2, repeats=9)
    add = parser.add_argument
    add("--peers", nargs="+", choices=PEERS, default=PEERS, help="default: all")
    add("--slow-sync", action="store_true", help="emulate a slower disk: add 1 ms to every sync")
    arguments = parser.parse_args()
    peers = rounds.installed(arguments.peers, *[slow_sync.missing] * arguments.slow_sync)
    needs = {row: {*map(rounds.product, report.EVERYDAY[row][1])} for row in arguments.only}
    rows = [row for row in report.EVERYDAY if not needs.get(row, set()).isdisjoint(peers)]
    peers = [peer for peer in peers if any(peer in needs[row] for row in rows)]
    delay_ms = slow_sync.DELAY_MS if arguments.slow_sync else 0
    rounds.run(measure, arguments, rows, peers, sync_delay_ms=delay_ms)


if __name__ == "__main__":
    main()
