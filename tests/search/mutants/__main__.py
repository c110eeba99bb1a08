"""Make one small change to the code at a time, and check that a test fails."""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
from collections import Counter
from contextlib import redirect_stdout

import hypothesis
import pytest

from tests import ROOT
from tests.search.mutants.groups import GROUPS, Group
from tests.search.mutants.mutations import digest
from tests.search.mutants.runner import Runner

COLUMNS = ("killed", "explained", "unexplained", "not run")


class Plugin:
    """Takes over from pytest once the tests are collected."""

    def __init__(self, groups: list[Group], seconds: float, budget_s: float, one_in: int) -> None:
        self.counts: dict[str, Counter[str]] = {}
        self._groups = groups
        self._ends_at = time.monotonic() + seconds
        self._budget_s = budget_s
        self._one_in = one_in

    def pytest_sessionstart(self) -> None:
        """Have Hypothesis try the same few examples each time, and not shrink a failure."""
        phases = hypothesis.Phase.explicit, hypothesis.Phase.generate
        hypothesis.settings.register_profile(
            "mutants",
            deadline=None,
            derandomize=True,
            max_examples=25,
            phases=phases,
            suppress_health_check=list(hypothesis.HealthCheck),
        )
        hypothesis.settings.load_profile("mutants")

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        for group in self._groups:
            items = [item for item in session.items if item.path in group.tests]
            self.counts[group.name] = self._run(group, items)
        return True

    def _run(self, group: Group, items: list[pytest.Item]) -> Counter[str]:
        runner = Runner(items, group.sources, ROOT / "build" / "mutants" / group.name)
        # In an order that is as good as random, a run that is cut short is a fair sample.
        mutants = sorted(group.mutants(), key=lambda mutant: digest(mutant.name))[:: self._one_in]
        explained, counts = group.explanations(), Counter[str]()
        print(f"{group.name}: {len(mutants)} mutants, {len(items)} tests", flush=True)
        for mutant in mutants if runner.measure(self._ends_at) else ():
            is_killed = runner.is_killed(mutant, self._budget_s, self._ends_at)
            if is_killed is None:
                break
            if is_killed:
                counts["killed"] += 1
            elif mutant.name in explained:
                counts["explained"] += 1
            else:
                counts["unexplained"] += 1
                print(f"survived, line {mutant.original.lineno}: {mutant.name}", flush=True)
        counts["not run"] = len(mutants) - counts.total()
        return counts


def main() -> int:
    """Return 1 unless each mutant has been killed or explained."""
    parser = argparse.ArgumentParser(prog="python -m tests.search.mutants", description=__doc__)
    parser.add_argument("--seconds", type=float, default=1800, help="in all (default: 1800)")
    parser.add_argument("--budget", type=float, default=2, help="CPU seconds of tests per mutant")
    parser.add_argument("--one-in", type=int, default=1, metavar="N", help="try every Nth mutant")
    parser.add_argument("names", nargs="*", metavar="GROUP", help=", ".join(GROUPS))
    arguments = parser.parse_args()
    if unknown := set(arguments.names) - set(GROUPS):
        parser.error(f"there is no group {min(unknown)}: choose from {', '.join(GROUPS)}")
    if arguments.one_in < 1:
        parser.error(f"--one-in is {arguments.one_in}, but must be at least 1")
    groups = [GROUPS[name] for name in arguments.names or GROUPS]
    plugin = Plugin(groups, arguments.seconds, arguments.budget, arguments.one_in)
    tests = [str(path) for group in groups for path in group.tests]
    with redirect_stdout(sys.stderr), tempfile.TemporaryDirectory() as scratch:
        options = ["-qq", "-s", "--assert=plain", "-m", "not anyio", f"--basetemp={scratch}/tests"]
        if pytest.main([*options, *tests], [plugin]):
            return 1
    print(f"| group | mutants | {' | '.join(COLUMNS)} | killed of those run |")
    print("|---|--:|--:|--:|--:|--:|--:|")
    for name, counts in plugin.counts.items():
        tried = counts.total() - counts["not run"]
        score = f"{counts['killed'] / tried:.1%}" if tried else "-"
        cells = name, counts.total(), *(counts[column] for column in COLUMNS), score
        print(f"| {' | '.join(map(str, cells))} |")
    return int(any(one["unexplained"] or one["not run"] for one in plugin.counts.values()))


if __name__ == "__main__":
    sys.exit(main())
