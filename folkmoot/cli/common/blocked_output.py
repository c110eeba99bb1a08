"""Handles blocked standard streams: a full pipe, a terminal paused by Ctrl-S, or a lost reader.

A blocking write stalls the event loop. It must not stall a server, keep a child process running
after its grant is lost, or prevent this process from exiting on a signal.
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

from folkmoot.runtime.system import interrupts

WAITING_BYTES_MAX = 1 << 20
"""The limit on queued output for each stream. Further writes are dropped, and a later message
reports how many.
"""
TEXT_BYTES = 48
"""The memory overhead of one queued write, in addition to its data."""
STDOUT, STDERR = 1, 2
STREAMS = {STDOUT: "stdout", STDERR: "stderr"}
PATIENCE_S = 1.0
"""How long an exiting program waits for blocked output to be written."""


class OutputThread(io.RawIOBase):
    """Standard output or error, written by a thread: `write` neither waits nor fails."""

    def __init__(self, descriptor: int) -> None:
        self.name, self._descriptor = f"<{STREAMS[descriptor]}>", descriptor
        self._replaced: list[object] = []
        """Streams that are no longer used, and would close the descriptor if they were freed."""
        self._waiting = queue.SimpleQueue[bytes | None]()
        self._put_bytes = self._taken_bytes = self._dropped = 0
        self._thread = threading.Thread(target=self._write_queued, daemon=True)
        self._thread.start()

    @property
    def raw(self) -> OutputThread:
        """This stream itself, for code that uses `sys.stdout.buffer.raw`."""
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
        """Return whether the descriptor is a terminal."""
        return os.isatty(self._descriptor)

    def write(self, buffer: Any) -> int:
        """Queue the data for the thread, or drop it if the queue is full.

        If the thread is not running, the data is written directly, which can block.
        """
        data, waiting_bytes = bytes(buffer), self._put_bytes - self._taken_bytes
        # The thread is gone after a fork, or if a log handler uses the stream after `finish`.
        if not self._thread.is_alive():
            _write_all(self._descriptor, data)
        elif waiting_bytes < WAITING_BYTES_MAX:
            self._report_dropped()
            self._put(data)
        else:
            self._dropped += 1
        return len(data)

    def text_stream(self) -> TextIO:
        """Return a new stream of text that writes here."""
        return io.TextIOWrapper(self, "utf-8", "backslashreplace", write_through=True)

    def replace_bypasses(self) -> None:
        """Redirect to this thread the `sys` and log streams that write directly to its file."""
        loggers = (logging.root, *logging.root.manager.loggerDict.values())
        places = [(one, "stream") for logger in loggers for one in getattr(logger, "handlers", ())]
        for owner, name in [*((sys, name) for name in STREAMS.values()), *places]:
            stream = getattr(owner, name, None)
            with suppress(OSError, ValueError, AttributeError):  # closed, or cannot be replaced
                # A log handler keeps a seekable file, because the handler may rotate that file, and
                # already catches the errors of a full disk.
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
        """Stop the thread, waiting up to `PATIENCE_S` for it to write the queued output."""
        self._report_dropped()
        self._waiting.put(None)
        self._thread.join(PATIENCE_S)

    def _put(self, data: bytes) -> None:
        # Compute the size separately. A function call inside `+=` would let another thread run
        # between the read and the write of the counter.
        size_bytes = len(data) + TEXT_BYTES
        self._put_bytes += size_bytes
        self._waiting.put(data)

    def _report_dropped(self) -> None:
        if self._dropped:
            self._put(b"folkmoot: %d messages were dropped: nobody read\n" % self._dropped)
            self._dropped = 0

    def _write_queued(self) -> None:
        texts: list[bytes | None] = []
        while None not in texts:
            # Take the whole queue, because a busy event loop seldom lets this thread run.
            texts = [self._waiting.get() for _ in range(max(1, self._waiting.qsize()))]
            data = b"".join(filter(None, texts))
            self._taken_bytes += len(data) + TEXT_BYTES * len(texts)
            _write_all(self._descriptor, data)


def _write_all(descriptor: int, data: bytes) -> None:
    # Bypass `sys.stderr`: a blocked write would hold its buffer lock, which Python needs to exit.
    with suppress(OSError):
        while data:
            try:
                data = data[os.write(descriptor, data) :]
            except BlockingIOError:  # the process that created the pipe made it non-blocking
                select.select([], [descriptor], [])


@contextmanager
def written_by_thread(descriptor: int) -> Iterator[OutputThread]:
    """Redirect `sys.stdout` or `sys.stderr` to an `OutputThread` for the duration of the block."""
    try:
        os.fstat(descriptor)
    except OSError:
        # The descriptor is closed, so the next file to be opened would receive our output.
        _discard(descriptor)
    output = OutputThread(descriptor)
    redirect = redirect_stdout if descriptor == STDOUT else redirect_stderr
    try:
        with redirect(output.text_stream()):
            yield output
    finally:
        output.finish()


def flush_log_handlers() -> None:
    """Flush and close all log handlers, waiting at most `PATIENCE_S` in case one hangs."""
    thread = threading.Thread(target=logging.shutdown, daemon=True)
    thread.start()
    thread.join(PATIENCE_S)


def give_up_soon() -> None:
    """Start a repeating timer that discards standard output or error if that stream is blocked.

    This is meant for signal handlers, which run even while the event loop is blocked in a write.
    """
    interrupts.set_alarm(_discard_blocked_streams, PATIENCE_S, PATIENCE_S)


def stop_giving_up() -> None:
    """Cancel any timer from `give_up_soon`, whose signal would kill an exiting interpreter."""
    interrupts.cancel_alarm(_discard_blocked_streams)


def _discard_blocked_streams(*signalled: object) -> None:
    """Redirect each blocked standard stream to the null device.

    Python then retries the write that the timer's signal interrupted, and the write completes.
    """
    for descriptor in STREAMS:
        if not select.select([], [descriptor], [], 0)[1]:
            _discard(descriptor)


def _discard(descriptor: int) -> None:
    nowhere = os.open(os.devnull, os.O_WRONLY)
    if nowhere != descriptor:
        os.dup2(nowhere, descriptor)
        os.close(nowhere)
    os.set_inheritable(descriptor, True)
