"""Rewrite the performance figures in the docs from saved runs.

Rows in later files replace those in earlier ones, so a failed row can be measured again alone.
"""

from __future__ import annotations

import argparse
import re
import sys
from pathlib import Path
from statistics import median

from benchmarks import chart, report, sizing
from benchmarks.report import Results
from benchmarks.systems import Etcd, missing_go

ROOT = Path(__file__).parent.parent
PUBLISHED = report.RESULTS / "published.json"
SYSTEMS = ["folkmoot", "etcd"]
GROUPS = {
    "Many connections, against etcd's Go client": ["C64w", "C64r", "C64l", "C500w"],
    "One request at a time, against etcd's Python client": ["W1", "R1", "L1", "E1a"],
    "Many tasks per client, against etcd's Python client": ["W2", "R2", "W3"],
}
WORKLOADS = [name for names in GROUPS.values() for name in names]
ROWS = [*WORKLOADS, "memory", "sessions"]


def missing() -> str:
    return Etcd.missing() or missing_go()


def _summary(results: Results) -> str:
    lines = []
    for title, names in GROUPS.items():
        ratios = [median(results.ratios("etcd", name)) for name in names]
        lines.append(f"- {title}: {min(ratios):.2f} to {max(ratios):.2f} times")
    return "\n".join(lines)


def _fill(path: Path, **blocks: str) -> tuple[Path, str]:
    text = path.read_text()
    for name, block in blocks.items():
        start, end = f"<!-- benchmark: {name} -->", "<!-- /benchmark -->"
        text, count = re.subn(f"(?s){start}.*?{end}", f"{start}\n\n{block}\n\n{end}", text)
        if count != 1:
            sys.exit(f"{path} needs exactly one block from {start} to {end}")
    return path, text


def render(results: Results) -> list[tuple[Path, str]]:
    """Return each file that shows the results, with its new text."""
    lines = [line for name in WORKLOADS for line in report.workload_lines(results, name)]
    return [
        (ROOT / "docs/pictures/benchmark.svg", chart.draw(results, GROUPS)),
        _fill(ROOT / "README.md", summary=_summary(results)),
        _fill(
            ROOT / "docs/comparison.md",
            throughput="\n".join([report.HEADER, *lines]),
            conditions=report.conditions(results),
        ),
        _fill(
            ROOT / "docs/capacity.md",
            rates=sizing.rates(results),
            workers=sizing.table(results),
            costs="\n\n".join(report.trial_table(results, one) for one in ("memory", "sessions")),
        ),
    ]


def write(results: Results) -> None:
    def is_complete(name: str, system: str) -> bool:
        rounds = results.settings["repeats"] if name in WORKLOADS else 1
        attempted = results.rounds(system, name, "repeat")
        return len(attempted) == rounds and not results.rounds(system, name, "error")

    if incomplete := [
        name
        for name in ROWS
        if not is_complete(name, "folkmoot")
        or not (name == "sessions" or is_complete(name, "etcd"))
    ]:
        sys.exit(
            "Not published, because rows failed or are missing. Run `python -m benchmarks "
            f"--systems folkmoot etcd --only {' '.join(incomplete)}`, "
            "then `python -m benchmarks.publish FIRST.json SECOND.json`."
        )
    for path, text in render(results):
        path.write_text(text)
        print(f"wrote {path.relative_to(ROOT)}")
    results.save(PUBLISHED)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.publish", description=__doc__)
    parser.add_argument("files", nargs="*", type=Path, default=[PUBLISHED])
    try:
        results, *later = map(Results.load, parser.parse_args().files)
    except (OSError, TypeError, ValueError) as error:
        parser.error(f"expected files saved by `python -m benchmarks`: {error}")
    for run in later:
        for key in results.settings.keys() - {"date", "busy_percent"}:
            if run.settings[key] != results.settings[key]:
                parser.error(f"the runs differ in {key}; repeat with {results.settings[key]}")
        replaced = {row["workload"] for row in run.rows}
        results.rows = [row for row in results.rows if row["workload"] not in replaced] + run.rows
    write(results)


if __name__ == "__main__":
    main()
