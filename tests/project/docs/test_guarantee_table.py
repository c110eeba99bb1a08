"""The table that leads from each guarantee to its code and tests names only things that exist."""

import re
from typing import NamedTuple

from tests import ROOT
from tests.search.planted import TWINS
from tests.search.planted.named_tests import files_by_test

PAGE = ROOT / "docs/internals/guarantee-tests.md"
LINK = re.compile(r"\[([^]]+)\]\(\.\./\.\./([^)]+)\)")


class Row(NamedTuple):
    guarantee: str
    code: str
    test: str
    bug: str


_LINES = [line for line in PAGE.read_text("utf-8").splitlines() if line.startswith("| ")]
_ROWS = [Row(*map(str.strip, line.split("|")[1:-1])) for line in _LINES[1:]]
HEADINGS = [row.guarantee for row in _ROWS if row.guarantee.startswith("**")]
ROWS = [row for row in _ROWS if row.guarantee not in HEADINGS]


def named_test(row):
    """Return the name and file of a row's test. The page has spaces instead of underscores."""
    link = LINK.fullmatch(row.test)
    assert link, f"{row} links to no test"
    return f"test_{link[1].replace(' ', '_')}", link[2]


def test_every_named_test_exists_in_its_linked_file():
    defined = {(name, one.as_posix()) for name, paths in files_by_test().items() for one in paths}
    assert ROWS
    assert set(map(named_test, ROWS)) - defined == set(), f"update {PAGE.name}"


def test_every_guarantee_links_to_existing_code():
    for row in ROWS:
        paths = [ROOT / path for _, path in LINK.findall(row.code)]
        assert bool(paths) == bool(row.guarantee), row
        assert [path for path in paths if not path.is_file()] == []


def test_a_named_planted_bug_is_run_against_the_test_in_its_row():
    planted = [row for row in ROWS if re.fullmatch(r"`\w+`", row.bug)]
    assert planted
    for row in planted:
        assert TWINS[row.bug.strip("`")].test == named_test(row)[0]


def test_the_table_covers_every_section_of_the_guarantees():
    sections = re.findall(r"(?m)^## (.+)", (ROOT / "docs/guarantees.md").read_text("utf-8"))
    assert [re.search(r"\[(.+)\]", heading)[1] for heading in HEADINGS] == sections
