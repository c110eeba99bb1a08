"""Output that nobody takes: the pipe is full, Ctrl-S was typed, or the reader has gone.

A write that waits stops the event loop. That must not stop a server, keep a command running whose
grant is lost, or keep us from ending when we are told to.
"""

from __future__ import annotations

import io
import os
import queue
import select
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, redirect_stderr, suppress

WAITING_MAX = 1000
"""So many texts wait for standard error. More are dropped, and their number is told."""
PATIENCE_S = 1.0
"""So long a program that is ending waits for its output to be taken."""


class _Aside(io.TextIOBase):
    """Standard error, written by a thread: `write` neither waits nor fails."""

    def __init__(self) -> None:
        self._waiting = queue.SimpleQueue[str | None]()
        self._dropped = 0
        self._thread = threading.Thread(target=self._pass_on, daemon=True)
        self._thread.start()

    def write(self, text: str) -> int:
        if self._waiting.qsize() < WAITING_MAX:
            self._tell_dropped()
            self._waiting.put(text)
        else:
            self._dropped += 1
        return len(text)

    def finish(self) -> None:
        self._tell_dropped()
        self._waiting.put(None)
        self._thread.join(PATIENCE_S)

    def _tell_dropped(self) -> None:
        if self._dropped:
            self._waiting.put(f"folkmoot: {self._dropped} messages were dropped: nobody read\n")
            self._dropped = 0

    def _pass_on(self) -> None:
        # Not through sys.stderr: Python needs the lock of its buffer to exit.
        texts: list[str | None] = []
        while None not in texts:
            # All at once: beside a busy event loop, this thread has few turns.
            texts = [self._waiting.get() for _ in range(max(1, self._waiting.qsize()))]
            data = "".join(filter(None, texts)).encode(errors="backslashreplace")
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
    try:
        with redirect_stderr(aside):
            yield aside.finish
    finally:
        aside.finish()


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
