"""Splits a byte stream into length-prefixed frames.

Pure: no I/O, no clock, no randomness. Each link (`link.py`) feeds its received bytes to a
`FrameReader`.

    frame   size_bytes u32 (excluding this field) | type u8 | flags u8 | body

Integers are little-endian. Higher layers interpret the type, flags and body. `size_bytes` is
checked against `frame_bytes_max` as soon as the header arrives, so an oversized frame is rejected
without waiting for its body.
"""

from __future__ import annotations

import struct

from folkmoot.core.errors import RemoteProtocolError

FRAME_HEADER = struct.Struct("<IBB")

Frame = tuple[int, int, bytes]
"""type, flags, body"""

_SIZE_BYTES = 4
_HEADER_BYTES = FRAME_HEADER.size
_SIZE_MIN = FRAME_HEADER.size - _SIZE_BYTES  # type and flags

_pack_header = FRAME_HEADER.pack
_unpack_header = FRAME_HEADER.unpack_from


def encode_frame(frame_type: int, body: bytes, flags: int = 0) -> bytes:
    """Prepend the frame header to `body`. The caller must respect the receiver's size limit."""
    return _pack_header(len(body) + _SIZE_MIN, frame_type, flags) + body


class FrameReader:
    """An incremental frame parser.

    - Between calls it buffers at most one incomplete frame, or `frame_bytes_max` + 4 bytes. While
      `blocked`, it buffers the rest of the last input.
    - Each byte is copied at most three times, however fragmented the input is.
    - Once `feed` has raised, every later call raises the same error.

    A connection starts with a low size limit, which its owner raises after the peer's HELLO. A
    large frame can arrive in the same read as that HELLO. `feed` therefore stops at an oversized
    frame, returns the earlier frames and sets `blocked`. `feed(b"")` then retries with the current
    limit.
    """

    __slots__ = ("_buffer", "_missing", "_refusal", "blocked", "frame_bytes_max")

    frame_bytes_max: int
    """Largest acceptable `size_bytes`. May be changed at any time."""
    blocked: bool
    """Whether parsing stopped at a frame of unacceptable size. Call `feed(b"")` to retry."""

    def __init__(self, frame_bytes_max: int) -> None:
        self.frame_bytes_max = frame_bytes_max
        self.blocked = False
        self._buffer = bytearray()
        self._missing = 0  # bytes still needed to complete the header or frame
        self._refusal: str | None = None

    @property
    def kept_bytes(self) -> int:
        """How many bytes of an incomplete frame are held: 0 between two frames."""
        return len(self._buffer)

    def feed(self, data: bytes) -> list[Frame]:
        """Return the frames that `data` completes, in order.

        Raises RemoteProtocolError, naming size and limit, for a frame that is too large or too
        small to be one. Frames before it have been returned by an earlier call.
        """
        end = len(data)
        if end >= _HEADER_BYTES and not self._buffer and self._refusal is None:
            size_bytes, frame_type, flags = _unpack_header(data)
            if end - _SIZE_BYTES == size_bytes <= self.frame_bytes_max:  # exactly one frame
                return [(frame_type, flags, data[_HEADER_BYTES:])]
        if end < self._missing:
            self._missing -= len(data)
            self._buffer += data
            return []
        if self._buffer:
            data = b"".join((self._buffer, data))
            self._buffer.clear()
        if self._refusal is not None:
            raise RemoteProtocolError(self._refusal)
        frames: list[Frame] = []
        start, end = 0, len(data)
        limit = self.frame_bytes_max
        self._missing = 0
        self.blocked = False
        while end - start >= FRAME_HEADER.size:
            size_bytes, frame_type, flags = _unpack_header(data, start)
            if not _SIZE_MIN <= size_bytes <= limit:
                if not frames:
                    self._refuse(size_bytes)
                self.blocked = True
                break
            stop = start + _SIZE_BYTES + size_bytes
            if stop > end:
                self._missing = stop - end
                break
            frames.append((frame_type, flags, data[start + FRAME_HEADER.size : stop]))
            start = stop
        else:
            self._missing = FRAME_HEADER.size - (end - start)
        if start < end:
            self._buffer += data[start:] if start else data
        return frames

    def _refuse(self, size_bytes: int) -> None:
        """Fail permanently, because no frame boundary after an invalid size can be trusted."""
        if size_bytes < _SIZE_MIN:
            why = f"a frame declares {size_bytes} bytes; type and flags alone need {_SIZE_MIN}"
        elif size_bytes == int.from_bytes(b"HTTP", "little"):
            why = "this port speaks HTTP: use the server's client port, 7400 by default"
        else:
            why = f"a frame declares {size_bytes} bytes; the limit is {self.frame_bytes_max}"
        self._refusal = why
        raise RemoteProtocolError(why)
