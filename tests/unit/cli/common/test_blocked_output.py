"""Standard error that is written by a thread."""

import logging
import os
import sys
import threading
from types import SimpleNamespace
from unittest import mock

import click
import pytest

from folkmoot.cli.common import blocked_output
from folkmoot.cli.common.blocked_output import STDERR, STDOUT, written_by_thread


@pytest.mark.parametrize(("padding", "kept"), [(11, 1 << 14), (1 << 18, 4)])
def test_blocked_output_is_written_in_one_call_and_dropped_lines_are_counted(
    monkeypatch: pytest.MonkeyPatch, padding: int, kept: int
) -> None:
    """A write for each line would fall behind a busy event loop, although somebody reads."""
    writes, is_stuck, may_go_on = list[bytes](), threading.Event(), threading.Event()

    def write(_: int, data: bytes) -> int:
        is_stuck.set()
        may_go_on.wait(30)
        writes.append(data)
        return len(data)

    monkeypatch.setattr(blocked_output, "os", SimpleNamespace(write=write, fstat=os.fstat))
    monkeypatch.setattr(blocked_output, "PATIENCE_S", 30)
    with written_by_thread(STDERR):
        sys.stderr.write("first\n")
        assert is_stuck.wait(30)
        for _ in range(kept + 5):
            sys.stderr.write(" " * padding + "more\n")
        may_go_on.set()
    assert writes[1].count(b"more\n") == kept
    assert b"5 messages were dropped" in writes[-1]


def test_the_stream_accepts_text_and_bytes_and_outlives_its_block(
    capfd: pytest.CaptureFixture[str],
) -> None:
    """Reproduces a log that one `click.echo` ended for good."""
    with written_by_thread(STDERR):
        kept = sys.stderr
        click.echo("one", err=True)
        kept.buffer.write(b"two\n")
        kept.write("\ud800\n")
    kept.write("at exit\n")
    assert capfd.readouterr().err == "one\ntwo\n\\ud800\nat exit\n"


def test_written_output_no_longer_counts_towards_the_buffer_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    written = threading.Semaphore(0)
    monkeypatch.setattr(blocked_output, "_write_all", lambda *_: written.release())
    with written_by_thread(STDERR):
        monkeypatch.setattr(blocked_output, "WAITING_BYTES_MAX", 10)
        for _ in range(3):
            sys.stderr.write("x" * 10)
            assert written.acquire(timeout=10)


def test_log_files_and_other_pipes_are_left_alone(capfd: pytest.CaptureFixture[str]) -> None:
    near, far = os.pipe()
    with (
        open(near),
        open(far, "w") as pipe,
        open(STDOUT, "w", closefd=False) as file,
        written_by_thread(STDOUT) as output,
    ):
        sys.stdout.write("printed")
        sys.stdout, handler = pipe, logging.StreamHandler(file)
        with mock.patch.object(logging.root, "handlers", [handler]):
            output.replace_bypasses()
        assert (sys.stdout, handler.stream) == (pipe, file)
    assert capfd.readouterr().out == "printed"
