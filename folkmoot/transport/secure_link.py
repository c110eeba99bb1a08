"""The TLS link for asyncio and uvloop, which combines `protocol_link.py` with `tls.py`."""

from __future__ import annotations

import asyncio

import anyio

from folkmoot.transport.base import BaseTransport
from folkmoot.transport.handshakes import HandshakeFailed
from folkmoot.transport.protocol_link import ProtocolLink
from folkmoot.transport.tls import RECORD_BYTES, Tls


class SecureLink(ProtocolLink):
    """One encrypted socket. Reading is paused from the handshake's end until `start_reading`."""

    tls: Tls

    def __init__(
        self,
        owner: BaseTransport,
        buffer: memoryview,
        frame_bytes_max: int,
        silence_max_s: float | None,
        tls: Tls,
    ) -> None:
        super().__init__(owner, buffer, frame_bytes_max, silence_max_s, lambda link: None)
        self.tls = tls
        self._handshake_done = asyncio.Event()

    async def shake_hands(self) -> None:
        """Perform the TLS handshake. A ConnectionError or cancellation closes the link."""
        try:
            # An attempt that lost a race must not cost both sides a handshake.
            await anyio.lowlevel.checkpoint_if_cancelled()
            self._advance_handshake(b"")
            await self._handshake_done.wait()
            if self.closed or self.tls.proof is None:
                raise HandshakeFailed(self.tls)
        except BaseException:
            self.abort("no handshake")
            raise

    def start_reading(self) -> None:
        """Start reading, beginning with any data that arrived together with the handshake."""
        self._loop.call_soon(self._begin)

    def take_back_encrypted(self, unsent: bytes, decrypted: bytes, received: bytes) -> None:
        """Like `take_back`, for a thread that has also used `tls`.

        `unsent` and `received` are encrypted. `decrypted` arrived before `received`.
        """
        if unsent and self._transport is not None:
            self._transport.write(unsent)
        if decrypted:
            self._deliver(decrypted)
        self._receive(received)

    def _begin(self) -> None:
        self.buffer_updated(0)
        if not self.is_paused:
            self._resume()

    def get_buffer(self, sizehint: int) -> memoryview:
        """Return the receive buffer, limited to one record's size during the handshake."""
        return self._buffer[:RECORD_BYTES] if self.tls.proof is None else self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        """Continue the handshake, or decrypt and deliver data (called by the event loop)."""
        if self.tls.proof is None:
            self._advance_handshake(self._buffer[:nbytes])
        else:
            self._receive(self._buffer[:nbytes])

    def _receive(self, encrypted: bytes | memoryview) -> None:
        tls = self.tls
        if self.closed:
            return  # a rejected peer may keep sending, so do not spend time decrypting
        if data := tls.decrypt(encrypted):
            self._deliver(data)
        if tls.failure:
            self.abort(f"connection lost: {tls.failure}")
        elif tls.has_ended:
            self._peer_ended()

    def connection_lost(self, exc: Exception | None) -> None:
        """Wake a pending handshake, and report the close (called once by the event loop)."""
        self._handshake_done.set()
        super().connection_lost(exc)

    def _advance_handshake(self, data: bytes | memoryview) -> None:
        transport = self._transport
        if self._handshake_done.is_set() or transport is None or transport.is_closing():
            return
        transport.write(self.tls.shake(data))
        if self.tls.proof is not None or self.tls.failure:
            self._pause()
            self._handshake_done.set()

    def _write(self, transport: asyncio.Transport, data: bytes) -> None:
        transport.write(self.tls.encrypt(data))
        if self.tls.failure:
            self.abort(f"connection lost: {self.tls.failure}")
