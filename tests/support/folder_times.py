"""A pytest plugin that prints how long the tests of each folder took, summed over all workers."""

from collections import Counter
from itertools import chain

import pytest

from tests.support.selection import folder_of


def pytest_terminal_summary(terminalreporter) -> None:
    seconds, cases = Counter(), Counter()
    for report in chain.from_iterable(terminalreporter.stats.values()):
        if isinstance(report, pytest.TestReport):
            seconds[folder_of(report.nodeid)] += report.duration
            cases[folder_of(report.nodeid)] += report.when == "setup"
    for folder, total in seconds.most_common():
        terminalreporter.line(f"tests/{folder:<10} {cases[folder]:>6} cases {total:>7.1f} s")
