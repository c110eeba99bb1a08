"""Every file that the docs and the docstrings name is there."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

from tests import ROOT

NAMED = re.compile(r"(?<![\w./<*-])((?:[a-z_][\w]*/)*[a-z_]\w*\.py)\b")
OF_USERS = {"first.py", "manage.py", "totals.py"}
"""Names that a user's own files have in examples."""


def texts() -> Iterator[tuple[Path, str]]:
    pages = [*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md"), *ROOT.glob("t*/README.md")]
    for path in [*pages, *(ROOT / "folkmoot").rglob("*.py")]:
        if path.name != "CHANGELOG.md":
            yield path, path.read_text(encoding="utf-8")


def test_every_file_that_is_named_exists() -> None:
    folders = ("folkmoot", "tests", "tools", "benchmarks", "examples", "website", ".ci")
    there = {path.as_posix() for one in folders for path in (ROOT / one).rglob("*.py")}
    known = {"/".join(path.split("/")[-length:]) for path in there for length in range(1, 7)}
    missing = [
        f"{path.relative_to(ROOT)}: {name}"
        for path, text in texts()
        for name in NAMED.findall(text)
        if name not in known | OF_USERS and "NAME" not in name
    ]
    assert missing == []
