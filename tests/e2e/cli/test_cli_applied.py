"""A command that fails after its change does not say that nothing has changed."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import folkmoot.sync
from folkmoot.cli import app
from folkmoot.cli.common.exits import ExitCode
from tests.support.servers import ready_cluster

Outcome = Callable[[str], tuple[int, str]]
CHANGED = (ExitCode.OUTCOME_UNKNOWN, "yes")


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    """With TLS, which tokens and rules need."""
    with ready_cluster(tls=True) as servers:
        yield servers.url


@pytest.fixture
def outcome(
    url: str, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str], tmp_path: Path
) -> Outcome:
    """Run a command whose standard output is full; return its exit code and `applied`."""

    def full(*args: object) -> None:
        raise OSError(28, "No space left on device")

    def outcome(line: str) -> tuple[int, str]:
        code = app.run(["--url", url, "--json", *line.split()])
        error = json.loads(capfd.readouterr().err)["error"]
        assert "No space left" in error["message"], line
        return code, error["applied"]

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("folkmoot.cli.common.output.Output.line", full)
    return outcome


@pytest.mark.parametrize(
    "lines",
    [
        "counter c add; counter c set 2; latch l set 2; latch l down; pub t m",
        "set m k v; del m k; queue put q a; resource delete q",
        "drain 1 --undo; leader transfer",
        "access allow a x read; access deny a y --for-later; access remove a x",
        "access on; access off",
        "access quota a --sessions 5; token issue a --full-access; token revoke a",
        "keyring init keys; keyring rotate keys; certs init; certs issue client a",
        "snapshot save backup; snapshot restore backup --no-successor --embedded --data-dir data",
    ],
)
def test_a_change_is_applied_though_its_output_fails(outcome: Outcome, lines: str) -> None:
    for line in lines.split(";"):
        assert outcome(line) == CHANGED, line


def test_unlock_and_session_end_count_as_changes(outcome: Outcome, url: str) -> None:
    with folkmoot.sync.open(url) as other:
        other.lock("held").acquire()
        holder = other.lock("held").describe().holder
        assert holder is not None
        assert outcome("unlock held") == CHANGED
        assert outcome(f"session end {holder.session}") == CHANGED


@pytest.mark.parametrize("line", ["counter c", "latch l", "ls", "access quota a", "member ls"])
def test_a_read_has_changed_nothing(outcome: Outcome, line: str) -> None:
    assert outcome(line) == (ExitCode.STORAGE, "no")
