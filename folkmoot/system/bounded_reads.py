"""Reads input that should be small, so that a wrong file cannot exhaust memory."""

from __future__ import annotations

import errno
import os
from typing import IO

KEY_FILE_MIB_MAX = 16
_CHUNK_BYTES = 16 << 10


def read_at_most(stream: IO[bytes], bytes_max: int) -> bytes | None:
    """Return the rest of a buffered stream, or None if that is more than `bytes_max`."""
    data = bytearray()
    while len(data) <= bytes_max:
        data += (chunk := stream.read(_CHUNK_BYTES))  # one large read would allocate it all
        if len(chunk) < _CHUNK_BYTES:
            break
    return bytes(data) if len(data) <= bytes_max else None


def read_key_file(path: str | os.PathLike[str]) -> bytes:
    """Return a file of keys or certificates. Raises OSError, also if it is too large."""
    with open(path, "rb") as file:
        data = read_at_most(file, KEY_FILE_MIB_MAX << 20)
    if data is None:
        raise OSError(
            errno.EFBIG,
            f"{os.path.basename(path)} is over {KEY_FILE_MIB_MAX} MiB, which is too large for keys "
            "or certificates, so check the path",
        )
    return data
