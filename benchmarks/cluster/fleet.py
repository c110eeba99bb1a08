"""Kill the leader of many idle workers that hold one lock each, and count the lost sessions.

Each trial starts three new servers with fsync on. Every worker has its own client and knows all
three addresses. etcd's workers use its Go client. Linux only.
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

from benchmarks.harness.processes import client_process, cpu_s, rss_mib
from benchmarks.harness.report import NAMES, figure, line
from benchmarks.harness.systems import CLIENT_TIMEOUT_S, NODES, Etcd, Folkmoot, System
from folkmoot.system.descriptors import raise_limit

WORKERS_PER_PROCESS = {"folkmoot": 10_000, "etcd": 5_000}
"""Limited by file descriptors: etcd's client connects to every server."""
COLUMNS = {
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
        if not select.select([client.stdout], [], [], CLIENT_TIMEOUT_S)[0]:
            raise TimeoutError(f"a client process was silent for {CLIENT_TIMEOUT_S:g} s")
        if not (text := client.stdout.readline()):
            raise RuntimeError(f"a client process exited with status {client.wait()}")
        reports.append(json.loads(text))
    combined = {"lost": sum(one["lost"] for one in reports)}
    if "silence_s" in reports[0]:
        combined["silence_s"] = max(one["silence_s"] for one in reports)
    return combined


def measure(system: System, workers: int, timeout_s: int, observe_s: float) -> dict[str, float]:
    """Run one trial on a new cluster."""
    with ExitStack() as stack:
        stack.callback(system.processes.kill_all)
        system.start()
        system.leader()
        clients, each = [], WORKERS_PER_PROCESS[system.name]
        for first in range(0, workers, each):
            arguments = "hold", min(each, workers - first), timeout_s, first
            command = [*system.fleet_client(), *map(str, arguments)]
            clients.append(stack.enter_context(client_process(command)))
            _reports(clients[-1:], ask=False)
        time.sleep(1)  # the last workers move to the leader
        leader = system.leader()

        def used() -> dict[str, float]:
            return system.cpu_by_role(leader) | {"client": sum(cpu_s(one.pid) for one in clients)}

        before, interval_s = used(), timeout_s / 3
        time.sleep(interval_s)
        costs = {
            f"{role}_percent": 100 * (s - before[role]) / interval_s for role, s in used().items()
        }
        costs["leader_mib"] = rss_mib(system.processes.children[leader].pid)
        lost_before = _reports(clients)["lost"]
        system.processes.kill(leader)
        time.sleep(observe_s)
        return {"lost_before": lost_before, **_reports(clients), **costs}


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.cluster.fleet", description=__doc__)
    add = parser.add_argument
    add("--workers", type=int, nargs="+", default=[10_000], help="one trial for each size")
    add("--timeout", type=int, default=15, help="session timeout, in seconds")
    add("--observe", type=float, help="seconds to wait after the kill; default: two timeouts")
    add("--systems", nargs="+", choices=WORKERS_PER_PROCESS, default=WORKERS_PER_PROCESS)
    given = parser.parse_args()
    if min(*given.workers, given.timeout) < 1:
        parser.error("--workers and --timeout must be positive")
    raise_limit()
    logging.getLogger("folkmoot").setLevel(logging.ERROR)
    with tempfile.TemporaryDirectory(prefix="folkmoot-fleet-") as directory:
        systems: list[System] = []
        if "folkmoot" in given.systems:
            limit = f"--set=limits.connections_max={max(given.workers) + 100 * NODES}"
            systems.append(Folkmoot(Path(directory, "folkmoot"), limit))
        if "etcd" in given.systems:
            if reason := Etcd.missing():
                parser.error(f"{reason}; or pass --systems folkmoot")
            systems.append(etcd := Etcd(Path(directory, "etcd")))
            if reason := etcd.prepare_connections_client():
                parser.error(f"{reason}; or pass --systems folkmoot")
        print(line("System", "Timeout, s", "Workers", *COLUMNS.values()))
        print("|---|" + "--:|" * (2 + len(COLUMNS)), flush=True)
        for workers in given.workers:
            for system in systems:
                found = measure(system, workers, given.timeout, given.observe or 2 * given.timeout)
                cells = [figure(found[key]) if key in found else "" for key in COLUMNS]
                print(
                    line(NAMES[system.name], str(given.timeout), f"{workers:,}", *cells), flush=True
                )
    return 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main())
