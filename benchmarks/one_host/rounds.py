"""The options and rounds of `web_requests.py` and `events.py`, which report rates and latencies."""

from __future__ import annotations

import argparse
import math
import signal
import sys
import tempfile
from collections.abc import Callable, Mapping
from pathlib import Path

import folkmoot
from benchmarks.harness import publish, report
from benchmarks.harness.processes import host_settings
from benchmarks.harness.report import Results
from benchmarks.one_host import everyday

Figures = dict[str, float]
Turn = Callable[[float], Figures]
"""Runs for about so many seconds, and returns at least `rate` and `p99_ms`."""
Measure = Callable[[Results, str, list[str], list[str]], None]
"""Adds to the results, given a temporary folder, the rows and the installed peers."""


def parse(module: str, description: str, rows: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog=f"python -m benchmarks.one_host.{module}", description=description
    )
    add = parser.add_argument
    add("--seconds", type=float, default=1.0, help="length of a turn (default: 1)")
    add("--repeats", type=int, default=7, help="number of rounds (default: 7)")
    add = parser.add_mutually_exclusive_group().add_argument
    add("--only", nargs="+", choices=rows, default=rows, metavar="ROW", help="%(choices)s")
    add("--publish", action="store_true", help="rewrite the docs' figures")
    arguments = parser.parse_args()
    if not 0 < arguments.seconds < math.inf or arguments.repeats < 1:
        parser.error("--seconds and --repeats must be positive")
    arguments.only = [row for row in rows if row in arguments.only]
    return arguments


def systems_of(row: str, peers: list[str]) -> list[str]:
    """Return Folkmoot, and the other systems of a row that are installed."""
    others = report.ONE_HOST[row][1]
    return ["folkmoot", *(one for one in others if everyday.product(one) in ("folkmoot", *peers))]


def alternate(results: Results, row: str, turns: Mapping[str, Turn]) -> None:
    seconds, systems = results.settings["seconds"], list(turns)
    for turn in turns.values():
        turn(seconds)  # the warm-up
    for repeat in range(results.settings["repeats"]):
        for system in reversed(systems) if repeat % 2 else systems:
            figures = {key: round(value, 3) for key, value in turns[system](seconds).items()}
            results.rows.append({"system": system, "workload": row, "repeat": repeat, **figures})
    print(report.latency_lines(results, row), flush=True)


def run(measure: Measure, arguments: argparse.Namespace, peers: list[str], published: Path) -> None:
    """Measure, print and save the selected rows, without the peers that are not installed."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if arguments.publish and any(reasons := [*map(everyday.missing, [*peers, "hiredis"])]):
        sys.exit(f"cannot publish: {'; '.join(filter(None, reasons))}")
    versions = {}
    for peer in peers:
        if reason := everyday.missing(peer):
            print(f"skipping {peer}: {reason}", file=sys.stderr)
        else:
            versions[peer] = everyday.version(peer)
    settings = {
        "seconds": arguments.seconds,
        "repeats": arguments.repeats,
        "versions": {"folkmoot": folkmoot.__version__} | versions,
    }
    results = Results(host_settings() | settings, [])
    print(report.conditions(results), "", report.LATENCY_HEADER, sep="\n", flush=True)
    try:
        with tempfile.TemporaryDirectory(prefix="folkmoot-bench-") as folder:
            measure(results, folder, arguments.only, list(versions))
    finally:
        report.keep(results)
    if arguments.publish:
        publish.write_latencies(results, published)
