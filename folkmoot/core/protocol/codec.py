"""Encodes and decodes plain data. This is the typed wrapper around msgpack.

Pure: no I/O, no clock, no randomness.

*Plain data* is None, bool, 64-bit int, float other than NaN, str, bytes, list, and dict with str or
bytes keys, nested at most `DEPTH_MAX` deep. Tuples are encoded as lists. `unpack` accepts
everything that `pack` produces.

`unpack` handles untrusted input, so it guarantees three things:

- It raises only `RemoteProtocolError`.
- Equal bytes give equal values in every process. It rejects NaN, duplicate keys, extension types
  and invalid UTF-8.
- It allocates less than 80 times the size of its input, plus 48 KiB.

The memory bound is the hard part, because msgpack allocates a list as soon as it reads the header.
A thousand nested five-byte headers that each declare a million elements allocate 8 GB, and
`max_array_len` does not prevent that.

The input is therefore parsed twice, both times in C. The first pass (`Unpacker.skip`) builds
nothing, and verifies that all declared elements are present. It also checks the depth: the parser
has a fixed-size stack, which we fill with list headers until only `DEPTH_MAX` levels remain. The
second pass is `unpackb`. For a frame of 64 small operations, the first pass adds 50% to the time.
Walking the result in Python would add 150%, and could not bound memory. Short inputs usually skip
the first pass, where filling the stack would dominate the cost.

msgpack interns dict keys, and Python 3.12.0 to 3.12.6 never frees interned strings, so an attacker
could exhaust memory with keys. On those versions, `_walk` decodes any input that contains a dict.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import partial
from operator import ne
from typing import Any, Never

import msgpack

from folkmoot.core.errors import RemoteProtocolError, UsageError
from folkmoot.core.types import plain_scalar

DEPTH_MAX = 8
"""The nesting limit. A scalar has depth 0, [] and [1] have depth 1, and [[]] has depth 2."""

_LEAVES = frozenset({type(None), bool, int, str, bytes})
_CONTAINERS = frozenset({list, dict})

_LIST_OF_ONE = b"\x91"
_NIL = b"\xc0"
_LIST_HEADERS = bytes((*range(0x90, 0xA0), 0xDC, 0xDD))
_CONTAINER_HEADERS = bytes((*range(0x80, 0xA0), *range(0xDC, 0xE0)))
_NOT_CONTAINERS = bytes(sorted(set(range(256)) - set(_CONTAINER_HEADERS)))
_IS_CONTAINER = bytes(byte in _CONTAINER_HEADERS for byte in range(256))
_EXTENSION_HEADERS = bytes((*range(0xC7, 0xCA), *range(0xD4, 0xD9)))
_SCALAR_BYTES = _NOT_CONTAINERS.translate(None, _EXTENSION_HEADERS)

_SHORT_BYTES_MAX = 512
_ANNOUNCED_MAX = 6 << 10
"""Short input skips `_scan` if it can declare at most this many elements (48 KiB of list slots)."""

# A NaN has all exponent bits set. These patterns also match infinities and parts of strings, so a
# match only means that the decoded value must be checked. Starting with a single literal byte lets
# the search run at the speed of memchr.
_NAN_64 = re.compile(rb"\xcb[\x7f\xff][\xf0-\xff]")
_NAN_32 = re.compile(rb"\xca[\x7f\xff][\x80-\xff]")
_NAN = "a float is NaN, which equals nothing, not even itself"


def _to_plain(value: object) -> Any:
    """Convert a tuple, or an instance of a plain type's subclass, to the exact plain type.

    msgpack reads an object's length and contents separately. A subclass could make them disagree,
    which would corrupt the output.
    """
    for kind, convert in _CONVERTERS:
        if isinstance(value, kind):
            return convert(value)
    raise TypeError(f"can not serialize {type(value).__name__!r} object")


_CONVERTERS: tuple[tuple[type, Callable[[Any], object]], ...] = (
    (tuple, list),
    (int, int.__int__),
    (str, str.__str__),
    (list, list),
    (dict, dict),
    (float, float.__float__),
    (bytes, lambda value: b"".join((value,))),
)


_packers: list[msgpack.Packer] = []
"""A pool of idle packers. Creating one costs four times as much as packing a typical value.

Each call needs its own, because `_to_plain` can run arbitrary code and let other threads run.
"""


def pack(value: object) -> bytes:
    """Encode plain data.

    Raises UsageError for anything else, and for data that `unpack` would refuse.
    """
    try:
        packer = _packers.pop()
    except IndexError:
        packer = msgpack.Packer(use_bin_type=True, strict_types=True, default=_to_plain)
    try:
        data: bytes = packer.pack(value)
    except (TypeError, ValueError, OverflowError) as error:
        raise _unsupported(value, error) from error
    _packers.append(packer)
    if type(value) is bytes or type(value) is str:
        return data
    if len(data) <= _SHORT_BYTES_MAX:
        headers = data.translate(None, _SCALAR_BYTES)
        is_plain = len(headers) <= DEPTH_MAX and not headers.strip(_LIST_HEADERS)
        if is_plain and not ((0xCB in data or 0xCA in data) and _may_hold_nan(data)):
            return data
    try:
        _check_decodable(data)
    except RemoteProtocolError as error:
        raise _unreadable(value, error) from None
    return data


def _unsupported(value: object, error: Exception) -> UsageError:
    return UsageError(
        f"this {type(value).__name__} cannot be encoded: {error}; only None, bool, int of 64 "
        "bits, float, str, bytes, list, tuple and dict can"
    )


def _unreadable(value: object, error: Exception) -> UsageError:
    why = "keys of a dict are str or bytes" if "map key" in str(error) else error
    return UsageError(f"this {type(value).__name__} cannot be encoded: {why}")


class _RelaxedPacker:
    """A reusable packer that also converts NumPy scalars."""

    def __init__(self) -> None:
        self.pack = msgpack.Packer(strict_types=True, default=self._convert).pack
        self.may_repeat_keys = False
        """Whether it converted a subclass of str or bytes, which can repeat another key."""

    def _convert(self, value: object) -> Any:
        if (plain := plain_scalar(value)) is value:
            plain = _to_plain(value)
        self.may_repeat_keys |= type(plain) is str or type(plain) is bytes
        return plain


_relaxed_packers: list[_RelaxedPacker] = []
"""A pool of idle packers, like `_packers`."""


def pack_relaxed(value: object, depth_max: int) -> bytes:
    """Like `pack`, but accept NaN, NumPy scalars and nesting up to `depth_max` deep.

    Do not use this for a frame's body, because `unpack` may reject the result.
    """
    try:
        packer = _relaxed_packers.pop()
    except IndexError:
        packer = _RelaxedPacker()
    try:
        data: bytes = packer.pack(value)
    except (TypeError, ValueError, OverflowError) as error:
        if "recursion limit" in str(error):
            raise _unreadable(value, ValueError(f"nested more than {depth_max} deep")) from None
        raise _unsupported(value, error) from error
    may_repeat_keys, packer.may_repeat_keys = packer.may_repeat_keys, False
    _relaxed_packers.append(packer)
    try:
        if may_repeat_keys or not _FILLER:
            unpack_relaxed(data, depth_max)
        elif data[0] not in _SCALAR_BYTES:
            # Only the depth, the types of keys and extension types remain to be checked. The hooks
            # discard each list and dict, and `raw` spares decoding the strings.
            _check_depth(data, depth_max)
            _decode(data, raw=True, list_hook=len, object_pairs_hook=len)
    except ValueError as error:
        raise _unreadable(value, error) from None
    return data


def unpack_relaxed(data: bytes, depth_max: int) -> Any:
    """Like `unpack`, but accept NaN and nesting up to `depth_max` deep. Not for frame bodies.

    Raises ValueError, which `malformed` can describe.
    """
    if data and data[0] in _SCALAR_BYTES:
        return msgpack.unpackb(data)
    if _KEYS_LEAK:
        with suppress(RemoteProtocolError):
            return unpack(data)
    _check_depth(data, depth_max)
    value = _decode(data, object_pairs_hook=_unique_keys)
    if not _FILLER and _is_deeper(value, depth_max):
        raise ValueError(f"nested more than {depth_max} deep")
    return value


def _check_depth(data: bytes, depth_max: int) -> None:
    """Run `_scan`, unless `data` is too short to nest that deeply or to declare many elements."""
    if len(data) > _SHORT_BYTES_MAX or data.translate(_IS_CONTAINER).count(1) > depth_max:
        _scan(data, depth_max)


def _is_deeper(value: object, depth: int) -> bool:
    """Return whether a decoded value is nested more than `depth` deep."""
    level: list[Any] = [value] if type(value) in _CONTAINERS else []
    while level and depth:
        depth -= 1
        level = [
            inner
            for outer in level
            for inner in (outer.values() if type(outer) is dict else outer)
            if type(inner) in _CONTAINERS
        ]
    return bool(level)


def is_plain(value: Any, depth: int = 2) -> bool:
    """Quickly recognize common plain values. False is inconclusive: only `pack` can tell."""
    kind = type(value)
    if kind is list:
        return depth > 0 and all(is_plain(item, depth - 1) for item in value)
    if kind is int:
        return bool(-(1 << 63) <= value < 1 << 64)
    return value is None or kind is bytes or kind is bool or (kind is str and bool(value.isascii()))


pack_checked: Callable[[object], bytes] = msgpack.Packer(use_bin_type=True).pack
"""Encode data that is known to be plain, without validation, at a tenth of the cost of `pack`.

Sharing one packer is safe, because it runs no Python code in the middle of a value.
"""

pack_answer: Callable[[object], bytes] = msgpack.Packer(
    use_bin_type=True, strict_types=True, default=_to_plain
).pack
"""Like `pack_checked`, but for a machine's results, which may use subclasses of plain types."""


def unpack(data: bytes, parts_max: int | None = None) -> Any:
    """Decode `data`, which must hold exactly one value. Arrays become lists, never tuples.

    Raises only RemoteProtocolError: if the value is not plain data, or as soon as more than
    `parts_max` parts have been decoded (see `count_parts`).
    """
    size_bytes = len(data)
    if (
        size_bytes <= _SHORT_BYTES_MAX
        and (parts_max is None or size_bytes <= parts_max)
        and data.translate(_IS_CONTAINER).count(1) <= DEPTH_MAX
        and 0xCB not in data
        and 0xCA not in data
        and not _KEYS_LEAK
    ):
        # The usual frame: too short to exceed a limit, and without floats.
        try:
            return msgpack.unpackb(
                data, ext_hook=_refuse_extension, max_ext_len=0, object_pairs_hook=_unique_keys
            )
        except ValueError as error:
            raise malformed(data, error) from error
    headers = _container_headers(data)
    # Each list, dict or dict entry takes at least one byte, so data of at most `parts_max` bytes
    # cannot exceed the limit, and needs no counting.
    parts = None
    if parts_max is not None and parts_max < size_bytes:
        parts = _PartCounter(parts_max, _may_hold_nan(data))
    try:
        if headers is None:
            _scan(data)
        value = _decode(
            data,
            list_hook=None if parts is None else parts.take_list,
            object_pairs_hook=_unique_keys if parts is None else parts.take_pairs,
            max_map_len=0 if _KEYS_LEAK else -1 if parts is None else parts_max,
        )
    except ValueError as error:  # msgpack reports all malformed input as ValueError
        if not (_KEYS_LEAK and "max_map_len" in str(error)):
            raise malformed(data, error) from error
        return _unpack_without_interning(data, parts_max)
    may_be_deep = len(headers) > DEPTH_MAX if headers is not None else not _FILLER
    may_hold_nan = parts is None and (0xCB in data or 0xCA in data) and _may_hold_nan(data)
    if may_hold_nan or (may_be_deep and _is_deeper(value, DEPTH_MAX)):
        _check(value)
    return value


def unpack_answer(data: bytes) -> Any:
    """Like `unpack`, for a client that decodes results and events, which the server has encoded.

    They never enter a state machine, so NaN, repeated keys and the depth of short data go
    unchecked, and no Python code runs for each list or dict. Short data can make this allocate up
    to 700 KiB.
    """
    if _KEYS_LEAK:
        return unpack(data)
    try:
        if len(data) > _SHORT_BYTES_MAX:
            _scan(data)
        return msgpack.unpackb(data, ext_hook=_refuse_extension, max_ext_len=0)
    except ValueError as error:
        raise malformed(data, error) from error


def _unpack_without_interning(data: bytes, parts_max: int | None) -> Any:
    """Like `unpack`, but without interning dict keys. It is six to ten times slower."""
    parts = _PartCounter(len(data) if parts_max is None else parts_max, _may_hold_nan(data))
    parser = msgpack.Unpacker(max_buffer_size=len(data), ext_hook=_refuse_extension, max_ext_len=0)
    parser.feed(data)
    try:
        _scan(data)
        value = _walk(parser, data, parts)
        if parser.tell() != len(data):
            raise ValueError("there is extra data behind it")
    except ValueError as error:
        raise malformed(data, error) from error
    return value


def _walk(parser: msgpack.Unpacker, data: bytes, parts: _PartCounter, depth: int = 0) -> Any:
    """Decode the next value of input that has passed `_scan`, using msgpack only for scalars."""
    header = data[parser.tell()]
    if header not in _CONTAINER_HEADERS:
        return parser.unpack()
    if depth == DEPTH_MAX:
        raise ValueError(f"nested more than {DEPTH_MAX} deep")
    is_list = header in _LIST_HEADERS
    count = parser.read_array_header() if is_list else 2 * parser.read_map_header()
    inner = [_walk(parser, data, parts, depth + 1) for _ in range(count)]
    if is_list:
        return parts.take_list(inner)
    keys = inner[::2]
    if not {str, bytes}.issuperset(map(type, keys)):
        raise ValueError("a map key is neither str nor bytes")
    return parts.take_pairs(list(zip(keys, inner[1::2], strict=True)))


def is_dict_of(kind: type, value: object) -> bool:
    """Tell whether decoded data is a dict whose values all have exactly this type."""
    return type(value) is dict and {kind}.issuperset(map(type, value.values()))


def malformed(data: bytes, error: ValueError) -> RemoteProtocolError:
    """Return the error for data that the decoder has refused."""
    why = str(error) or "a byte is no msgpack"
    return RemoteProtocolError(f"malformed data of {len(data)} bytes: {why}")


def _check_decodable(data: bytes) -> None:
    """Raise RemoteProtocolError if `unpack` would reject `data`.

    Where possible, long input is checked without keeping the decoded values, which halves the time.
    """
    if len(data) <= _SHORT_BYTES_MAX or not _FILLER or _KEYS_LEAK or _may_hold_nan(data):
        unpack(data)
        return
    try:
        _scan(data)
        _decode(data, list_hook=len, object_pairs_hook=_check_keys)
    except ValueError as error:
        raise malformed(data, error) from error


def count_parts(value: Any) -> int:
    """Count the *parts* of a value: its lists, dicts and dict entries.

    Each part takes about as long to decode as 50 bytes of numbers.
    """
    kind = type(value)
    if kind is not dict and kind is not list and kind is not tuple:
        return 0
    count, inner = (1 + len(value), value.values()) if kind is dict else (1, value)
    return count if _LEAVES.issuperset(map(type, inner)) else count + sum(map(count_parts, inner))


class _PartCounter:
    """Decoder hooks that limit the number of lists, dicts and dict entries, and reject NaN.

    Checking while decoding saves a second traversal of the value.
    """

    __slots__ = ("_left", "_limit", "_may_hold_nan")

    def __init__(self, limit: int, may_hold_nan: bool) -> None:
        self._left = self._limit = limit
        self._may_hold_nan = may_hold_nan

    def take_list(self, found: list[object]) -> list[object]:
        self._take(1, found)
        return found

    def take_pairs(self, pairs: list[tuple[object, object]]) -> dict[object, object]:
        found = _unique_keys(pairs)
        self._take(1 + len(pairs), found.values())
        return found

    def _take(self, count: int, inner: Collection[object]) -> None:
        self._left -= count
        if self._left < 0:
            raise ValueError(
                f"more than {self._limit} lists, dicts and pairs of dicts: send them in several "
                "frames, or encoded as bytes"
            )
        if self._may_hold_nan and any(map(ne, inner, inner)):
            raise ValueError(_NAN)


def announced(head: bytes, *, behind: int | None = None) -> int:
    """Return the declared length of the encoded list that starts with the bytes `head`.

    With `behind`, return the length of the nested list at that position instead. Raises
    RemoteProtocolError if there is no such list.
    """
    parser = msgpack.Unpacker(read_size=len(head) + 1)  # the default buffer is 1 MiB
    parser.feed(head)
    try:
        if behind is not None:
            parser.read_array_header()
            for _ in range(behind):
                parser.skip()
        return int(parser.read_array_header())
    except (ValueError, msgpack.OutOfData) as error:
        raise RemoteProtocolError("malformed data: no list where one is needed") from error


def elements(data: bytes, position: int) -> Iterator[Any]:
    """Iterate over the nested list at `position` in the encoded list `data`.

    The data must already have passed `unpack`, because it is not validated. Long input is decoded
    one element at a time, to bound memory.
    """
    if len(data) <= _SHORT_BYTES_MAX:
        found: list[object] = (unpack if _KEYS_LEAK else msgpack.unpackb)(data)[position]
        return iter(found)
    return _elements(data, position)


def _elements(data: bytes, position: int) -> Iterator[object]:
    parser = msgpack.Unpacker(max_buffer_size=len(data))
    parser.feed(data)
    parser.read_array_header()
    for _ in range(position):
        parser.skip()
    for _ in range(parser.read_array_header()):
        if _KEYS_LEAK:
            start = parser.tell()
            parser.skip()
            yield unpack(data[start : parser.tell()])
        else:
            yield parser.unpack()


def _scan(data: bytes, depth_max: int = DEPTH_MAX) -> None:
    """Parse without building values. Raises ValueError if too deep, truncated or malformed."""
    total_bytes = len(_FILLER) + len(data)
    parser = msgpack.Unpacker(read_size=total_bytes, max_buffer_size=total_bytes)
    parser.feed(_FILLER[depth_max - DEPTH_MAX :])
    parser.feed(data)
    try:
        parser.skip()
    except msgpack.StackError:
        raise ValueError(f"nested more than {depth_max} deep") from None
    except msgpack.OutOfData:
        raise ValueError("it ends before what it announces") from None


def _container_headers(data: bytes) -> bytes | None:
    """Return the bytes that could be list or dict headers, or None if `data` needs `_scan`.

    Bytes inside strings are included, so this overestimates. A header can declare at most
    `len(data)` elements, and each nesting level needs one, so their count bounds memory and depth.
    """
    if len(data) > _SHORT_BYTES_MAX:
        return None
    headers = data.translate(None, _NOT_CONTAINERS)
    return headers if len(headers) * len(data) <= _ANNOUNCED_MAX else None


def _unique_keys(pairs: list[tuple[object, object]]) -> dict[object, object]:
    found = dict(pairs)
    if len(found) != len(pairs):
        raise ValueError(f"a map of {len(pairs)} pairs has {len(found)} different keys")
    return found


def _check_keys(pairs: list[tuple[object, object]]) -> None:
    _unique_keys(pairs)


def _refuse_extension(code: int, data: bytes) -> Never:
    raise ValueError(f"extension type {code} is not plain data")


_decode: Callable[..., Any] = partial(
    msgpack.unpackb,
    raw=False,
    use_list=True,
    strict_map_key=True,
    ext_hook=_refuse_extension,
    max_ext_len=0,
)
"""msgpack's decoder with strict options. By default, it limits lengths to the input's size."""


def _may_hold_nan(data: bytes) -> bool:
    """Return whether any bytes look like an encoded NaN. False positives are possible."""
    return (0xCB in data and _NAN_64.search(data) is not None) or (
        0xCA in data and _NAN_32.search(data) is not None
    )


def _check(value: object) -> None:
    """Check a decoded value for excessive depth and NaN. This is exact, but slow."""
    level = [value]
    for depth in range(DEPTH_MAX + 1):
        inner: list[object] = []
        for item in level:
            if isinstance(item, float) and item != item:
                raise RemoteProtocolError(_NAN)
            if isinstance(item, (list, dict)):
                if depth == DEPTH_MAX:
                    raise RemoteProtocolError(f"nested more than {DEPTH_MAX} deep")
                elements = item.values() if isinstance(item, dict) else item
                inner += [element for element in elements if type(element) not in _LEAVES]
        level = inner


def _stack_size() -> int:
    """Measure the nesting limit of msgpack's C parser. Return 0 if it has none or is not in use."""
    if not msgpack.Unpacker.__module__.endswith("_cmsgpack"):
        return 0
    low, high = 1, 1 << 14  # a depth of `low` parses, and one of `high` is assumed not to
    while high - low > 1:
        depth = (low + high) // 2
        parser = msgpack.Unpacker()
        parser.feed(_LIST_OF_ONE * depth + _NIL)
        try:
            parser.skip()
        except msgpack.StackError:
            high = depth
        else:
            low = depth
    return low if high < 1 << 14 else 0


def _keys_leak() -> bool:
    """Return whether this Python never frees the dict keys that msgpack interns."""
    (key,) = msgpack.unpackb(b"\x81\xaeis this freed?\xc0")
    return hasattr(sys, "getrefcount") and sys.getrefcount(key) > 1 << 20


_KEYS_LEAK = _keys_leak()
_FILLER = _LIST_OF_ONE * max(0, _stack_size() - DEPTH_MAX)
"""List headers that fill all but `DEPTH_MAX` levels of the parser's stack.

If the stack's size is unknown, this is empty and the depth is checked in Python.
"""
