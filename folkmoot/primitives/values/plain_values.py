"""The default value codec: MessagePack, with looser limits than those of protocol frames.

Pure: no I/O, no clock, no randomness.

Servers treat values as opaque bytes, so a value may contain NaN and nest more deeply than a frame.
Data within the limits of frames has the same encoding as in a frame.
"""

from __future__ import annotations

from typing import Any

from folkmoot.core.protocol.codec import malformed, pack_checked, pack_relaxed, unpack_relaxed
from folkmoot.core.types import plain_scalar

VALUE_DEPTH_MAX = 64


def pack_value(value: object) -> bytes:
    """Encode a value. Raises UsageError if `unpack_value` could not decode it."""
    if (
        type(value) is bytes
        or (type(value) is int and -(1 << 63) <= value < 1 << 64)
        or (type(value) is str and value.isascii())
        or type(value) is float
    ):
        return pack_checked(value)
    return pack_relaxed(value, VALUE_DEPTH_MAX)


def unpack_value(data: bytes) -> Any:
    """Decode a value. Raises ValueError for invalid data."""
    try:
        return unpack_relaxed(data, VALUE_DEPTH_MAX)
    except ValueError as error:
        raise ValueError(str(malformed(data, error))) from error


def json_default(value: object) -> object:
    """Convert a NumPy scalar for `json.dumps`, and reject anything else."""
    plain = plain_scalar(value)
    if plain is value:
        raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable")
    return plain
