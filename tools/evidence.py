"""`python -m tools.evidence [NAME ...]`: run the long checks, and record their results.

The output of each check in `COMMANDS` is in benchmarks/results/checks/NAME.md. That file is
replaced by the tables that the command prints, whether it passes or fails. A passing result omits
the rows that only help to diagnose a failure. The row of docs/internals/evidence.md that is marked
`<!-- NAME -->` is then derived from that file.
"""

from __future__ import annotations

import argparse
import os
import re
import shlex
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from folkmoot import __version__
from tests.support import sampling

ROOT = Path(__file__).parents[1]
SUMMARY = ROOT / "docs" / "internals" / "evidence.md"
OUTPUTS = ROOT / "benchmarks" / "results" / "checks"
COMMANDS = {
    "sim": "-m tests.search.sim --first 64000000 --seeds 1000",
    "disks": "-m tests.search.sim --with small-disks --first 826000 --seeds 15",
    "leases": "-m tests.search.sim --with leases --first 704000 --seeds 40",
    "one-host": "-m tests.search.sim --with one-host --first 9614000 --seeds 100",
    "model": "-m tests.search.model",
    "programs": "-m tests.search.programs --first 952700 --seeds 100",
    "blocking": "-m tests.search.programs --blocking --first 953900 --seeds 100",
    "contract": "-m tools.thorough tests/contracts/grants/test_contract.py -n 3 --timeout 120",
    "outcomes": "-m tools.thorough tests/contracts/outcomes --timeout 3600",
    "misbehaviour": "-m tools.thorough tests/contracts/misbehaviour -n 3 --timeout 120",
    "machines": "-m tools.thorough tests/e2e/cluster/test_machine_mistakes.py -n 3 --timeout 300",
    "applications": "-m tests.testbeds.applications --first 240 --seeds 3",
    "web": "-m tools.thorough tests/e2e/frameworks/web --timeout 300",
    "faults": "-m tests.testbeds.cells --fault each --rounds 1 --seed 88",
    "shared": "-m benchmarks.one_host.shared_faults --seed 7 --seconds 180",
    "procedures": "-m tests.search.procedures --first 140 --seeds 4",
    "namespaces": (
        "-m benchmarks.network --check --systems folkmoot --faults outage-2 forgotten "
        "silent-proxies power-off new-address"
    ),
    "balancer": "-m tests.support.network.processes",
    "load": "-m benchmarks.cluster.load --scale 0.5",
    "soak": "-m benchmarks.cluster.soak --minutes 120 --rate 0.2",
    "bugs": "-m tests.search.planted --seconds 10",
    "inputs": "-m tests.search.inputs --seconds 420",
    "protocol": "-m tests.search.fuzz --first 120000 --seconds 90",
    "rules": "-m tests.search.fuzz --with rules --first 120000 --seconds 60",
    "mutants": "-m tests.search.mutants --one-in 10 --seconds 3000",
    "thorough": (
        "-m tools.thorough --deselect=tests/search --deselect=tests/contracts "
        '--deselect=tests/testbeds -k "not test_machine_mistakes.py" --timeout 1800'
    ),
    "branches": "-m tools.branches",
    "recording": "-m benchmarks.features.recording",
    "deploy": "-m tests.testbeds.deploy",
    "dist": "-m tools.dist",
    "upgrade": "-m tools.thorough tests/releases -n 3 --timeout 600",
}
"""For each check: the arguments for Python in its next run. Advance `--first` to try new seeds."""
TABLE = re.compile(r"(?:^\|.*\n)+", re.M)
HEADING = re.compile(r"version (?P<version>\S+), commit .*\*\*(?P<verdict>passed|FAILED)\*\*")
SUMMARY_ROW = re.compile(r"^(?P<method>\|.*<!-- (?P<name>[\w-]+) --> \|).*$", re.M)
DIAGNOSTICS = (
    # Simulations and random programs
    "seeds a second",
    "for each CPU second",
    # Load
    r"(clients|servers): [^|]+",
    # Soak test: the final value of its counter, and the calls of its minor workloads
    "counter",
    r"(count|record|replay|visit|watch|work)( failed)?",
)
"""Patterns for the labels of rows that only help to diagnose a failure."""


def without_diagnostics(tables: str) -> str:
    return re.sub(rf"(?m)^[| ]+({'|'.join(DIAGNOSTICS)}) \|.*\n", "", tables)


class Table:
    """The first table of a result. A missing row or column raises `LookupError`."""

    def __init__(self, result: str) -> None:
        lines = TABLE.findall(result)[0].splitlines()
        header, _, *self.rows = ([cell.strip() for cell in one.split("|")[1:-1]] for one in lines)
        self._columns = {title: number for number, title in enumerate(header)}

    def __getitem__(self, label: str) -> str:
        """Return the value in the row with this label, up to any remark after a comma."""
        return {row[0]: row[1] for row in self.rows}[label].split(", ")[0]

    def column(self, title: str) -> list[str]:
        return [row[self._columns[title]] for row in self.rows]

    def total(self, title: str) -> str:
        return f"{sum(int(cell.replace(',', '')) for cell in self.column(title)):,}"


def _simulated(table: Table) -> str:
    return f"{table['seeds']} seeds, {table['crashes']} crashes, {table['partitions']} partitions"


def _programs(table: Table) -> str:
    return f"{table['seeds']} programs, {table['faults']} faults"


def _conversations(table: Table) -> str:
    return f"{table['conversations']} conversations, {table['frames']} frames"


def _tests(table: Table) -> str:
    return f"{table['tests']} tests, {table['skipped']} skipped"


AMOUNTS: dict[str, Callable[[Table], str]] = {
    "sim": _simulated,
    "disks": _simulated,
    "leases": _simulated,
    "one-host": lambda table: f"{table['seeds']} seeds, {table['crashes']} crashes",
    "model": lambda table: f"{len(table.rows)} scopes, {table.total('states')} states",
    "programs": _programs,
    "blocking": _programs,
    "applications": lambda table: f"{table['seeds']} runs, {table['faults']} faults",
    "faults": lambda table: f"{table.total('faults')} faults, {table.total('calls checked')} calls",
    "load": lambda table: f"{sum(map(bool, table.column('trial')))} scenarios",
    "bugs": lambda table: (
        f"{table['injected bugs in total']} bugs; random runs found "
        f"{table['others found by a random run (goal 80%)']} of those that they can reach"
    ),
    "inputs": lambda table: f"{table.column('inputs')[-1]} inputs, {len(table.rows) - 1} targets",
    "mutants": lambda table: (
        f"{table.total('mutants')} mutants: {table.total('killed')} killed, "
        f"{table.total('explained')} explained"
    ),
    "thorough": _tests,
    "contract": _tests,
    "outcomes": _tests,
    "misbehaviour": _tests,
    "machines": _tests,
    "web": _tests,
    "upgrade": _tests,
    "protocol": _conversations,
    "rules": _conversations,
    "shared": lambda table: (
        f"{table['faults']} faults, {table['acknowledged increments']} increments"
    ),
    "procedures": lambda table: f"{table['sequences passed']} sequences",
    "namespaces": lambda table: f"{len(table.rows)} faults",
    "balancer": lambda table: f"{len(table.rows)} scenarios, {table.total('locks')} locks",
    "soak": lambda table: (
        f"{table['minutes']} minutes, {table['faults']} faults, {table['write']} writes"
    ),
    "branches": lambda table: f"{table.rows[-1][3]} of {table.rows[-1][1]} branches",
    "recording": lambda table: f"{table.rows[-1][0].split()[3]} writes",
    "deploy": lambda table: f"{len(table.rows)} tests, {table.total('steps')} steps",
    "dist": lambda table: (
        f"{len(set(table.column('package')))} packages on Python "
        + ", ".join(dict.fromkeys(table.column("Python")))
    ),
}
"""For each check: how much it covered, from its table."""
CAVEATS = {"namespaces": "one fault can cost locks on a slow host"}
"""For a check that passes only sometimes: what the summary adds to its latest result."""


def renew(path: Path, args: str, commit: str) -> bool:
    """Run one check and save its result in `path`. Return whether it has passed."""
    began = time.monotonic()
    command = [sys.executable, *shlex.split(args)]
    environment = os.environ | {sampling.VARIABLE: "1"}
    done = subprocess.run(command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, text=True)
    print(done.stdout, flush=True)
    heading = (
        f"{time.strftime('%Y-%m-%d')}, version {__version__}, commit {commit}, "
        f"`python {args}`, {time.monotonic() - began:,.0f} s on {os.cpu_count()} cores: "
        f"**{'FAILED' if done.returncode else 'passed'}**.\n"
    )
    output = done.stdout if done.returncode else without_diagnostics(done.stdout)
    path.write_text("\n".join([heading, *TABLE.findall(output)]), encoding="utf-8")
    return not done.returncode


def summarize(summary: str, outputs: Path) -> str:
    """Return the summary with each marked row derived from its file in the folder `outputs`."""

    def row(match: re.Match[str]) -> str:
        path = outputs / f"{match['name']}.md"
        result = path.read_text(encoding="utf-8") if path.exists() else ""
        heading = HEADING.search(result)
        if heading is None:
            return f"{match['method']} | No result yet | |"
        has_passed = heading["verdict"] == "passed"
        try:
            amount = AMOUNTS[match["name"]](Table(result))
        except (LookupError, ValueError):
            if has_passed:
                raise
            amount = "Incomplete"
        verdict = "Passed" if has_passed else "**FAILED**"
        verdict = f"[{verdict}](../../{OUTPUTS.relative_to(ROOT).as_posix()}/{path.name})"
        if caveat := CAVEATS.get(match["name"]):
            verdict += f"; {caveat}"
        return f"{match['method']} {amount} | {verdict} | {heading['version']} |"

    return SUMMARY_ROW.sub(row, summary)


def main() -> int:
    known = ", ".join(COMMANDS)
    parser = argparse.ArgumentParser(prog="python -m tools.evidence", description=__doc__)
    parser.add_argument("names", nargs="*", default=[*COMMANDS], help=f"of {known}")
    names = parser.parse_args().names
    if unknown := set(names) - set(COMMANDS):
        parser.error(f"there is no check {min(unknown)!r}: take one of {known}")
    commit = subprocess.check_output(["git", "rev-parse", "--short", "HEAD"], cwd=ROOT, text=True)
    failed = [
        one for one in names if not renew(OUTPUTS / f"{one}.md", COMMANDS[one], commit.strip())
    ]
    SUMMARY.write_text(summarize(SUMMARY.read_text(encoding="utf-8"), OUTPUTS), encoding="utf-8")
    print(f"{SUMMARY.relative_to(ROOT)} is written. Failed: {', '.join(failed) or 'none'}.")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
