"""The generated columns of tests/search/planted/README.md: a bug's tests, twins and seeds."""

from __future__ import annotations

import re

from tests import ROOT
from tests.search.planted import TWINS, sightings
from tests.search.planted.named_tests import bug_of, files_by_test
from tests.search.planted.sightings import Search

PAGE = ROOT / "tests/search/planted/README.md"
ROW = re.compile(r"^(?P<written>\| (?P<bug>[A-Z]\d+) \|(?:[^|\n]*\|){3}).*$", re.MULTILINE)
"""The id and three more columns are written by hand."""


def rendered() -> str:
    """Return the page with its generated columns up to date."""
    searches = sightings.load()

    def completed(row: re.Match[str]) -> str:
        return f"{row['written']} {_evidence(row['bug'], searches)} |"

    return ROW.sub(completed, PAGE.read_text(encoding="utf-8"))


def _evidence(bug: str, searches: dict[str, Search]) -> str:
    """List the tests that catch a twin, each with its twins; all tests where there is no twin."""
    tests = sorted(test for test in files_by_test() if bug_of(test) == bug)
    lines = []
    for test in tests:
        twins = [name for name, twin in TWINS.items() if twin.test == test]
        if twins:
            caught = ", ".join(f"`{name}` ({_sighting(name, searches)})" for name in twins)
            lines.append(f"{_in_words(test)}: {caught}")
    return "<br>".join(lines or [f"{_in_words(test)}: no injected bug" for test in tests])


def _in_words(test: str) -> str:
    return f"*{' '.join(test.split('_')[3:])}*"


def _sighting(name: str, searches: dict[str, Search]) -> str:
    if name not in searches:
        return str(TWINS[name].hidden)
    return f"seed {searches[name].seed}" if searches[name].is_found else "not found yet"
