"""Add saved runs to benchmarks/results/published, and rewrite the figures in the docs from there.

A run replaces the workloads that it completed. The others keep their own figures and conditions.
"""

from __future__ import annotations

import argparse
import decimal
import re
import sys
from collections import defaultdict
from collections.abc import Iterable, Mapping
from pathlib import Path

from benchmarks.harness import report
from benchmarks.harness.report import NAMES, Results

ROOT = Path(__file__).parents[2]
PUBLISHED = report.RESULTS / "published"
TLS, SLOW_SYNC = "+tls", "+slow-sync"
"""A published row is named after its workload, and after these options of its run."""

ONE_HOST = {
    "mutex": ["redis-unsynced", "postgresql", "filelock"],
    "lock": ["redis-unsynced"],
    "semaphore": ["redis-unsynced"],
    "example": ["redis-pair", "redis-default"],
    "example" + SLOW_SYNC: ["redis-pair", "redis-default"],
    "set": ["redis-synced", "postgresql"],
    "get": ["redis-synced"],
    "get-new-proxy": ["redis-synced"],
    "cache-hit": ["redis-synced"],
    "quota": ["redis-synced"],
    "threads": ["redis-pair"],
    "tasks": ["redis-pair"],
    "workers-lock": ["redis-unsynced"],
    "script-closed": ["redis-unsynced"],
    "web-lock": ["redis"],
    "web-contended": ["redis", "redis-polling"],
    "web-threads": ["redis"],
    "web-async": ["redis"],
    "watchers-100": ["etcd", "redis"],
    "watchers-1000": ["etcd", "redis"],
}
"""The rows of the comparison's first table, and their peers."""
CLUSTER = {
    row: ["etcd"]
    for row in (
        *(name + TLS for name in ("C64w", "C64r", "C64l", "C64c")),
        *("C64w", "C64r", "C64l"),
        *(name + TLS for name in ("W1", "L1", "W2")),
        "example-tls",
    )
}
HEADLINES = {
    "mutex": "One machine: acquire and release a mutex",
    "set": "One machine: durable write",
    "web-lock": "Four Flask workers: lock, read and write",
    "web-async": "One async FastAPI worker: the same",
    "C64w" + TLS: "Three servers with TLS, 64 connections: write",
    "C64l" + TLS: "The same: lock and release",
}
HEADLINE_PEERS = ["redis", "postgresql", "filelock", "etcd"]
TITLES = (
    {name: title for name, (title, _) in report.ONE_HOST.items()}
    | {name + TLS: title for name, title in report.WORKLOADS.items()}
    | {name: f"{title}, without TLS" for name, title in report.WORKLOADS.items()}
    | {
        "example" + SLOW_SYNC: "The same, with 1 ms added to each sync",
        "script-closed": "A script that starts the server, locks and exits",
    }
)
MEMORY = "memory" + TLS
MARKS = ["", *"¹²³⁴⁵⁶⁷⁸⁹"]


def rows_of(run: Results) -> dict[str, str]:
    """Return the workload of each row that a run attempted."""
    options = {"tls": TLS, "sync_delay_ms": SLOW_SYNC}
    suffix = "".join(suffix for key, suffix in options.items() if run.settings.get(key))
    return {one["workload"] + suffix: one["workload"] for one in run.rows}


def only(run: Results, rows: Iterable[str]) -> Results:
    workloads = {*map(rows_of(run).get, rows)}
    return Results(run.settings, [one for one in run.rows if one["workload"] in workloads])


def flaw(run: Results, row: str) -> str:
    """Return why a row of a run cannot be published, or an empty string."""
    workload = rows_of(run)[row]
    peers = ONE_HOST.get(row, ["etcd"] if run.settings["benchmark"] == "cluster" else [])
    if "no hiredis" in run.settings["versions"].get("redis", ""):
        return "redis-py had no hiredis"
    for system in "folkmoot", *peers:
        rounds = run.rounds(system, workload, "repeat").keys() - run.rounds(
            system, workload, "error"
        )
        if len(rounds) < (1 if workload == "memory" else run.settings["repeats"]):
            return f"{NAMES[system]} did not complete every round"
    return ""


class Published:
    """The published runs, by their file names. Each row is in one of them."""

    def __init__(self) -> None:
        self.runs = {path.name: Results.load(path) for path in sorted(PUBLISHED.glob("*.json"))}

    def add(self, name: str, run: Results) -> list[str]:
        """Take the rows that a run completed. Return why each other row was left out."""
        flaws = {row: flaw(run, row) for row in rows_of(run) if not row.startswith("preload")}
        complete = {row for row, reason in flaws.items() if not reason}
        runs = {file: only(old, rows_of(old).keys() - complete) for file, old in self.runs.items()}
        runs[name] = only(run, complete)
        self.runs = {file: runs[file] for file in sorted(runs) if runs[file].rows}
        return [f"{row} is not published: {reason}" for row, reason in flaws.items() if reason]

    def save(self) -> None:
        for name, run in self.runs.items():
            run.save(PUBLISHED / name)
        for path in PUBLISHED.glob("*.json"):
            if path.name not in self.runs:
                path.unlink()

    def find(self, rows: Iterable[str]) -> dict[str, tuple[Results, str]]:
        """Return the run and the workload of each row that has been measured."""
        known = {row: (run, one) for run in self.runs.values() for row, one in rows_of(run).items()}
        return {row: known[row] for row in rows if row in known}

    def notes(self, rows: Iterable[str], *, in_full: bool) -> tuple[dict[str, str], str]:
        """Return a mark for each row, and the conditions that the marks stand for."""
        groups = defaultdict(dict)
        for row, (run, _) in self.find(rows).items():
            settings = run.settings
            text = f"Folkmoot {settings['versions']['folkmoot']} on {report.interpreter(settings)}"
            text += f", on {settings['cores']} {settings['processor']} cores"
            groups[f"{text}, {settings['date']}" if in_full else text][row] = settings
        marks, notes = {}, []
        for number, text in enumerate(sorted(groups, key=lambda one: -len(groups[one]))):
            marks |= dict.fromkeys(groups[text], MARKS[number])
            details = _details(list(groups[text].values())) if in_full else ""
            notes.append(f"{MARKS[number]} Measured with {text}.{details}".lstrip())
        return marks, "\n\n".join(notes)


def _details(runs: list[dict]) -> str:
    peers = dict.fromkeys(
        f"{NAMES[name]} {version}"
        for settings in runs
        for name, version in settings["versions"].items()
        if not name.startswith("folkmoot")
    )
    return (
        f" The host's load before a run was at most {max(one['busy_percent'] for one in runs)}%."
        f"\nPeers: {', '.join(peers)}."
    )


def _summary(published: Published) -> str:
    def peer_cell(run: Results, workload: str, peers: list[str], product: str) -> str:
        for peer in peers:
            if peer.startswith(product):
                return f"{run.cell(peer, workload, 'rate')} ({run.ratio(peer, workload):.2f})"
        return ""

    marks, notes = published.notes(HEADLINES, in_full=False)
    systems = [NAMES[one] for one in ("folkmoot", *HEADLINE_PEERS)]
    lines = [report.line("Workload", *systems), "|---|" + "--:|" * len(systems)]
    for row, (run, workload) in published.find(HEADLINES).items():
        cells = (peer_cell(run, workload, (ONE_HOST | CLUSTER)[row], one) for one in HEADLINE_PEERS)
        rate = run.cell("folkmoot", workload, "rate")
        lines.append(report.line(HEADLINES[row] + marks[row], rate, *cells))
    return "\n".join([*lines, "", notes])


def _table(published: Published, peers: Mapping[str, list[str]], marks: Mapping[str, str]) -> str:
    lines = [
        "| Workload | Folkmoot | Peer | Peer's rate | Folkmoot ÷ peer (range) "
        "| p99, ms: Folkmoot / peer |\n|---|--:|---|--:|--:|--:|"
    ]
    for row, (run, workload) in published.find(peers).items():
        first = TITLES[row] + marks[row], run.cell("folkmoot", workload, "rate")
        for peer in peers[row]:
            ratio, p99 = run.spread(peer, workload), ""
            if run.rounds(peer, workload, "p99_ms"):
                p99 = " / ".join(run.cell(one, workload, "p99_ms") for one in ("folkmoot", peer))
            lines.append(
                report.line(*first, NAMES[peer], run.cell(peer, workload, "rate"), ratio, p99)
            )
            first = "", ""
    return "\n".join(lines)


def _rates(published: Published) -> str:
    """Calculate what half a core serves, rounded down to two digits."""
    rows = [name + TLS for name in ("C64w", "C64r", "C64l")]
    marks, notes = published.notes(rows, in_full=False)
    two_digits, rates = decimal.Context(2, decimal.ROUND_DOWN), []
    for row, (run, workload) in published.find(rows).items():
        rate = two_digits.create_decimal(500_000 / run.median("folkmoot", workload, "leader_us"))
        rates.append(f"{int(rate):,}{marks[row]}")
    writes, reads, locks = rates
    return (
        f"By calculation, half a core serves {writes} writes, {reads} reads or {locks} "
        f"lock and release pairs\nper second from many connections with TLS. {notes}"
    )


def _memory(published: Published) -> str:
    [(run, workload)] = published.find([MEMORY]).values()
    notes = published.notes([MEMORY], in_full=False)[1]
    return f"{report.trial_table(run, workload)}\n\n{notes}"


def _fill(path: Path, **blocks: str) -> tuple[Path, str]:
    text = path.read_text()
    for name, block in blocks.items():
        start, end = f"<!-- benchmark: {name} -->", "<!-- /benchmark -->"
        text, count = re.subn(f"(?s){start}.*?{end}", f"{start}\n\n{block}\n\n{end}", text)
        if count != 1:
            sys.exit(f"{path} needs exactly one block from {start} to {end}")
    return path, text


def render(published: Published) -> list[tuple[Path, str]]:
    """Return each file that shows the results, with its new text."""
    marks, notes = published.notes([*ONE_HOST, *CLUSTER], in_full=True)
    return [
        _fill(ROOT / "README.md", summary=_summary(published)),
        _fill(
            ROOT / "docs/comparison.md",
            conditions=notes,
            one_host=_table(published, ONE_HOST, marks),
            cluster=_table(published, CLUSTER, marks),
        ),
        _fill(ROOT / "docs/capacity.md", rates=_rates(published), costs=_memory(published)),
    ]


def main() -> int:
    parser = argparse.ArgumentParser("python -m benchmarks.harness.publish", description=__doc__)
    parser.add_argument("files", nargs="*", type=Path, help="saved runs, the oldest first")
    published, flaws = Published(), []
    for path in parser.parse_args().files:
        try:
            flaws += published.add(path.name.removeprefix("run-"), Results.load(path))
        except (OSError, KeyError, TypeError, ValueError) as error:
            parser.error(f"{path} is not a saved run of a benchmark: {error!r}")
    pages = render(published)
    published.save()
    for path, text in pages:
        path.write_text(text)
        print(f"wrote {path.relative_to(ROOT)}")
    for reason in flaws:
        print(reason, file=sys.stderr)
    return int(bool(flaws))


if __name__ == "__main__":
    sys.exit(main())
