"""TLS over an anyio byte stream, for links on trio and the admin HTTP server."""

from __future__ import annotations

import anyio
from anyio.abc import ByteStream

from folkmoot.transport.handshakes import HandshakeFailed
from folkmoot.transport.tls import RECORD_BYTES, Tls


class SecureStream(ByteStream):
    """An encrypted stream. TLS failures raise ConnectionError with the reason."""

    def __init__(self, stream: ByteStream, tls: Tls) -> None:
        self._stream = stream
        self._tls = tls
        self._received = b""
        self._is_closing = False

    async def shake_hands(self) -> None:
        """Perform the TLS handshake. A failure or cancellation closes the stream."""
        try:
            data = b""
            while True:
                if answer := self._tls.shake(data):
                    await self._stream.send(answer)
                if self._tls.failure:
                    raise HandshakeFailed(self._tls)
                if self._tls.proof is not None:
                    break
                data = await self._stream.receive(RECORD_BYTES)
        except BaseException as error:
            self._tls.discard()  # on trio, a cancelled task would hold this memory until a GC run
            await anyio.aclose_forcefully(self._stream)
            if isinstance(error, anyio.EndOfStream | anyio.BrokenResourceError):
                raise HandshakeFailed(self._tls) from error
            raise
        self._received = self._tls.decrypt(b"")  # data that arrived together with the handshake

    async def receive(self, max_bytes: int = 65536) -> bytes:
        """Return the next bytes."""
        while not self._received:
            self._check()
            if self._tls.has_ended:
                raise anyio.EndOfStream
            encrypted = await self._stream.receive(max_bytes)
            self._received = b"" if self._is_closing else self._tls.decrypt(encrypted)
        data, self._received = self._received[:max_bytes], self._received[max_bytes:]
        return data

    async def send(self, item: bytes) -> None:
        """Send all of `item`."""
        data = self._tls.encrypt(item)
        self._check()
        await self._stream.send(data)

    async def send_eof(self) -> None:
        """Close the sending direction. Further input is discarded without being decrypted."""
        self._is_closing = True
        await self._stream.send_eof()

    async def aclose(self) -> None:
        """Close the connection."""
        await self._stream.aclose()

    def _check(self) -> None:
        if self._tls.failure:
            raise ConnectionError(self._tls.failure)
