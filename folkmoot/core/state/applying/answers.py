"""Copies and validates machines' results, so that they can be cached and sent.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from folkmoot.core.errors import SERVERS_OWN, CommandError, text_of
from folkmoot.core.protocol.client_frames import error_fields
from folkmoot.core.protocol.codec import DEPTH_MAX, pack, unpack

_ATOMS = frozenset({int, bool, type(None)})
"""Result types that need no copy, and count as a fixed size."""
ANSWER_DEPTH_MAX = DEPTH_MAX - 3
"""The deepest nesting of lists and dicts that a command's result may have.

The response to the client wraps a result in up to three more containers, which count towards the
codec's `DEPTH_MAX`.
"""
INT_MIN, INT_MAX = -(1 << 63), (1 << 64) - 1
"""The range of integers that msgpack can encode."""


class BadAnswer(Exception):
    """A machine returned a value that cannot be encoded in a frame."""


def carry(value: Any, depth: int = ANSWER_DEPTH_MAX) -> tuple[object, int]:
    """Return a copy of a result, and its approximate size in bytes.

    The copy lets the machine keep modifying the original. Raises BadAnswer if the value is not
    plain data or nests deeper than `depth`. It is validated while it is copied, because encoding
    each small result separately would cost more than most commands do.
    """
    kind = type(value)
    if kind is bytes or (kind is str and value.isascii()):
        return value, len(value)
    if kind in _ATOMS:
        if value is not None and not INT_MIN <= value <= INT_MAX:
            raise BadAnswer(f"an integer of {value.bit_length()} bits")
        return value, 8
    if kind is list or kind is tuple or kind is dict:
        if not depth:
            raise BadAnswer(f"nested more than {ANSWER_DEPTH_MAX} deep")
        return _carry_dict(value, depth) if kind is dict else _carry_list(value, depth)
    try:
        data = pack([value])
        (copy,) = unpack(data)
    except SERVERS_OWN:
        raise
    except BaseException as error:  # encoding may call methods of a user-defined class
        raise BadAnswer(text_of(error)) from error
    return (copy, len(data)) if kind is str or kind is float else carry(copy, depth)


def _carry_list(value: Sequence[Any], depth: int) -> tuple[list[object], int]:
    copy, total_bytes = list(value), 8
    for position, item in enumerate(copy):
        kind = type(item)  # inline the common cases of `carry`
        if (kind is int and INT_MIN <= item <= INT_MAX) or item is None:
            total_bytes += 8
        elif kind is bytes or (kind is str and item.isascii()):
            total_bytes += len(item)
        else:
            copy[position], size_bytes = carry(item, depth - 1)
            total_bytes += size_bytes
    return copy, total_bytes


def _carry_dict(value: dict[object, object], depth: int) -> tuple[dict[object, Any], int]:
    if not all(type(key) is str or type(key) is bytes for key in value):
        raise BadAnswer("a dict with keys that are neither str nor bytes")
    keys, keys_bytes = _carry_list(list(value), 1)
    values, values_bytes = _carry_list(list(value.values()), depth)
    return dict(zip(keys, values, strict=True)), keys_bytes + values_bytes


def carry_error(error: CommandError) -> tuple[list[object], int]:
    """Return an error's [code, message, data] and its approximate size. May raise BadAnswer."""
    code, message, data = error_fields(error)
    message, message_bytes = carry(message)
    data, data_bytes = carry(data)
    return [code, message, data], message_bytes + data_bytes
