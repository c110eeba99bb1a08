"""What machines answer, as it is kept and sent: a copy, which is plain data.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from folkmoot.core.errors import SERVERS_OWN, CommandError, text_of
from folkmoot.core.protocol.client_frames import error_fields
from folkmoot.transport.codec import DEPTH_MAX, pack, unpack

_ATOMS = frozenset({int, bool, type(None)})
"""Answers that are neither copied nor counted in bytes."""
ANSWER_DEPTH_MAX = DEPTH_MAX - 3
"""How deep an answer may nest: it stands three deep in a frame, if its command named the resource.
"""
INT_MIN, INT_MAX = -(1 << 63), (1 << 64) - 1
"""Integers that a frame can carry."""


class BadAnswer(Exception):
    """A machine has answered what no frame can carry."""


def carry(value: Any, depth: int = ANSWER_DEPTH_MAX) -> tuple[object, int]:
    """Copy an answer, as the machine may go on changing its own; say about how large it is.

    Raises BadAnswer for what is no plain data, or nests deeper than `depth`. It checks on the way:
    to encode each small answer by itself would cost more than most commands.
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
    except BaseException as error:  # also what a method of the machine's own class raises
        raise BadAnswer(text_of(error)) from error
    return (copy, len(data)) if kind is str or kind is float else carry(copy, depth)


def _carry_list(value: Sequence[Any], depth: int) -> tuple[list[object], int]:
    copy, total_bytes = list(value), 8
    for position, item in enumerate(copy):
        kind = type(item)  # the common ones are handled as by `carry`, without the call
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
    """Make an error's fields; say about how large they are. Raises BadAnswer as `carry` does."""
    code, message, data = error_fields(error)
    message, message_bytes = carry(message)
    data, data_bytes = carry(data)
    return [code, message, data], message_bytes + data_bytes
