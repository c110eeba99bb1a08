"""The default value codec: MessagePack, with looser limits than those of protocol frames.

Pure: no I/O, no clock, no randomness.

Servers treat values as opaque bytes, so a value may contain NaN and nest more deeply than a frame.
Data within the limits of frames takes the frame codec's fast path, and has the same encoding.
"""

from __future__ import annotations

from typing import Any

from folkmoot.core.errors import RemoteProtocolError, UsageError
from folkmoot.core.types import plain_scalar
from folkmoot.transport.codec import pack, pack_checked, pack_relaxed, unpack, unpack_relaxed

VALUE_DEPTH_MAX = 64


def pack_value(value: object) -> bytes:
    """Encode a value. Raises UsageError if `unpack_value` could not decode it."""
    if type(value) is bytes or (type(value) is int and -(1 << 63) <= value < 1 << 64):
        return pack_checked(value)
    try:
        return pack(value)
    except UsageError:
        pass
    return pack_relaxed(value, VALUE_DEPTH_MAX)


def unpack_value(data: bytes) -> Any:
    """Decode a value. Raises ValueError for invalid data."""
    try:
        return unpack(data)
    except RemoteProtocolError:
        pass
    try:
        return unpack_relaxed(data, VALUE_DEPTH_MAX)
    except RemoteProtocolError as error:
        raise ValueError(str(error)) from error


def json_default(value: object) -> object:
    """Convert a NumPy scalar for `json.dumps`, and reject anything else."""
    plain = plain_scalar(value)
    if plain is value:
        raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable")
    return plain
