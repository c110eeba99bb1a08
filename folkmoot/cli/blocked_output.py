"""Output that nobody takes: the pipe is full, Ctrl-S was typed, or the reader has gone.

A write that waits stops the event loop. That must not stop a server, keep a command running whose
grant is lost, or keep us from ending when we are told to.
"""

from __future__ import annotations

import io
import logging
import os
import queue
import select
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, redirect_stderr, suppress
from typing import Any

WAITING_MAX, WAITING_BYTES_MAX = 1000, 1 << 20
"""So many texts, or bytes, wait for standard error. More are dropped, and their number is told."""
PATIENCE_S = 1.0
"""So long a program that is ending waits for its output to be taken."""


class _Aside(io.RawIOBase):
    """Standard error, written by a thread: `write` neither waits nor fails."""

    name = "<stderr>"

    def __init__(self) -> None:
        self._waiting = queue.SimpleQueue[bytes | None]()
        self._put_bytes = self._taken_bytes = self._dropped = 0
        self._thread = threading.Thread(target=self._pass_on, daemon=True)
        self._thread.start()

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return 2

    def isatty(self) -> bool:
        return os.isatty(2)

    def write(self, buffer: Any) -> int:
        data, waiting_bytes = bytes(buffer), self._put_bytes - self._taken_bytes
        if not self._thread.is_alive():  # a logging handler has kept the stream, or this is a fork
            _write_all(data)
        elif self._waiting.qsize() < WAITING_MAX and waiting_bytes < WAITING_BYTES_MAX:
            self._tell_dropped()
            self._put(data)
        else:
            self._dropped += 1
        return len(data)

    def finish(self) -> None:
        self._tell_dropped()
        self._waiting.put(None)
        self._thread.join(PATIENCE_S)

    def _put(self, data: bytes) -> None:
        size_bytes = len(data)  # first: at a call within `+=`, another thread may come in between
        self._put_bytes += size_bytes
        self._waiting.put(data)

    def _tell_dropped(self) -> None:
        if self._dropped:
            self._put(b"folkmoot: %d messages were dropped: nobody read\n" % self._dropped)
            self._dropped = 0

    def _pass_on(self) -> None:
        texts: list[bytes | None] = []
        while None not in texts:
            # All at once: beside a busy event loop, this thread has few turns.
            texts = [self._waiting.get() for _ in range(max(1, self._waiting.qsize()))]
            data = b"".join(filter(None, texts))
            self._taken_bytes += len(data)
            _write_all(data)


def _write_all(data: bytes) -> None:
    # Not through sys.stderr: Python needs the lock of its buffer to exit.
    with suppress(OSError):
        while data:
            try:
                data = data[os.write(2, data) :]
            except BlockingIOError:  # whoever made the pipe has made it so
                select.select([], [2], [])


@contextmanager
def stderr_aside() -> Iterator[Callable[[], None]]:
    """Let nothing that is written to `sys.stderr` in the block wait or fail.

    Yields what writes the rest, for who exits without leaving the block.
    """
    aside = _Aside()
    stream = io.TextIOWrapper(aside, "utf-8", "backslashreplace", write_through=True)
    try:
        with redirect_stderr(stream):
            yield aside.finish
    finally:
        aside.finish()


def flush_log_handlers() -> None:
    """Flush and close them, but wait no longer than PATIENCE_S for one that hangs."""
    thread = threading.Thread(target=logging.shutdown, daemon=True)
    thread.start()
    thread.join(PATIENCE_S)


def give_up_soon() -> None:
    """From now on, drop output that is not taken. For signal handlers, which run during a write."""
    signal.signal(signal.SIGALRM, _give_up)
    signal.setitimer(signal.ITIMER_REAL, PATIENCE_S, PATIENCE_S)


def stop_giving_up() -> None:
    """Undo `give_up_soon`, if it was called: its timer would kill a Python that is exiting."""
    if signal.getsignal(signal.SIGALRM) is _give_up:
        signal.setitimer(signal.ITIMER_REAL, 0)


def _give_up(*signalled: object) -> None:
    """Python repeats the write that the signal has interrupted, and then it goes nowhere."""
    for descriptor in (1, 2):
        if not select.select([], [descriptor], [], 0)[1]:
            with open(os.devnull, "wb") as nowhere:
                os.dup2(nowhere.fileno(), descriptor)
