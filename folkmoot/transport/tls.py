"""TLS on one connection: bytes in, bytes out. Driven by `secure_link.py` and `secure_stream.py`.

The TLS of asyncio and uvloop is not used: it takes 256 KiB for each connection before the other
side has said a word, and cannot end one direction alone. This way all event loops behave alike.
"""

from __future__ import annotations

import ssl

from folkmoot.core.errors import RemoteProtocolError
from folkmoot.transport.credentials import Credentials, Proof, why

RECORD_BYTES = 16 << 10
"""The most that one record of TLS carries."""
HANDSHAKE_BYTES_MAX = 32 << 10
"""A handshake that is unfinished after so many bytes is refused; a real one takes about 1 KiB."""
EMPTY_RECORDS_MAX = 8
"""Records without data in _RECORDS_PER_KEY others. They change keys, which takes time."""
STRANGER_RECORDS_MAX, STRANGER_BYTES_MAX = 16, 12 << 10
"""What a side without a certificate may send before it is answered: a HELLO, or an HTTP request."""
_RECORDS_PER_KEY = 10_000
_HEADER_BYTES = 5
"""Of a record; the last two are its length."""
_ENCRYPTED_BYTES_MAX = _HEADER_BYTES + RECORD_BYTES + 256
_PIECE_BYTES = 64 << 10
"""Data passes in pieces, because OpenSSL's buffers never shrink."""


class Tls:
    """One side of a connection. Its methods do not raise: see `failure`.

    - Nothing is encrypted or decrypted before there is a `proof`.
    """

    def __init__(self, credentials: Credentials, *, accepts: bool, anonymous: bool = False) -> None:
        """`anonymous`: the side that is accepted need not present a certificate."""
        self.proof: Proof | None = None
        """Who the other side is, once the handshake has succeeded."""
        self.failure = ""
        """Why the connection must be closed."""
        self.has_ended = False
        """The other side has said that no more comes."""
        self._trust = trust = credentials.current()
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        context = (trust.anonymous if anonymous else trust.server) if accepts else trust.client
        self._ssl = context.wrap_bio(self._incoming, self._outgoing, server_side=accepts)
        self._handshake_bytes = self._records = self._empty_records = 0
        self._stranger_bytes: int | None = None
        """What a side without a certificate has sent, until it is answered."""
        self._unread = b""
        """What has come and OpenSSL has not got. It begins with a record."""

    def shake(self, data: bytes | memoryview) -> bytes:
        """Go on with the handshake; return what to send, which after a failure says why."""
        self._handshake_bytes += self._incoming.write(data)
        try:
            self._ssl.do_handshake()
            self.proof = self._trust.identify(self._ssl)
            self._stranger_bytes = None if self.proof.subject else 0
            self._unread = self._incoming.read()
        except ssl.SSLWantReadError:
            if self._handshake_bytes > HANDSHAKE_BYTES_MAX:
                self.failure = f"TLS: a handshake of more than {HANDSHAKE_BYTES_MAX} bytes"
        except (OSError, ValueError, RemoteProtocolError) as error:
            self.failure = f"TLS: {why(error)}"
        return self._outgoing.read()

    def discard(self) -> None:
        """Free OpenSSL's memory now. No method may be called afterwards."""
        del self._ssl, self._incoming, self._outgoing

    def encrypt(self, data: bytes) -> bytes:
        """Return what to send for `data`."""
        if len(data) > _PIECE_BYTES:
            starts = range(0, len(data), _PIECE_BYTES)
            return b"".join([self.encrypt(data[at : at + _PIECE_BYTES]) for at in starts])
        self._stranger_bytes = None
        try:
            self._ssl.write(data)
        except OSError as error:
            self.failure = self.failure or f"TLS: {why(error)}"
        return self._outgoing.read()

    def decrypt(self, data: bytes | memoryview) -> bytes:
        """Return the contents of all records that are complete with `data`.

        OpenSSL gets one at a time: else it works through any number of empty ones in one call.
        """
        if self._unread:
            data = self._unread + data
        at, size, parts = 0, len(data), list[bytes]()
        while size - at >= _HEADER_BYTES and not (self.failure or self.has_ended):
            end = at + _HEADER_BYTES + (data[at + 3] << 8 | data[at + 4])
            if end > size and end - at <= _ENCRYPTED_BYTES_MAX:
                break  # the rest comes later; one that is too long is refused by OpenSSL
            if self._stranger_bytes is not None:
                self._stranger_bytes += end - at
                is_many = self._records + len(parts) >= STRANGER_RECORDS_MAX
                if is_many or self._stranger_bytes > STRANGER_BYTES_MAX:
                    self.failure = "TLS: too much from a side that has proved nothing"
                    break
            self._incoming.write(data[at:end])
            at = end
            try:
                parts.append(part := self._ssl.read(RECORD_BYTES))
                self.has_ended = not part
            except ssl.SSLWantReadError:
                self._count_empty()
            except OSError as error:  # also a stale one of another socket (CPython #148594)
                self.failure = f"TLS: {why(error)}"
        self._records += len(parts)
        self._unread = b"" if self.failure or self.has_ended else bytes(data[at:])
        return b"".join(parts)

    def _count_empty(self) -> None:
        if self._records >= _RECORDS_PER_KEY:
            self._records = self._empty_records = 0
        self._empty_records += 1
        if self._empty_records > EMPTY_RECORDS_MAX:
            self.failure = f"TLS: more than {EMPTY_RECORDS_MAX} records without data"
