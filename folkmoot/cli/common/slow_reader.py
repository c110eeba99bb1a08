"""Keeps the event loop, and so the session, running while a command's output is not being read.

Output is written at once if the reader has room for it, so its order and its errors are as usual.
The rest is kept until the event loop reports more room. Nothing is dropped, unlike the logs in
`blocked_output.py`. A command whose output has no fixed size must therefore await `make_room` as it
prints.
"""

from __future__ import annotations

import asyncio
import io
import os
import select
import stat
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, redirect_stderr, suppress
from typing import IO, TYPE_CHECKING, Any

from folkmoot.runtime.system.descriptors import PIPE_WRITE_BYTES

if TYPE_CHECKING:
    from folkmoot.cli.common.output import Output

BACKLOG_BYTES = 64 << 10
"""`make_room` waits while more output than this is unwritten."""


class _Backlog(io.RawIOBase):
    """A buffer for a pipe, socket or terminal, whose `flush` never blocks. For asyncio only.

    The descriptor stays in blocking mode, because other processes share that mode.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._loop = asyncio.get_running_loop()
        self._unwritten = bytearray()
        self._progress = asyncio.Event()

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._descriptor

    def isatty(self) -> bool:
        return os.isatty(self._descriptor)

    def write(self, buffer: Any) -> int:
        self._unwritten += buffer
        return len(buffer)

    def flush(self) -> None:
        """Write as much as the reader has room for, and leave the rest to the event loop."""
        unwritten = self._unwritten
        with suppress(BlockingIOError):
            while unwritten and select.select([], [self._descriptor], [], 0)[1]:
                # End at a line if possible, because another stream may write to the same pipe.
                end = unwritten.rfind(b"\n", 0, PIPE_WRITE_BYTES) + 1 or PIPE_WRITE_BYTES
                del unwritten[: os.write(self._descriptor, unwritten[:end])]
        if unwritten:
            self._loop.add_writer(self._descriptor, self._on_writable)

    def _on_writable(self) -> None:
        self._loop.remove_writer(self._descriptor)
        self._progress.set()
        with suppress(OSError):  # the command's next flush gets the same error
            self.flush()

    async def drain(self, bytes_max: int = 0) -> None:
        """Wait until at most `bytes_max` bytes are unwritten."""
        while len(self._unwritten) > bytes_max:
            self._progress.clear()
            self.flush()
            if len(self._unwritten) > bytes_max:
                await self._progress.wait()

    def close(self) -> None:
        """Discard the unwritten output. The descriptor stays open."""
        if not self.closed:
            self._unwritten.clear()
            self._loop.remove_writer(self._descriptor)
            super().close()


async def make_room(file: IO[Any]) -> None:
    """Wait for the reader of `file`, if it has fallen behind."""
    if isinstance(backlog := getattr(file, "buffer", file), _Backlog):
        await backlog.drain(BACKLOG_BYTES)


@asynccontextmanager
async def unblocked(file: IO[Any]) -> AsyncIterator[Any]:
    """Yield a replacement for a text or binary `file`, whose writes never wait for its reader.

    The end of the block waits for the reader instead, unless it is cancelled.
    """
    if not _can_block(file):
        yield file
        return
    file.flush()
    with _Backlog(file.fileno()) as backlog:
        replacement: Any = backlog
        if isinstance(file, io.TextIOWrapper):
            replacement = io.TextIOWrapper(
                replacement, file.encoding, file.errors, line_buffering=True, write_through=True
            )
        try:
            yield replacement
        except Exception:
            with suppress(OSError):
                await backlog.drain()
            raise
        await backlog.drain()


@asynccontextmanager
async def unblocked_output(out: Output) -> AsyncIterator[None]:
    """Apply `unblocked` to a command's results and notices."""
    async with AsyncExitStack() as stack:
        if not sys.stderr.isatty():  # on a terminal, another thread draws progress bars
            errors = await stack.enter_async_context(unblocked(sys.stderr))
            stack.enter_context(redirect_stderr(errors))
        stack.callback(setattr, out, "file", out.file)
        out.file = await stack.enter_async_context(unblocked(out.file))
        yield


def _can_block(file: IO[Any]) -> bool:
    """Return whether `file` writes directly to a reader, and `select` can wait for that."""
    binary = getattr(file, "buffer", file)
    is_direct = isinstance(getattr(binary, "raw", binary), io.FileIO)
    can_select = PIPE_WRITE_BYTES > 0
    return can_select and is_direct and not stat.S_ISREG(os.fstat(file.fileno()).st_mode)
