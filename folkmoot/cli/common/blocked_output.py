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
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout, suppress
from typing import Any, TextIO, TypeGuard

from folkmoot.system import interrupts

WAITING_BYTES_MAX = 1 << 20
"""So much waits for each stream. More texts are dropped, and their number is told."""
TEXT_BYTES = 48
"""What a waiting text takes beside its own bytes."""
STDOUT, STDERR = 1, 2
STREAMS = {STDOUT: "stdout", STDERR: "stderr"}
PATIENCE_S = 1.0
"""So long a program that is ending waits for its output to be taken."""


class OutputThread(io.RawIOBase):
    """Standard output or error, written by a thread: `write` neither waits nor fails."""

    def __init__(self, descriptor: int) -> None:
        self.name, self._descriptor = f"<{STREAMS[descriptor]}>", descriptor
        self._replaced: list[object] = []
        """Streams that are no longer used, and would close the descriptor if they were freed."""
        self._waiting = queue.SimpleQueue[bytes | None]()
        self._put_bytes = self._taken_bytes = self._dropped = 0
        self._thread = threading.Thread(target=self._pass_on, daemon=True)
        self._thread.start()

    @property
    def raw(self) -> OutputThread:
        """Itself, for who asks for `sys.stdout.buffer.raw`."""
        return self

    def writable(self) -> bool:
        """Return True."""
        return True

    def close(self) -> None:
        """Stay open: several text streams share this one, and each closes it when it is freed."""

    def fileno(self) -> int:
        """Return the descriptor."""
        return self._descriptor

    def isatty(self) -> bool:
        """Whether it goes to a terminal."""
        return os.isatty(self._descriptor)

    def write(self, buffer: Any) -> int:
        """Leave it to the thread, or drop it if too much waits."""
        data, waiting_bytes = bytes(buffer), self._put_bytes - self._taken_bytes
        if not self._thread.is_alive():  # a logging handler has kept the stream, or this is a fork
            _write_all(self._descriptor, data)
        elif waiting_bytes < WAITING_BYTES_MAX:
            self._tell_dropped()
            self._put(data)
        else:
            self._dropped += 1
        return len(data)

    def text_stream(self) -> TextIO:
        """Return a new stream of text that writes here."""
        return io.TextIOWrapper(self, "utf-8", "backslashreplace", write_through=True)

    def replace_bypasses(self) -> None:
        """Replace the streams of `sys` and of log handlers that write past this thread."""
        loggers = (logging.root, *logging.root.manager.loggerDict.values())
        places = [(one, "stream") for logger in loggers for one in getattr(logger, "handlers", ())]
        for owner, name in [*((sys, name) for name in STREAMS.values()), *places]:
            stream = getattr(owner, name, None)
            with suppress(OSError, ValueError, AttributeError):  # closed, or cannot be replaced
                # A handler keeps its file: it may rotate it, and catches the errors of a full disk.
                if self._is_bypass(stream) and (owner is sys or not stream.seekable()):
                    self._replaced.append(stream)
                    setattr(owner, name, self.text_stream())
                    stream.flush()

    def _is_bypass(self, stream: object) -> TypeGuard[TextIO]:
        return (
            isinstance(stream, io.TextIOWrapper)
            and not isinstance(stream.buffer, OutputThread)
            and os.path.sameopenfile(stream.fileno(), self._descriptor)
        )

    def finish(self) -> None:
        """Write the rest, but wait no longer than PATIENCE_S."""
        self._tell_dropped()
        self._waiting.put(None)
        self._thread.join(PATIENCE_S)

    def _put(self, data: bytes) -> None:
        # First: at a call within `+=`, another thread may come in between.
        size_bytes = len(data) + TEXT_BYTES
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
            self._taken_bytes += len(data) + TEXT_BYTES * len(texts)
            _write_all(self._descriptor, data)


def _write_all(descriptor: int, data: bytes) -> None:
    # Not through sys.stderr: Python needs the lock of its buffer to exit.
    with suppress(OSError):
        while data:
            try:
                data = data[os.write(descriptor, data) :]
            except BlockingIOError:  # whoever made the pipe has made it so
                select.select([], [descriptor], [])


@contextmanager
def written_by_thread(descriptor: int) -> Iterator[OutputThread]:
    """Let nothing that is written to `sys.stdout` or `sys.stderr` in the block wait or fail."""
    try:
        os.fstat(descriptor)
    except OSError:  # it is closed: the next file to be opened would get our output
        _discard(descriptor)
    output = OutputThread(descriptor)
    redirect = redirect_stdout if descriptor == STDOUT else redirect_stderr
    try:
        with redirect(output.text_stream()):
            yield output
    finally:
        output.finish()


def flush_log_handlers() -> None:
    """Flush and close them, but wait no longer than PATIENCE_S for one that hangs."""
    thread = threading.Thread(target=logging.shutdown, daemon=True)
    thread.start()
    thread.join(PATIENCE_S)


def give_up_soon() -> None:
    """From now on, drop output that is not taken. For signal handlers, which run during a write."""
    interrupts.set_alarm(_give_up, PATIENCE_S, PATIENCE_S)


def stop_giving_up() -> None:
    """Undo `give_up_soon`, if it was called: its timer would kill a Python that is exiting."""
    interrupts.cancel_alarm(_give_up)


def _give_up(*signalled: object) -> None:
    """Python repeats the write that the signal has interrupted, and then it goes nowhere."""
    for descriptor in STREAMS:
        if not select.select([], [descriptor], [], 0)[1]:
            _discard(descriptor)


def _discard(descriptor: int) -> None:
    nowhere = os.open(os.devnull, os.O_WRONLY)
    if nowhere != descriptor:
        os.dup2(nowhere, descriptor)
        os.close(nowhere)
    os.set_inheritable(descriptor, True)
