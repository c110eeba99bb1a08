"""The TCP link for asyncio, implemented as an `asyncio.BufferedProtocol`.

The event loop calls the receiver without waking a task. A round trip therefore costs between a
third (on uvloop) and a sixth as much as with `StreamLink`, which is why both exist.

All links of a transport read into one shared buffer, and copy their data out. With a plain
Protocol, asyncio allocates 256 KiB for every read. The C library requests each such block from the
kernel, which costs more than the rest of the read. Sharing is safe because no other callback runs
between `get_buffer` and `buffer_updated`.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from typing import cast

from folkmoot.core.protocol.address import cause_of, printable
from folkmoot.core.protocol.link import UNSENT_HIGH_BYTES, UNSENT_LOW_BYTES
from folkmoot.runtime.system.socket_options import set_options
from folkmoot.transport.base import BaseLink, BaseTransport


class ProtocolLink(BaseLink, asyncio.BufferedProtocol):
    """One socket under asyncio or uvloop.

    `on_made` is called once the socket is connected, and may attach the receiver. Without it,
    reading is paused until `start_reading`. `silence_max_s` is None if the socket's options are
    already set.
    """

    def __init__(
        self,
        owner: BaseTransport,
        buffer: memoryview,
        frame_bytes_max: int,
        silence_max_s: float | None,
        on_made: Callable[[ProtocolLink], None] | None = None,
    ) -> None:
        super().__init__(owner, "unconnected", frame_bytes_max)
        self._loop = asyncio.get_running_loop()
        self._buffer = buffer
        self._on_made = on_made
        self._silence_max_s = silence_max_s
        self._transport: asyncio.Transport | None = None
        self._flush_scheduled = False
        self._deadline: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Set up the new connection (called by the event loop)."""
        # uvloop's transport has the methods of asyncio.Transport, but is not a subclass.
        self._transport = stream = cast("asyncio.Transport", transport)
        self.remote = printable(transport.get_extra_info("peername"))
        if self._silence_max_s is not None:
            sock = transport.get_extra_info("socket")
            if sock is not None and sock.family in (socket.AF_INET, socket.AF_INET6):
                set_options(sock, self._silence_max_s)
        # `send` enforces the buffer limit. These marks only control when `resume_writing` runs.
        stream.set_write_buffer_limits(high=UNSENT_HIGH_BYTES, low=UNSENT_LOW_BYTES)
        if self._on_made is None:
            stream.pause_reading()
        else:
            self._on_made(self)

    def start_reading(self) -> None:
        """Start reading, for a link whose receiver was attached after it connected."""
        if self._transport is not None:
            self._transport.resume_reading()

    def get_buffer(self, sizehint: int) -> memoryview:
        """Return the shared receive buffer (called by the event loop)."""
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        """Deliver the received bytes (called by the event loop)."""
        self._deliver(bytes(self._buffer[:nbytes]))

    def eof_received(self) -> None:
        """Handle the peer's EOF (called by the event loop)."""
        self._peer_ended()

    def resume_writing(self) -> None:
        """Notify the owner that the write buffer has drained (called by the event loop)."""
        self.check_drained()

    def connection_lost(self, exc: Exception | None) -> None:
        """Report that the link has closed (called once by the event loop)."""
        if self._deadline is not None:
            self._deadline.cancel()
        why = f"connection lost: {cause_of(exc)}" if exc else "closed by the other side"
        self._ended(why)

    def idle_descriptor(self) -> int | None:
        """Return the file descriptor if the link is idle, or else None.

        Another thread may use an idle socket directly while the event loop sleeps.
        """
        transport = self._transport
        if transport is None or self.closed or not transport.is_reading():
            return None
        if self.unsent_bytes or self.unfinished_bytes:
            return None
        return int(transport.get_extra_info("socket").fileno())

    def take_back(self, unsent: bytes, received: bytes) -> None:
        """Take over the unsent and unprocessed bytes of a thread that used `idle_descriptor`."""
        if unsent:
            self.send(unsent)
        if received:
            self._deliver(received)

    def _written_unsent_bytes(self) -> int:
        return 0 if self._transport is None else self._transport.get_write_buffer_size()

    def send(self, data: bytes) -> None:
        """Buffer `data` for the next write, or write it now (see Link.immediate)."""
        transport = self._transport
        if not self.immediate or self.closed or transport is None:
            super().send(data)
            return
        if self._pending:
            self._flush_now()
        if not transport.is_closing():
            self.writes += 1
            self._write(transport, data)
            self._send_budget = self._full_bytes - transport.get_write_buffer_size()
            if self._send_budget < 0:
                self._check_send_limits()

    def _flush_soon(self) -> None:
        if not self._flush_scheduled:
            self._flush_scheduled = True
            self._loop.call_soon(self._run_scheduled_flush)

    def _run_scheduled_flush(self) -> None:
        self._flush_now()
        if self.is_full and not self._is_writing_paused():
            self._notify_drained()

    def _is_writing_paused(self) -> bool:
        """Return whether enough data is still buffered for the loop to call `resume_writing`."""
        return self._written_unsent_bytes() > self._full_bytes

    def _flush_now(self) -> None:
        self._flush_scheduled = False
        transport = self._transport
        if not self._pending or transport is None:
            return
        data = self._take_pending()
        if not transport.is_closing():
            self._write(transport, data)
            self._send_budget = self._full_bytes - transport.get_write_buffer_size()

    def _write(self, transport: asyncio.Transport, data: bytes) -> None:
        transport.write(data)

    def _pause(self) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.pause_reading()

    def _resume(self) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.resume_reading()

    def _begin_close(self) -> None:
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        self._flush_now()
        self._deadline = self._loop.call_later(self._owner.close_timeout_s, self._on_close_timeout)
        if not transport.can_write_eof():
            transport.close()
            return
        try:
            transport.write_eof()  # sent after the buffer drains; `_deliver` discards further input
        except OSError:
            transport.abort()  # the other side is gone already

    def _begin_abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    def _on_close_timeout(self) -> None:
        unsent_bytes = self.unsent_bytes
        if unsent_bytes:
            self._reason += f" ({unsent_bytes} bytes could not be delivered)"
        self._begin_abort()


class PlainLink(ProtocolLink, asyncio.Protocol):
    """An unencrypted link that offers both ways to receive, so each loop takes its faster one.

    asyncio uses the shared buffer. uvloop has its own, and calls `data_received`.
    """

    data_received = BaseLink._deliver  # noqa: SLF001 - an alias saves a call per receive
