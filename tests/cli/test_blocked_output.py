"""Standard error that is written by a thread."""

import sys
import threading
from types import SimpleNamespace

import pytest

from folkmoot.cli import blocked_output
from folkmoot.cli.blocked_output import WAITING_MAX, stderr_aside


def test_what_has_waited_is_written_at_once_and_the_rest_is_counted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A write for each line would fall behind a busy event loop, although somebody reads."""
    writes, is_stuck, may_go_on = list[bytes](), threading.Event(), threading.Event()

    def write(_: int, data: bytes) -> int:
        is_stuck.set()
        may_go_on.wait(30)
        writes.append(data)
        return len(data)

    monkeypatch.setattr(blocked_output, "os", SimpleNamespace(write=write))
    monkeypatch.setattr(blocked_output, "PATIENCE_S", 30)
    with stderr_aside():
        sys.stderr.write("first\n")
        assert is_stuck.wait(30)
        for _ in range(WAITING_MAX + 5):
            sys.stderr.write("more\n")
        may_go_on.set()
    assert writes[1].count(b"more\n") == WAITING_MAX
    assert b"5 messages were dropped" in writes[-1]
