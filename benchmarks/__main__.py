"""Compare Folkmoot with etcd and ZooKeeper on this host (Linux only).

Each system runs three servers with fsync on. The systems alternate within each workload, because
host speed varies. Results are printed as they finish and saved in benchmarks/results/.
"""

from __future__ import annotations

import argparse
import logging
import math
import signal
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.cluster import connections, operations
from benchmarks.harness import baseline, report, secure
from benchmarks.harness.processes import host_settings
from benchmarks.harness.report import Results
from benchmarks.harness.systems import (
    NODES,
    SYSTEMS,
    Folkmoot,
    FolkmootSingle,
    System,
    ZooKeeper,
    client_run,
)
from benchmarks.harness.workloads import WARM_UP_S
from folkmoot.runtime.system.descriptors import raise_limit

TRIALS = {
    "memory": operations.memory,
    "failover": operations.failover,
}
"""Measurements that need a new cluster."""


def supports(system: System, workload: str) -> bool:
    if isinstance(system, FolkmootSingle):
        return workload not in {"W3", "E1a", "E1b", "E2", "E3", *connections.WORKLOADS, *TRIALS}
    if system.name == baseline.NAME:
        return workload not in TRIALS
    # ZooKeeper's watches fire once, and can skip changes.
    return not (isinstance(system, ZooKeeper) and workload in {"E2", "E3"})


def measure(system: System, workload: str, seconds: float) -> dict[str, Any]:
    """Run one round of a workload."""
    if workload in connections.WORKLOADS:
        return connections.measure(system, workload, seconds)
    if not isinstance(system, Folkmoot | FolkmootSingle):
        workload = workload.removesuffix("l")  # peers have no lease reads, so use their default
    leader, address = system.leader(), system.address()
    before = system.cpu_by_role(leader)
    result = client_run(system.name, address, workload, seconds, 2 if workload == "W3" else 1)
    used = {role: now - before[role] for role, now in system.cpu_by_role(leader).items()}
    used["client"] = result.pop("cpu_s")
    # These CPU times include the warm-up, so estimate its operations too.
    count = result["count"] * (1 if workload in {"E1b", "E2"} else 1 + WARM_UP_S / seconds)
    return result | {f"{role}_us": round(spent / count * 1e6, 1) for role, spent in used.items()}


def record(
    results: Results, system: System, workload: str, repeat: int, step: Callable[[], dict[str, Any]]
) -> bool:
    """Run a step, save its result or error, and return whether it succeeded."""
    try:
        row = step()
        if "leader_us" in row:
            servers_us = row["leader_us"] + (NODES - 1) * row["follower_us"]
            row["cpu_us"] = round(servers_us + row["client_us"], 1)
    except Exception as error:
        row = {"error": f"{type(error).__name__}: {error}"}
    shown = ", ".join(f"{key} {value}" for key, value in row.items())
    print(f"  {workload} #{repeat + 1} {system.name}: {shown}", file=sys.stderr, flush=True)
    results.rows.append({"system": system.name, "workload": workload, "repeat": repeat, **row})
    return "error" not in row


def preload(system: System) -> dict[str, Any]:
    system.start()
    system.leader()
    return client_run(system.name, system.address(), "preload", 0.0)


def run_workloads(results: Results, systems: list[System], workloads: list[str]) -> None:
    seconds, repeats = results.settings["seconds"], results.settings["repeats"]
    turns = {name: [one for one in systems if supports(one, name)] for name in workloads}

    def skip(system: System, names: list[str]) -> None:
        for name in names:
            turns[name] = [one for one in turns[name] if one is not system]

    for system in systems:
        many = [name for name in connections.WORKLOADS if system in turns.get(name, [])]
        if many and (reason := system.prepare_connections_client()):
            print(f"skipping {system.name} in {', '.join(many)}: {reason}", file=sys.stderr)
            skip(system, many)
        is_needed = any(system in turn for turn in turns.values())
        if is_needed and not record(results, system, "preload", 0, partial(preload, system)):
            system.processes.kill_all()
            skip(system, workloads)
    print(report.HEADER, flush=True)
    for name, turn in turns.items():
        for repeat in range(repeats):
            for system in reversed(turn) if repeat % 2 else turn:
                record(results, system, name, repeat, partial(measure, system, name, seconds))
        print(*report.workload_lines(results, name), sep="\n", flush=True)
    for system in systems:
        system.processes.kill_all()


def run_trial(results: Results, systems: list[System], name: str) -> None:
    # Election timeouts are random, so failover needs several rounds.
    for repeat in range(results.settings["repeats"] if name == "failover" else 1):
        for system in systems:
            if supports(system, name):
                record(results, system, name, repeat, partial(TRIALS[name], system))
                system.processes.kill_all()
    print("\n" + report.trial_table(results, name), flush=True)


def parse_arguments() -> argparse.Namespace:
    titles = report.WORKLOADS | report.TRIALS
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks",
        description=__doc__,
        epilog="rows:\n" + "\n".join(f"  {name:9} {title}" for name, title in titles.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--only", nargs="+", choices=list(titles), metavar="ROW", help="default: all rows")
    add("--systems", nargs="+", choices=list(SYSTEMS), help="default: all that are installed")
    add("--seconds", type=float, default=2.0, help="length of a round, after the warm-up")
    add("--repeats", type=int, default=3, help="number of rounds")
    add("--no-operations", action="store_true", help=f"skip {', '.join(TRIALS)}")
    add("--data", type=Path, help="directory for the servers' data; use a real disk")
    add("--tls", action="store_true", help="use mutual TLS; only for Folkmoot and etcd")
    baseline.add_option(parser)
    arguments = parser.parse_args()
    if not 0 < arguments.seconds < math.inf or arguments.repeats < 1:
        parser.error("--seconds and --repeats must be positive")
    if arguments.data and not arguments.data.is_dir():
        parser.error(f"--data {arguments.data} is not a directory; create it first")
    if arguments.tls and not {*(arguments.systems or ())} <= {"folkmoot", "etcd"}:
        parser.error("--tls supports only --systems folkmoot etcd")
    skipped = TRIALS if arguments.no_operations else ()
    arguments.only = [name for name in arguments.only or titles if name not in skipped]
    return arguments


def main() -> int:
    arguments = parse_arguments()
    raise_limit()
    logging.getLogger("folkmoot").setLevel(logging.ERROR)  # the trials cause outages on purpose
    with ExitStack() as stack:
        directory = tempfile.TemporaryDirectory(prefix="folkmoot-bench-", dir=arguments.data)
        base = Path(stack.enter_context(directory)).resolve()
        kinds = stack.enter_context(secure.systems(base)) if arguments.tls else SYSTEMS
        systems = []
        for name in dict.fromkeys(arguments.systems or kinds):
            if reason := kinds[name].missing():
                print(f"skipping {name}: {reason}", file=sys.stderr)
            else:
                systems.append(kinds[name](base / name))
        for name, version in stack.enter_context(baseline.using(arguments.baseline)).items():
            systems.append(kinds["folkmoot"](base / name))
            systems[-1].name, systems[-1].version = name, version
        for system in systems:
            stack.callback(system.processes.kill_all)
        settings = host_settings() | {
            "benchmark": "cluster",
            "seconds": arguments.seconds,
            "tls": arguments.tls,
            "repeats": arguments.repeats,
            "versions": {system.name: system.version for system in systems},
            "settings": {system.name: system.settings for system in systems},
        }
        results = Results(settings, [])
        stack.callback(report.keep, results)
        print(report.conditions(results) + "\n", flush=True)
        if workloads := [name for name in arguments.only if name not in TRIALS]:
            run_workloads(results, systems, workloads)
        for name in arguments.only:
            if name in TRIALS:
                run_trial(results, systems, name)
    return int(any("error" in row for row in results.rows if row["system"] == "folkmoot"))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(main())
    except* KeyboardInterrupt:
        print("interrupted; all servers are stopped", file=sys.stderr)
    sys.exit(130)
