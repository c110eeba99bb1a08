"""Rewrite the performance figures in the docs from saved runs.

Rows in later files replace those in earlier ones, so a failed row can be measured again alone.
"""

from __future__ import annotations

import argparse
import decimal
import re
import sys
from collections.abc import Iterable
from functools import reduce
from pathlib import Path

from benchmarks.harness import chart, report
from benchmarks.harness.report import Results
from benchmarks.harness.systems import Etcd, missing_go

ROOT = Path(__file__).parents[2]
PUBLISHED = report.RESULTS / "published.json"
PUBLISHED_EVERYDAY = report.RESULTS / "everyday.json"
PUBLISHED_SLOW_SYNC = report.RESULTS / "slow-sync.json"
PUBLISHED_WEB_REQUESTS = report.RESULTS / "web-requests.json"
PUBLISHED_EVENTS = report.RESULTS / "events.json"
SYSTEMS = ["folkmoot", "etcd"]
GROUPS = {
    "Many connections, against etcd's Go client": ["C64w", "C64r", "C64l", "C64c", "C500w"],
    "One request at a time, against etcd's Python client": ["W1", "R1", "L1", "E1a"],
    "Many tasks per client, against etcd's Python client": ["W2", "R2", "W3"],
}
HEADLINES = {
    "One machine, `shared://`": {
        "mutex": "Acquire and release a mutex",
        "set": "Durable write",
        "example": "Lock, write and release",
        "web-lock": "Four Flask workers: lock, read and write",
        "watchers-100": "A write that reaches 100 watchers",
    },
    "Three servers, mutual TLS": {
        "C64w": "Writes from 64 connections",
        "W2": "Writes from 64 tasks of one client",
        "C64l": "A lock for each of 64 connections",
        "C64c": "One lock, contended by 64 connections",
        "example-tls": "Lock, write and release",
    },
}
"""The sections and rows of the README's table."""
HEADLINE_PEERS = ["redis", "postgresql", "filelock", "etcd"]
SLOW_SYNC_ROWS = ["mutex", "lock", "example", "set"]
WORKLOADS = [name for names in GROUPS.values() for name in names]
ROWS = [*WORKLOADS, "memory"]


def missing() -> str:
    return Etcd.missing() or missing_go()


def _peer_cell(results: Results, name: str, product: str) -> str:
    for peer in ["etcd"] if name in WORKLOADS else report.ONE_HOST[name][1]:
        if peer.startswith(product):
            return f"{results.cell(peer, name, 'rate')} ({results.ratio(peer, name):.2f})"
    return ""


def _summary(*runs: Results) -> str:
    systems = [report.NAMES[one] for one in ("folkmoot", *HEADLINE_PEERS)]
    lines = [report.line("Workload", *systems), "|---|" + "--:|" * len(systems)]
    versions = set()
    for section, titles in HEADLINES.items():
        lines.append(report.line(f"**{section}**", *[""] * len(systems)))
        for name, title in titles.items():
            run = next(one for one in runs if one.rates("folkmoot", name))
            peers = (_peer_cell(run, name, product) for product in HEADLINE_PEERS)
            lines.append(report.line(title, run.cell("folkmoot", name, "rate"), *peers))
            versions.add(_version(run, name))
    note = f"Measured with Folkmoot {' and '.join(sorted(versions))}"
    if len({run.settings["processor"] for run in runs}) > 1:
        note += " on different hosts, so compare only within a row"
    return "\n".join([*lines, "", f"{note}."])


def _slow_sync_table(results: Results) -> str:
    """Omit the rates, because the host's speed changes between two measurements of a workload."""
    lines = ["| Workload | Peer | Folkmoot ÷ peer (range) |", "|---|---|--:|"]
    for name in SLOW_SYNC_ROWS:
        title, peers = report.EVERYDAY[name]
        for peer in peers:
            first = title if peer == peers[0] else ""
            lines.append(report.line(first, report.NAMES[peer], results.spread(peer, name)))
    return "\n".join(lines)


def _everyday_table(results: Results) -> str:
    lines = (
        report.everyday_lines(results, name)
        for name in report.EVERYDAY
        if results.rates("folkmoot", name)
    )
    return "\n".join([report.PEERS_HEADER, *lines])


def _latency_table(results: Results, names: Iterable[str]) -> str:
    lines = (report.latency_lines(results, name) for name in names)
    return "\n".join([report.LATENCY_HEADER, *lines, "", report.conditions(results)])


def _version(results: Results, workload: str) -> str:
    """Return the version of Folkmoot that a row was measured with."""
    earlier = results.settings.get("earlier", {})
    return str(earlier.get(workload, results.settings["versions"]["folkmoot"]))


def _conditions(results: Results) -> str:
    titles = report.WORKLOADS | report.TRIALS
    by_version: dict[str, list[str]] = {}
    for name, version in results.settings.get("earlier", {}).items():
        by_version.setdefault(version, []).append(f'"{titles[name]}"')
    notes = [
        f"Rows {', '.join(names)} are from an earlier run, with Folkmoot {version}."
        for version, names in by_version.items()
    ]
    return "\n".join([report.conditions(results), *notes])


def merge(first: Results, later: Results) -> Results:
    """Replace the rows that were measured again. The others keep their version of Folkmoot."""

    def comparable(run: Results) -> dict[str, object]:
        return run.settings | {"versions": run.settings["versions"] | {"folkmoot": ""}}

    for key in first.settings.keys() - {"date", "busy_percent", "earlier"}:
        if comparable(later)[key] != comparable(first)[key]:
            raise ValueError(f"the runs differ in {key}; repeat with {first.settings[key]}")
    replaced = {row["workload"] for row in later.rows}
    kept = {name: _version(first, name) for name in ROWS if name not in replaced}
    earlier = {name: old for name, old in kept.items() if old != _version(later, name)}
    rows = [row for row in first.rows if row["workload"] not in replaced] + later.rows
    return Results(later.settings | {"earlier": earlier}, rows)


def _rates(results: Results) -> str:
    """Calculate what half a core serves, rounded down to two digits."""
    two_digits = decimal.Context(2, decimal.ROUND_DOWN)
    costs_us = (results.median("folkmoot", name, "leader_us") for name in ("C64w", "C64r", "C64l"))
    writes, reads, locks = (f"{int(two_digits.create_decimal(500_000 / us)):,}" for us in costs_us)
    return (
        f"By calculation, half a core serves {writes} writes, {reads} reads or {locks} "
        "lock and release pairs\nper second from many connections."
    )


def _fill(path: Path, **blocks: str) -> tuple[Path, str]:
    text = path.read_text()
    for name, block in blocks.items():
        start, end = f"<!-- benchmark: {name} -->", "<!-- /benchmark -->"
        text, count = re.subn(f"(?s){start}.*?{end}", f"{start}\n\n{block}\n\n{end}", text)
        if count != 1:
            sys.exit(f"{path} needs exactly one block from {start} to {end}")
    return path, text


def render(results: Results, everyday: Results) -> list[tuple[Path, str]]:
    """Return each file that shows the results, with its new text."""
    lines = [line for name in WORKLOADS for line in report.workload_lines(results, name)]
    web, events = map(Results.load, (PUBLISHED_WEB_REQUESTS, PUBLISHED_EVENTS))
    return [
        (ROOT / "docs/pictures/benchmark.svg", chart.draw(results, GROUPS)),
        _fill(ROOT / "README.md", summary=_summary(results, everyday, web, events)),
        _fill(
            ROOT / "docs/comparison.md",
            throughput="\n".join([report.HEADER, *lines]),
            conditions=_conditions(results),
            everyday=_everyday_table(everyday),
            slow_sync=_slow_sync_table(Results.load(PUBLISHED_SLOW_SYNC)),
            everyday_conditions=report.conditions(everyday),
            web_requests=_latency_table(web, report.WEB_REQUESTS),
            events=_latency_table(events, report.EVENTS),
        ),
        _fill(
            ROOT / "docs/capacity.md",
            rates=_rates(results),
            costs=report.trial_table(results, "memory"),
        ),
    ]


def write(results: Results) -> None:
    def is_complete(name: str, system: str) -> bool:
        rounds = results.settings["repeats"] if name in WORKLOADS else 1
        attempted = results.rounds(system, name, "repeat")
        return len(attempted) == rounds and not results.rounds(system, name, "error")

    if incomplete := [
        name for name in ROWS if not all(is_complete(name, system) for system in SYSTEMS)
    ]:
        sys.exit(
            "Not published, because rows failed or are missing. Run `python -m benchmarks "
            f"--tls --only {' '.join(incomplete)}`, "
            "then `python -m benchmarks.harness.publish FIRST.json SECOND.json`."
        )
    _write_docs(results, Results.load(PUBLISHED_EVERYDAY))
    results.save(PUBLISHED)


def write_everyday(everyday: Results, slow_sync: Results) -> None:
    slow_sync.save(PUBLISHED_SLOW_SYNC)
    _write_docs(Results.load(PUBLISHED), everyday)
    everyday.save(PUBLISHED_EVERYDAY)


def write_latencies(results: Results, path: Path) -> None:
    results.save(path)
    _write_docs(Results.load(PUBLISHED), Results.load(PUBLISHED_EVERYDAY))


def _write_docs(results: Results, everyday: Results) -> None:
    for path, text in render(results, everyday):
        path.write_text(text)
        print(f"wrote {path.relative_to(ROOT)}")


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.harness.publish", description=__doc__
    )
    parser.add_argument("files", nargs="*", type=Path, default=[PUBLISHED])
    try:
        results, *later = map(Results.load, parser.parse_args().files)
    except (OSError, TypeError, ValueError) as error:
        parser.error(f"expected files saved by `python -m benchmarks`: {error}")
    try:
        results = reduce(merge, later, results)
    except ValueError as error:
        parser.error(str(error))
    write(results)


if __name__ == "__main__":
    main()
