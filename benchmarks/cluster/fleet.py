"""Start many workers that hold one lock each, kill the leader, and count the lost sessions.

Each trial starts three new servers with fsync and mutual TLS. Every worker has its own client and
knows all three addresses. etcd's workers use its Go client. Linux only.
"""

from __future__ import annotations

import argparse
import json
import logging
import select
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from benchmarks.cluster.fleet_client import TLS_JOINS_PER_S
from benchmarks.harness import secure
from benchmarks.harness.processes import client_process, cpu_s, rss_mib
from benchmarks.harness.report import NAMES, figure, line
from benchmarks.harness.systems import NODES, SYSTEMS, Etcd, System
from folkmoot.runtime.system.descriptors import raise_limit

WORKERS_PER_PROCESS = {"folkmoot": 10_000, "etcd": 5_000}
"""Limited by file descriptors: etcd's client connects to every server."""
PURPOSES = "first", "retry", "leader", "standby", "search"
SETTLE_S = 180
"""The longest wait for all workers to start, and then for their standby connections to open."""
COLUMNS = {
    "start_s": "All hold a lock, s",
    **{purpose: f"Attempts each: {purpose}" for purpose in PURPOSES},
    "unsettled": "Without a standby",
    "lost_before": "Lost before the kill",
    "lost": "Lost in all",
    "silence_s": "Oldest keep-alive, s",
    "leader_percent": "Idle leader, % of a core",
    "follower_percent": "Idle follower, %",
    "client_percent": "Idle clients, %",
    "leader_mib": "Leader, MiB",
}


def _reports(clients: list[subprocess.Popen[str]], *, ask: bool = True) -> dict[str, float]:
    """Read one report from each client process, and combine them."""
    reports = []
    for client in clients:
        assert client.stdout is not None
        if ask:
            print(file=client.stdin, flush=True)
        if not select.select([client.stdout], [], [], SETTLE_S)[0]:
            raise TimeoutError(f"a client process was silent for {SETTLE_S} s")
        if not (text := client.stdout.readline()):
            raise RuntimeError(f"a client process exited with status {client.wait()}")
        reports.append(json.loads(text))
    combined = {"lost": sum(one["lost"] for one in reports)}
    if "silence_s" in reports[0]:
        combined |= {
            key: sum(one.get(key, 0) for one in reports) for key in (*PURPOSES, "unsettled")
        }
        combined["silence_s"] = max(one["silence_s"] for one in reports)
    return combined


def measure(
    system: System,
    workers: int,
    timeout_s: int,
    observe_s: float,
    rate: int = TLS_JOINS_PER_S,
    mode: str = "hold",
) -> dict[str, float]:
    """Run one trial on a new cluster."""
    with ExitStack() as stack:
        stack.callback(system.processes.kill_all)
        system.start()
        system.leader()
        clients, each, began = [], WORKERS_PER_PROCESS[system.name], time.monotonic()
        for first in range(0, workers, each):
            arguments = mode, min(each, workers - first), timeout_s, first, rate
            command = [*system.fleet_client(), *map(str, arguments)]
            clients.append(stack.enter_context(client_process(command)))
            _reports(clients[-1:], ask=False)
        start_s = time.monotonic() - began
        for _ in range(SETTLE_S):  # the workers move to the leader, and open their standbys
            time.sleep(1)
            if not _reports(clients).get("unsettled"):
                break
        leader = system.leader()

        def used() -> dict[str, float]:
            return system.cpu_by_role(leader) | {"client": sum(cpu_s(one.pid) for one in clients)}

        before, interval_s = used(), timeout_s / 3
        time.sleep(interval_s)
        costs = {
            f"{role}_percent": 100 * (s - before[role]) / interval_s for role, s in used().items()
        }
        costs["leader_mib"] = rss_mib(system.processes.children[leader].pid)
        settled = _reports(clients)
        settled |= {key: settled[key] / workers for key in PURPOSES if key in settled}
        system.processes.kill(leader)
        time.sleep(observe_s)
        after = {key: n for key, n in _reports(clients).items() if key in ("lost", "silence_s")}
        return {**settled, "start_s": start_s, "lost_before": settled["lost"], **after, **costs}


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.cluster.fleet", description=__doc__)
    add = parser.add_argument
    add("--workers", type=int, nargs="+", default=[2000], help="one trial for each size")
    add("--timeout", type=int, default=5, help="session timeout, in seconds")
    add("--rate", type=int, default=TLS_JOINS_PER_S, help="workers that start in each second")
    add("--unpaced", action="store_true", help="keep that rate even on a saturated host")
    add("--plaintext", action="store_true", help="run without TLS")
    add("--observe", type=float, help="seconds to wait after the kill; default: two timeouts")
    add("--systems", nargs="+", choices=WORKERS_PER_PROCESS, default=WORKERS_PER_PROCESS)
    given = parser.parse_args()
    if min(*given.workers, given.timeout, given.rate) < 1:
        parser.error("--workers, --timeout and --rate must be positive")
    if given.unpaced and "etcd" in given.systems:
        parser.error("etcd's workers always pace each other: add --systems folkmoot to --unpaced")
    mode, observe_s = "burst" if given.unpaced else "hold", given.observe or 2 * given.timeout
    raise_limit()
    logging.getLogger("folkmoot").setLevel(logging.ERROR)
    with tempfile.TemporaryDirectory(prefix="folkmoot-fleet-") as directory, ExitStack() as stack:
        kinds = SYSTEMS if given.plaintext else stack.enter_context(secure.systems(Path(directory)))
        systems: list[System] = []
        if "folkmoot" in given.systems:
            # Servers allow standbys while the sessions, rounded up to a power of two, would fit.
            limit = f"--set=limits.connections_max={2 * max(given.workers) + 100 * NODES}"
            systems.append(kinds["folkmoot"](Path(directory, "folkmoot"), limit))
        if "etcd" in given.systems:
            if reason := Etcd.missing():
                parser.error(f"{reason}; or pass --systems folkmoot")
            systems.append(etcd := kinds["etcd"](Path(directory, "etcd")))
            if reason := etcd.prepare_connections_client():
                parser.error(f"{reason}; or pass --systems folkmoot")
        print(line("System", "Timeout, s", "Workers", *COLUMNS.values()))
        print("|---|" + "--:|" * (2 + len(COLUMNS)), flush=True)
        for workers in given.workers:
            for system in systems:
                found = measure(system, workers, given.timeout, observe_s, given.rate, mode)
                cells = [figure(found[key]) if key in found else "" for key in COLUMNS]
                print(
                    line(NAMES[system.name], str(given.timeout), f"{workers:,}", *cells), flush=True
                )
    return 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main())
