"""Record a history in a file, and check it."""

from __future__ import annotations

from pathlib import Path

import pytest

from folkmoot.history.checking import Report, check
from folkmoot.history.reading import read
from folkmoot.history.search import Verdict


@pytest.fixture
def path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("FOLKMOOT_HISTORY", str(tmp_path / "history"))
    return tmp_path / "history"


def passed(path: Path) -> Report:
    report = check(read([path]))
    assert [[one.title, *one.sentences()] for one in report.findings] == []
    assert report.verdict is Verdict.LINEARIZABLE
    return report
