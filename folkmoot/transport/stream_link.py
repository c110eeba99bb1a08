"""A link over an anyio byte stream, used on trio, which has no `asyncio.Protocol`.

One task reads and another writes, both under the transport's task group. The writer sends all data
buffered since its previous write, so sends are batched as in `ProtocolLink`.
"""

from __future__ import annotations

import anyio
from anyio.abc import ByteStream

from folkmoot.core.protocol.address import cause_of
from folkmoot.runtime.cancellation.shelter import protect_task
from folkmoot.transport.base import BaseLink, BaseTransport

RECEIVE_BYTES = 64 << 10
"""The size of one read, which is allocated each time. From 128 KiB up, the C library requests every
block from the kernel, which costs ten times as much as the read.
"""

_BROKEN = (anyio.BrokenResourceError, anyio.ClosedResourceError, OSError)


class StreamLink(BaseLink):
    """A link over one anyio byte stream. Start `run` in the transport's task group."""

    def __init__(
        self, owner: BaseTransport, stream: ByteStream, remote: str, frame_bytes_max: int
    ) -> None:
        super().__init__(owner, remote, frame_bytes_max)
        self._stream = stream
        self._wake_writer = anyio.Event()
        self._resumed = anyio.Event()
        self._writing_bytes = 0
        self._aborted = False
        self._scope = anyio.CancelScope()

    async def run(self) -> None:
        """Read and write until the link closes, and then notify the receiver."""
        why = "the transport was closed"
        try:
            with self._scope:
                if not self._aborted:
                    why = await self._move_bytes()
            if self._scope.cancelled_caught and self.unsent_bytes and not self._aborted:
                self._reason += f" ({self.unsent_bytes} bytes could not be delivered)"
        finally:
            self._pending.clear()
            with anyio.CancelScope(shield=True):
                await anyio.aclose_forcefully(self._stream)
            self._ended(why)

    async def dispose(self) -> None:
        """Close a link whose `run` task was cancelled before it started, as asyncio allows."""
        await anyio.aclose_forcefully(self._stream)
        await super().dispose()

    async def _move_bytes(self) -> str:
        """Run the reader and writer, and return the close reason. If one fails, both stop."""
        async with anyio.create_task_group() as halves:
            halves.start_soon(self._write_until_closed)
            try:
                await self._read_until_end()
            except _BROKEN as error:
                halves.cancel_scope.cancel()
                return f"connection lost: {cause_of(error)}"
        return "closed by the other side"

    async def _read_until_end(self) -> None:
        try:
            while True:
                data = await self._stream.receive(RECEIVE_BYTES)
                while self.is_paused:
                    await self._resumed.wait()
                self._deliver(data)
        except anyio.EndOfStream:
            self._peer_ended()

    async def _write_until_closed(self) -> None:
        protect_task()
        try:
            while True:
                while self._pending:
                    data = self._take_pending()
                    self._writing_bytes = len(data)
                    self._send_budget = self._full_bytes - len(data)
                    await self._stream.send(data)
                    self._writing_bytes = 0
                    self.check_drained()
                if self.closed:
                    break
                self._send_budget = self._full_bytes
                self._wake_writer = anyio.Event()
                await self._wake_writer.wait()
            await self._stream.send_eof()
        except _BROKEN as error:
            # The reader is not cancelled: it sees the failure itself, or hits the close timeout.
            self._reason = self._reason or f"connection lost: {cause_of(error)}"
            self.closed = True
            self._limit_time()

    def _written_unsent_bytes(self) -> int:
        return self._writing_bytes

    def _flush_soon(self) -> None:
        self._wake_writer.set()

    def _pause(self) -> None:
        self._resumed = anyio.Event()

    def _resume(self) -> None:
        self._resumed.set()

    def _begin_close(self) -> None:
        self._wake_writer.set()
        self._limit_time()

    def _begin_abort(self) -> None:
        self._aborted = True
        self._scope.cancel()

    def _limit_time(self) -> None:
        self._scope.deadline = min(
            self._scope.deadline, anyio.current_time() + self._owner.close_timeout_s
        )
