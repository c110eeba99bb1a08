"""Random logs of each release since 0.2.0 lead to the very states that they led to then."""

from __future__ import annotations

from pathlib import Path

import pytest

import folkmoot
from folkmoot.core.protocol.batch import Kind
from folkmoot.core.state.multiplexer import Multiplexer
from tests.releases import old_logs
from tests.releases.archives import RECENT_FIXTURES, RECORDED

LOGS = [
    pytest.param(path, marks=() if path.name.startswith(RECENT_FIXTURES) else pytest.mark.rotating)
    for path in sorted(RECORDED.glob("*.logs.xz"))
]


@pytest.mark.parametrize("path", LOGS, ids=lambda path: path.name)
def test_old_logs_do_what_they_did(path: Path) -> None:
    for number, log in enumerate(old_logs.load(path)):
        batch = log.first_difference()
        assert batch is None, (
            f"{path.name}, log {number}: the entries {batch.first_index} to {batch.last_index} "
            "do something else than in that release, so members would differ in an upgrade. "
            'See "Changing replicated behaviour" in docs/internals/adding.md.\n'
            f"{[(Kind(one.kind).name, one.payload) for one in batch.groups]}"
        )


@pytest.mark.parametrize("ending", ["logs.xz", "tar.xz"])
def test_a_release_has_left_its_files(ending: str) -> None:
    version = folkmoot.__version__
    assert "dev" in version or (RECORDED / f"{version}.{ending}").exists(), "see CONTRIBUTING.md"


def test_a_change_of_sessions_is_noticed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Servers do not compare their sessions, so nothing else would notice."""
    old_logs.save(tmp_path / "logs", [old_logs.record(0)])
    (log,) = old_logs.load(tmp_path / "logs")
    assert log.first_difference() is None
    monkeypatch.setattr(Multiplexer, "_keep_alive", lambda *_: None)
    batch = log.first_difference()
    assert batch is not None
    assert Kind.KEEP_ALIVE in {one.kind for one in batch.groups}
