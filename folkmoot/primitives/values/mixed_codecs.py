"""MessagePack values in a resource whose recorded codec is JSON.

Pure: no I/O, no clock, no randomness.

A proxy without `codec=` uses the recorded codec, and other proxies may write MessagePack. Both can
work because the two encodings barely overlap: only the ten bytes `0` to `9` are valid in both, as
the JSON numbers 0 to 9 and the MessagePack integers 48 to 57. Those integers are therefore written
in MessagePack's two-byte form.

    proxy              writes                              reads a single digit as
    no codec           JSON, or MessagePack if JSON can't  JSON
    codec="msgpack"    MessagePack                         an error: stored data has both kinds

Both proxies read every other value of either encoding.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from folkmoot.primitives.values.interruption import raise_interruption
from folkmoot.primitives.values.unknown_fields import Edit

_UINT8 = b"\xcc"

Merge = Callable[[bytes, bytes, Edit | None], bytes]


class Functions(NamedTuple):
    """A codec for one type of value."""

    name: str
    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]
    essence: Callable[[bytes], bytes]
    merge: Merge = lambda stored, data, edit: data
    """Adds a stored value's undeclared fields to new data, or else returns that same object."""


def is_ambiguous(data: bytes) -> bool:
    """Return whether the bytes are valid both as JSON and as MessagePack."""
    return len(data) == 1 and data.isdigit()


def is_msgpack(data: bytes) -> bool:
    """Return whether the bytes can only be MessagePack. They may still be invalid."""
    return not data.isdigit() if len(data) == 1 else b"\x80" <= data[:1] < b"\xe0"


def unambiguous(data: bytes) -> bytes:
    """Return MessagePack bytes in a form that is not valid JSON."""
    return _UINT8 + data if is_ambiguous(data) else data


def depends_on_record(data: bytes) -> bool:
    """Return whether `data` is one of the MessagePack integers 48 to 57, in one or two bytes.

    Their one-byte forms are also JSON digits, so the right form depends on the recorded codec.
    """
    return len(data) <= 2 and is_ambiguous(data.removeprefix(_UINT8))


def respell(argument: Any, record: str) -> Any:
    """Rewrite the encoded integers 48 to 57 in a command argument for the recorded codec.

    They take two bytes if `record` is "json", and otherwise one. Every `bytes` object in the
    argument is taken to be a MessagePack value.
    """
    if isinstance(argument, list | tuple):
        return tuple(respell(one, record) for one in argument)
    if isinstance(argument, dict):
        return {key: respell(one, record) for key, one in argument.items()}
    if type(argument) is not bytes or not depends_on_record(argument):
        return argument
    return unambiguous(argument[-1:]) if record == "json" else argument[-1:]


def json_first(json: Functions, msgpack: Functions) -> Functions:
    """Return the codec functions for a proxy without `codec=` on a JSON resource.

    They read both encodings. They write JSON, or MessagePack for a value that JSON cannot encode.
    """

    def encode_as_msgpack(value: object) -> bytes:
        return unambiguous(msgpack.encode(value))

    def encode(value: object) -> bytes:
        try:
            return json.encode(value)
        except Exception as error:
            raise_interruption(error, json.encode, value)
            try:
                return encode_as_msgpack(value)
            except Exception as second:  # noqa: BLE001 - whatever a codec raises
                raise_interruption(second, encode_as_msgpack, value)
            raise

    def decode(data: bytes) -> object:
        return (msgpack if is_msgpack(data) else json).decode(data)

    def essence(data: bytes) -> bytes:
        if is_msgpack(data):
            data = encode(msgpack.decode(data))
        return (msgpack if is_msgpack(data) else json).essence(data)

    return Functions(json.name, encode, decode, essence, _merger(json, msgpack))


def msgpack_first(json: Functions, msgpack: Functions) -> Functions:
    """Return the codec functions for a proxy with `codec="msgpack"` on a JSON resource.

    They write MessagePack and read both encodings, but reject a single digit, which is valid in
    both.
    """

    def decode(data: bytes) -> object:
        if is_ambiguous(data):
            raise ValueError(
                "the value is 0 to 9 in the recorded codec, json, but 48 to 57 in "
                "msgpack; omit codec= to read it as JSON, or remove the record with "
                "cluster.set_codec(name, None) to read it as msgpack"
            )
        return (msgpack if is_msgpack(data) else json).decode(data)

    def essence(data: bytes) -> bytes:
        if not is_msgpack(data) and not is_ambiguous(data):
            data = msgpack.encode(json.decode(data))
        return msgpack.essence(data)

    def encode(value: object) -> bytes:
        return unambiguous(msgpack.encode(value))

    return Functions(msgpack.name, encode, decode, essence, _merger(json, msgpack))


def _merger(json: Functions, msgpack: Functions) -> Merge:
    """Return a function that copies a stored value's undeclared fields into a new value.

    If there are any, the result is in the stored value's codec, because the other codec may be
    unable to encode them.
    """

    def merge(stored: bytes, data: bytes, edit: Edit | None) -> bytes:
        old, new = (msgpack if is_msgpack(one) else json for one in (stored, data))
        if old is not new:
            known = old.encode(old.decode(stored))
            if old.merge(stored, known, None) is known:
                return data
        merged = old.merge(stored, data if old is new else old.encode(new.decode(data)), edit)
        return unambiguous(merged) if old is msgpack else merged

    return merge
