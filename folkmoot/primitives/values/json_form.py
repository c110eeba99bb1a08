"""A lossless JSON form of stored values, for export files and the console.

Pure: no I/O, no clock, no randomness. What JSON cannot carry becomes an object with one tag:

    {"$bytes": "AP8="}              bytes, in Base64
    {"$int": "9007199254740993"}    an integer that JavaScript and jq would round
    {"$float": "nan"}               also "inf" and "-inf"
    {"$map": [[1, "a"]]}            a dict with keys that are not strings, or that resembles a tag
    {"$raw": "gAQ="}                a whole stored value that its codec does not reproduce exactly
"""

from __future__ import annotations

import base64
import contextlib
import functools
import json
import math
import sys
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any, NoReturn

from folkmoot.core.errors import FolkmootError, UsageError
from folkmoot.primitives.values.encoding import CodecName, Values
from folkmoot.transport.text import decode_text

RAW = "$raw"
_EXACT_INT_MAX = (1 << 53) - 1
_PLAIN_DEPTH_MAX = 64
_CONTAINERS = frozenset({dict, list})


def to_form(
    value: object,
    is_safe: Callable[[float], bool] = math.isfinite,
    int_max: float = _EXACT_INT_MAX,
) -> Any:
    """Return plain data as data that strict JSON can carry.

    Values that JSON cannot carry become tagged objects, such as `{"$bytes": "AP8="}`. These include
    floats for which `is_safe` is false, and integers whose magnitude exceeds `int_max`. A value
    that needs no tag is returned itself, unless it is deeply nested.
    """
    if _are_plain((value,), is_safe, int_max, _PLAIN_DEPTH_MAX):
        return value
    return _tagged(value, is_safe, int_max)


def from_form(form: object) -> Any:
    """Reverse `to_form`. Raises UsageError for a malformed tag."""
    if _are_plain((form,), math.isfinite, math.inf, _PLAIN_DEPTH_MAX):
        return form
    return _untagged(form)


def _are_plain(
    values: Iterable[Any], is_safe: Callable[[float], bool], int_max: float, depth_max: int
) -> bool:
    """Return true only if each value is its own form. Checking is much cheaper than copying."""
    for value in values:
        kind = type(value)
        if kind is str:
            continue
        if kind is int:
            if abs(value) > int_max:
                return False
        elif kind is dict:
            for key in value:
                if type(key) is not str or key in _TAGS:
                    return False
            if not (depth_max and _are_plain(value.values(), is_safe, int_max, depth_max - 1)):
                return False
        elif kind is list:
            if not (depth_max and _are_plain(value, is_safe, int_max, depth_max - 1)):
                return False
        elif not (is_safe(value) if kind is float else kind is bool or value is None):
            return False
    return True


def _tagged(value: object, is_safe: Callable[[float], bool], int_max: float) -> Any:
    if isinstance(value, bytes):
        return {"$bytes": base64.b64encode(value).decode()}
    if isinstance(value, int) and abs(value) > int_max:
        return {"$int": str(value)}
    if isinstance(value, float) and not is_safe(value):
        return {"$float": str(value)}
    if isinstance(value, (list, tuple)):
        return [_tagged(item, is_safe, int_max) for item in value]
    if not isinstance(value, dict):
        return value
    if _tag(value) is None and all(isinstance(key, str) for key in value):
        return {key: _tagged(item, is_safe, int_max) for key, item in value.items()}
    return {
        "$map": [
            [_tagged(key, is_safe, int_max), _tagged(item, is_safe, int_max)]
            for key, item in value.items()
        ]
    }


def _untagged(form: object) -> Any:
    if isinstance(form, list):
        return [_untagged(item) for item in form]
    if not isinstance(form, dict):
        return form
    tag = _tag(form)
    if tag is None:
        return {key: _untagged(item) for key, item in form.items()}
    if tag == RAW:
        raise UsageError(f"{RAW} stands for a whole stored value: use $bytes inside a value")
    return _untag(tag, form[tag])


def stored_to_form(data: bytes, codec: CodecName) -> Any:
    """Return JSON-compatible data from which `stored_from_form` restores exactly these bytes."""
    with contextlib.suppress(FolkmootError, RecursionError):
        values = plain_values(codec)
        form = to_form(value := values.decode("", data))
        if values.encode("", value if form is value else from_form(form)) == data:
            return form
    return {RAW: base64.b64encode(data).decode()}


def stored_from_form(form: object, codec: CodecName) -> bytes:
    """Return the bytes to store. Raises UsageError if the codec cannot encode the value."""
    if isinstance(form, dict) and _tag(form) == RAW:
        return bytes(_untag(RAW, form[RAW]))
    try:
        return plain_values(codec).encode("", from_form(form))
    except RecursionError:
        raise UsageError("the value is nested too deeply") from None


class TooDeep(ValueError):
    """JSON that has too many levels, or so many opening brackets that it cannot be parsed."""


def loads(text: str | bytes, depth_max: int = sys.maxsize, *, is_stored: bool = False) -> Any:
    """Parse strict JSON. Raises ValueError, also for duplicate keys and numbers that overflow.

    In a value that `is_stored`, a key may repeat, because another program may have written it.
    """
    if isinstance(text, bytes):
        text = decode_text(text)
    try:
        document = (_STORED_DECODER if is_stored else _STRICT_DECODER).decode(text)
    except RecursionError:
        raise TooDeep("the value is nested too deeply") from None
    if text.count("[") + text.count("{") > depth_max and _is_deeper_than(document, depth_max):
        raise TooDeep("the value is nested too deeply")
    return document


def _is_deeper_than(document: object, depth_max: int) -> bool:
    """Return whether parsed JSON has lists and dicts nested more than `depth_max` levels deep."""
    level: list[Any] = [document]
    for _ in range(depth_max + 1):
        containers = [one for one in level if type(one) in _CONTAINERS]
        if not containers:
            return False
        level = []
        for one in containers:
            level += one.values() if type(one) is dict else one
    return True


@functools.cache
def plain_values(codec: CodecName) -> Values[Any]:
    """Return a built-in codec without a size limit."""
    return Values(None, codec, bytes_max=lambda: sys.maxsize)


def _tag(value: dict[Any, Any]) -> str | None:
    key = next(iter(value)) if len(value) == 1 else None
    return key if key in _TAGS else None


def _untag(tag: str, content: object) -> Any:
    kind, convert, expected = _TAGS[tag]
    if isinstance(content, kind):
        with contextlib.suppress(TypeError, ValueError):
            return convert(content)
    raise UsageError(f"{tag} is {content!r:.40}: expected {expected}")


def _from_pairs(pairs: list[Any]) -> dict[Any, Any]:
    if not all(isinstance(pair, list) for pair in pairs):
        raise TypeError("not a pair")
    return _unique([(_untagged(key), _untagged(item)) for key, item in pairs])


def _unique(pairs: list[tuple[Any, Any]]) -> dict[Any, Any]:
    found = dict(pairs)
    if len(found) < len(pairs):
        [(key, _)] = Counter(key for key, _ in pairs).most_common(1)
        raise ValueError(f"the key {key!r} appears more than once: remove the duplicate")
    return found


def _finite(digits: str) -> float:
    if math.isinf(number := float(digits)):
        raise ValueError(f"the number {digits:.40} is too large for a float")
    return number


def _reject_constant(name: str) -> NoReturn:
    raise ValueError(f'{name} is not valid JSON: write {{"$float": "{float(name)}"}}')


_from_base64 = functools.partial(base64.b64decode, validate=True)
_TAGS: dict[str, tuple[type, Callable[[Any], object], str]] = {
    "$bytes": (str, _from_base64, "a Base64 string"),
    "$int": (str, int, "a string of digits"),
    "$float": (str, float, '"nan", "inf" or "-inf"'),
    "$map": (list, _from_pairs, "a list of [key, value] pairs with distinct keys"),
    RAW: (str, _from_base64, "a Base64 string"),
}
_decoder = functools.partial(json.JSONDecoder, object_pairs_hook=_unique, parse_float=_finite)
_STRICT_DECODER = _decoder(parse_constant=_reject_constant)
_STORED_DECODER = _decoder(parse_constant=_reject_constant, object_pairs_hook=None)
DECODER = _decoder()
"""Like `loads`, but accepts the NaN and Infinity that Python's `json` module writes."""
