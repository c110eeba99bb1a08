"""Inject network faults between separate hosts, and count the locks that are lost.

Each trial starts three servers and two client hosts in network namespaces, with TLS, DNS names and
default ports. Sessions and leases last 5 s in both systems, and data is on tmpfs. Needs root.
"""

from __future__ import annotations

import argparse
import json
import select
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from benchmarks.harness import systems
from benchmarks.harness.processes import client_process
from benchmarks.harness.report import NAMES, line
from benchmarks.network.faults import FAULTS
from benchmarks.network.hosts import ISOLATED, missing, run
from benchmarks.network.systems import SYSTEMS, Cluster
from benchmarks.network.worker import TIMEOUT_S
from folkmoot.runtime.system.descriptors import raise_limit

CLIENT_HOSTS = 101, 102
RECOVERY_MAX_S = 30
REPORT_MAX_S = 30
TRIAL_MAX_S = 180
STALLED_S = 0.5
"""Writes have not resumed if the latest one is older than this."""


def _reports(workers: list[subprocess.Popen[str]], *, ask: bool = True) -> dict[str, float]:
    """Read a report from each worker. Add up the counts, and take the longest durations."""
    reports = []
    for worker in workers:
        assert worker.stdout is not None
        if ask:
            print(file=worker.stdin, flush=True)
        if not select.select([worker.stdout], [], [], REPORT_MAX_S)[0]:
            raise TimeoutError(f"a worker was silent for {REPORT_MAX_S} s")
        if not (text := worker.stdout.readline()):
            raise RuntimeError(f"a worker exited with status {worker.wait()}")
        reports.append(json.loads(text))
    columns = {key: [one[key] for one in reports] for key in reports[0]}
    return {key: max(each) if key.endswith("_s") else sum(each) for key, each in columns.items()}


def measure(cluster: Cluster, fault: str, holders: int, settle_s: float) -> list[str]:
    """Run one fault, and return the cells of its row."""
    cluster.leader()
    with ExitStack() as stack:
        workers = []
        for at, host in enumerate(CLIENT_HOSTS):
            arguments = cluster.client_tls, len(range(at, holders, len(CLIENT_HOSTS))), host
            command = [*cluster.network.on(host), *cluster.worker(), *map(str, arguments)]
            workers.append(stack.enter_context(client_process(command)))
        _reports(workers, ask=False)
        time.sleep(settle_s)
        before = _reports(workers)
        if before["locks_lost"] or before.get("leases_lost"):
            raise RuntimeError(f"grants were lost before the fault: {before}")
        with FAULTS[fault](cluster):
            time.sleep(TIMEOUT_S + 1)
            found = _reports(workers)
            gap_s = found["gap_s"]
            while STALLED_S < found["waiting_s"] < RECOVERY_MAX_S:
                time.sleep(1)
                found = _reports(workers)
                gap_s = max(gap_s, found["gap_s"])
    gap = f"over {RECOVERY_MAX_S}" if found["waiting_s"] >= RECOVERY_MAX_S else f"{gap_s:.1f}"
    kinds = "locks", "leases"
    return [gap, *(f"{found[f'{k}_lost']} of {found[k]}" if k in found else "" for k in kinds)]


def _trial(given: argparse.Namespace) -> None:
    """Print one row. This runs inside the namespaces."""
    (system,), (fault,), directory = given.systems, given.faults, given.inside
    directory.mkdir(exist_ok=True)
    run("mount", "-t", "tmpfs", "trial", str(directory))
    try:
        cluster = SYSTEMS[system](directory, has_proxies=fault == "silent-proxies")
        gap, *losses = measure(cluster, fault, given.holders, given.settle)
        print(line(fault, NAMES[system], gap, *losses))
        if given.check and (gap.startswith("over") or not losses[0].startswith("0 of")):
            sys.exit(f"{fault}: {losses[0]} locks were lost, and writes stalled for {gap} s")
    finally:
        for log in sorted(directory.glob("logs/*")):
            print(f"Server {log.stem}:\n{log.read_text()}", file=sys.stderr)


def _isolated_trial(given: argparse.Namespace, system: str, fault: str, directory: str) -> None:
    command = [*ISOLATED, sys.executable, "-m", "benchmarks.network", f"--inside={directory}/trial"]
    command += [f"--systems={system}", f"--faults={fault}"]
    command += [f"--holders={given.holders}", f"--settle={given.settle}"]
    command += ["--check"] if given.check else []
    logs = None if given.verbose else subprocess.PIPE
    timeout_s = TRIAL_MAX_S + given.settle
    done = subprocess.run(command, stderr=logs, text=True, timeout=timeout_s, check=False)
    if done.returncode:
        sys.exit(done.stderr or done.returncode)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.network", description=__doc__)
    add = parser.add_argument
    add("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS)
    add("--faults", nargs="+", choices=FAULTS, default=FAULTS, help="one trial for each")
    add("--holders", type=int, default=200, help="clients that hold a lock each")
    add("--settle", type=float, default=2, help="seconds between the last acquire and the fault")
    add("--check", action="store_true", help="fail if a session loses its lock or writes stop")
    add("--verbose", action="store_true", help="show the logs of clients and servers")
    add("--inside", type=Path, help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.holders < 1 or given.settle < 0:
        parser.error("--holders must be positive, and --settle must not be negative")
    raise_limit()
    if given.inside:
        _trial(given)
        return
    if reason := missing():
        parser.error(reason)
    with tempfile.TemporaryDirectory(prefix="folkmoot-network-") as directory:
        if "etcd" in given.systems and (reason := _prepare_etcd(Path(directory))):
            parser.error(f"{reason}; or pass --systems folkmoot")
        print(line("Fault", "System", "Longest gap between writes, s", "Locks lost", "Leases lost"))
        print("|---|---|--:|--:|--:|", flush=True)
        for fault in given.faults:
            for system in given.systems:
                _isolated_trial(given, system, fault, directory)


def _prepare_etcd(directory: Path) -> str:
    """Build etcd's worker. Return why that is impossible, or an empty string."""
    try:
        return systems.Etcd(directory).prepare_connections_client()
    except FileNotFoundError:
        return systems.Etcd.missing()


if __name__ == "__main__":
    main()
