"""The page of known bugs, the tests that are named after them, and their twins agree."""

from __future__ import annotations

import re

from tests import ROOT
from tests.search.planted import TWINS
from tests.search.planted.named_tests import bug_of, files_by_test
from tests.search.planted.page import PAGE, ROW, rendered

LISTED = {row["bug"] for row in ROW.finditer(PAGE.read_text(encoding="utf-8"))}
_REFERENCE = re.compile(r"\b[Bb]ugs?:?(?:(?:\s+|,\s+|\s+and\s+)[A-Z]\d+)+\b")


def test_the_page_lists_exactly_the_bugs_that_tests_are_named_after() -> None:
    assert set(map(bug_of, files_by_test())) - {""} == LISTED


def test_at_least_eighty_bugs_have_a_twin() -> None:
    assert len({bug_of(twin.test) for twin in TWINS.values()} & LISTED) >= 80


def test_every_bug_that_is_referred_to_is_listed() -> None:
    for folder in ("folkmoot", "docs", "tests"):
        for path in [*(ROOT / folder).rglob("*.py"), *(ROOT / folder).rglob("*.md")]:
            references = " ".join(_REFERENCE.findall(path.read_text(encoding="utf-8")))
            missing = set(re.findall(r"[A-Z]\d+", references)) - LISTED
            assert not missing, f"{path} refers to {sorted(missing)}: add a row to {PAGE.name}"


def test_the_generated_columns_are_up_to_date(rewrite: bool) -> None:
    text = rendered()
    if rewrite:
        PAGE.write_text(text, encoding="utf-8")
    assert PAGE.read_text(encoding="utf-8") == text, (
        "run: pytest --rewrite tests/project/docs/test_known_bugs.py"
    )
