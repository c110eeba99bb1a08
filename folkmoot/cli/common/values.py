"""Converts between command-line text and stored values.

A resource's codec record says how its values are encoded, but not which types the application
expects. The application may fail to read a value of another type. Input is therefore converted to
the type of the value that it replaces, or else to a type among the resource's other values. If that
is impossible, the input is rejected. So is text that is also JSON, if no lasting value has a type
to follow.
"""

from __future__ import annotations

import base64
import contextlib
import json
import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Literal, NamedTuple, NoReturn

import attrs

from folkmoot.core.errors import UsageError
from folkmoot.core.util.parsing import parse_boolean
from folkmoot.primitives.values.encoding import UNSUPPORTED_VALUE
from folkmoot.primitives.values.json_form import TooDeep, loads, stored_from_form, to_form
from folkmoot.primitives.values.plain_values import unpack_value
from folkmoot.primitives.values.stored_values import StoredCodec, choose_codec

Codec = Literal["msgpack", "json", "bytes"]
Type = Literal["text", "int", "json", "bytes", "tagged"]
"""How to read VALUE, as given by --type or --tagged."""
SAMPLES = 8
"""How many stored values are sampled to infer a resource's codec and value types."""
JSON_DEPTH_MAX = 100
"""The nesting limit for JSON. Python can parse deeper values than our recursive output can format.
"""


@attrs.frozen
class TypedValues:
    """Encodes and decodes one resource's values, matching the codec and types already in use."""

    where: str
    """A description of the resource for messages, such as "map 'users'"."""
    codec: Codec = "msgpack"
    """As in `cluster.map(name, codec=...)`."""
    known: tuple[object, ...] = ()
    """A sample of the resource's stored values, decoded."""
    key: str = ""
    """The key whose value is being replaced."""
    replaced: tuple[object, ...] = ()
    """The value being replaced, whose type takes precedence over those in `known`. The tuple is
    empty if that value is absent, null or not decoded.
    """
    is_certain: bool = False
    """Whether the codec was given or recorded, so that no other is tried."""

    @classmethod
    def like(cls, where: str, samples: Iterable[bytes], codec: Codec) -> TypedValues:
        """Create a converter from sample values, ignoring those that `codec` cannot decode."""
        values = samples if codec == "bytes" else map(_SAMPLERS[codec], samples)
        return cls(where, codec, tuple(one for one in values if one is not _NONE))

    @classmethod
    def of(
        cls, where: str, recorded: str | None, samples: Iterable[bytes], explicit: str | None = None
    ) -> TypedValues:
        """Create a converter with the explicit codec, else the recorded or inferred one.

        Raises the same errors as `choose_codec`.
        """
        found = list(samples)
        codec = choose_codec(where, recorded, explicit=explicit, samples=found)
        like = cls.like(where, found, codec.name)
        return attrs.evolve(like, is_certain=bool(explicit or recorded))

    def instead_of(self, key: str, data: bytes | None) -> TypedValues:
        """Return a converter for input that will replace `data`, the stored value of `key`."""
        present = _NONE if data is None or self.codec == "bytes" else _SAMPLERS[self.codec](data)
        if present is _NONE:
            return self
        # Null may be a placeholder, so allow both null and the types of the other values.
        if present is None:
            return attrs.evolve(self, known=(None, *self.known))
        return attrs.evolve(self, key=key, replaced=(present,))

    def read(self, data: bytes | None) -> object:
        """Decode a stored value for display. If it cannot be decoded, return its bytes."""
        if data is None or self.codec == "bytes":
            return data
        for codec in (self.codec,) if self.is_certain else (self.codec, *_DECODERS):
            if (value := _DECODERS[codec](data)) is not _NONE:
                return _with_float_tags(value)
        return data

    def document(self, data: bytes) -> object:
        """Return a stored list or dict if it can be printed as it is, or else None.

        This saves the copies and checks of `read` and `output_doubt` for most values.
        """
        value = _from_msgpack(data) if self.codec == "msgpack" and b"base64" not in data else None
        is_container = isinstance(value, (list, dict))
        return value if is_container and to_form(value, int_max=math.inf) is value else None

    def decode(self, data: bytes) -> object:
        """Decode a stored value strictly, without trying other codecs. Raises ValueError."""
        value = data if self.codec == "bytes" else _DECODERS[self.codec](data)
        if value is _NONE:
            raise ValueError(
                f"it is not valid {self.codec} or is nested too deeply: specify its encoding with "
                "--codec"
            )
        return _with_float_tags(value)

    def encode(self, typed: bytes, type_: Type | None) -> tuple[bytes, str]:
        """Return the bytes to store for a message or a job, and a warning or "".

        The sampled ones come and go, so they do not decide whether VALUE is text or JSON.
        """
        self._require_type(typed, type_)
        return self.encode_entry(typed, type_)

    def check_new_entry(self, typed: bytes, type_: Type | None) -> None:
        """Raise UsageError if the stored values do not show whether VALUE is text or JSON.

        Strings under other keys do not show that "false" is one, which a program takes for true.
        """
        if type_ or self.replaced:
            return
        if not self.known or (_is_truth(typed) and isinstance(self.parse(typed, None), str)):
            self._require_type(typed, type_)

    def _require_type(self, typed: bytes, type_: Type | None) -> None:
        if type_ or self.codec == "bytes":
            return
        if (kind := "true or false" if _is_truth(typed) else _reads_like(typed)) != "strings":
            raise UsageError(
                f"the value could be a string or {_KINDS[kind].one}: pass --type text or "
                "--type json, or --type bytes if programs read it as bytes"
            )

    def encode_entry(self, typed: bytes, type_: Type | None) -> tuple[bytes, str]:
        """Return the bytes that VALUE stands for among the stored values, and a warning or ""."""
        with encoding_errors():
            if type_ == "tagged":
                return stored_from_form(_tagged(typed), self.codec), ""
            value = self.parse(typed, type_)
            data = StoredCodec(self.where, self.codec).encode(value)
        doubt = "" if type_ else self.doubt(typed, value)
        return data, doubt or _form_warning(typed, value)

    @property
    def stored_codec(self) -> Any:
        """The `codec=` with which a proxy writes the result of `encode` and records this codec."""
        return "bytes" if self.codec == "bytes" else StoredCodec(self.where, self.codec).raw

    def output_doubt(self, data: bytes) -> str:
        """Return a warning if the default output form of this value is ambiguous, or ""."""
        value = _NONE if self.codec == "bytes" else _DECODERS[self.codec](data)
        if value is None:
            return "null is printed like an empty string"
        for one in _objects(value):
            if not all(isinstance(key, str) for key in one):
                return "the keys of an object are printed as strings, although some are not"
            if len(one) == 1 and not isinstance(_untagged(one), dict):
                return f"an object with the key {next(iter(one))!r} is printed like a tag"
        return ""

    def parse(self, data: bytes, type: Type | None) -> object:
        """Parse the VALUE argument as `type` or, by default, as the type of the stored values.

        Raises UsageError, with the accepted forms, if the input does not fit.
        """
        if self.codec == "bytes" and type in (None, "text", "bytes"):
            return data
        if type is not None:
            return self._with_bytes(_PARSERS[type](data))
        kinds = {_kind(value) for value in self.replaced or self.known}
        if kinds == {"bytes"}:
            return data
        if kinds <= {"strings"}:
            return _text(data)
        written = _NONE if _json_sample(data) is _NONE else _json(data)
        value = self._like_one_of(kinds, self._with_bytes(written), data)
        if value is not _NONE:
            return value
        if "strings" in kinds or kinds == {"null"}:
            return _text(data)
        if "true or false" in kinds:
            with contextlib.suppress(ValueError):
                return parse_boolean(data.decode())
        return self._refuse(data, kinds)

    def doubt(self, data: bytes, value: object) -> str:
        """Return a warning if input that was parsed as a string looks like another type, or "".

        There is no warning if stored strings look like that type too, except for booleans, because
        a program treats the string "false" as true. Nor is there one if the input replaces a value
        that is not such a string.
        """
        likely = _reads_like(data)
        if not isinstance(value, str) or likely == "strings":
            return ""
        existing = self.replaced or self.known
        texts = [one.encode(errors="replace") for one in existing if isinstance(one, str)]
        is_alike = likely in map(_reads_like, texts)
        if (is_alike and likely != "true or false") or (self.replaced and not is_alike):
            return ""
        return f"stored as a string: with --type json it is {_KINDS[likely].one}"

    def _with_bytes(self, value: object) -> object:
        """Convert the tags for bytes and floats back to values. Only msgpack can store those."""
        return _with_bytes(value) if self.codec == "msgpack" else value

    def _like_one_of(self, kinds: set[str], value: Any, data: bytes) -> object:
        """Return the input as one of `kinds`, or `_NONE` if it fits none of them."""
        if "true or false" in kinds and _is_truth(data):
            return data.strip().lower() == b"true"
        kind = "" if value is _NONE else _kind(value)
        if kind == "whole numbers" and kind not in kinds and "numbers" in kinds:
            with contextlib.suppress(OverflowError):
                return float(value)
        is_like = kind in kinds and (kind != "objects" or self._fields() <= value.keys())
        return value if is_like else _NONE

    def _fields(self) -> set[object]:
        """Return the fields common to all sampled objects, which a typed map's class may need."""
        existing = (*self.known, *self.replaced)
        objects = [value.keys() for value in existing if isinstance(value, Mapping)]
        return set.intersection(*map(set, objects)) if objects else set()

    def _describe(self, kinds: set[str]) -> str:
        fields = ", ".join(sorted(map(str, self._fields())))
        of_fields = f" with the fields {fields}" if "objects" in kinds and fields else ""
        names = [_KINDS[kind].one if self.replaced else kind for kind in sorted(kinds)]
        existing = f"{' or '.join(names)}{of_fields}"
        under = f" under {self.key!r}" if self.replaced else ""
        return f"{self.where} holds {existing}{under}"

    def _refuse(self, data: bytes, kinds: set[str]) -> NoReturn:
        fields = self._fields()
        forms = " or ".join(
            "JSON with all of these fields" if kind == "objects" and fields else _KINDS[kind].form
            for kind in sorted(kinds)
        )
        typed = data.decode(errors="backslashreplace")
        shown = typed if len(typed) <= 40 else typed[:40] + "..."
        type_ = "text" if _from_json(data) is _NONE else "json"
        raise UsageError(
            f"{self._describe(kinds)}, but {shown!r} has a different type: write "
            f"{forms}, or pass --type {type_} to store it anyway (applications may fail to read "
            "it)"
        )


@contextlib.contextmanager
def encoding_errors() -> Iterator[None]:
    """Replace the library's advice on a value that the codec rejects with advice for a shell."""
    try:
        yield
    except UsageError as error:
        problem = getattr(error, UNSUPPORTED_VALUE, None)
        if problem is None:
            raise
        advice = "write it as a string, or use a resource with another --codec"
        raise UsageError(f"{problem}; {advice}") from None


_NONE = object()


def _from_msgpack(data: bytes) -> object:
    try:
        return unpack_value(data)
    except ValueError:
        return _NONE


def _from_json(data: bytes) -> object:
    """Decode stored JSON, or return `_NONE` if it is invalid or nested too deeply."""
    try:
        return loads(data, JSON_DEPTH_MAX, is_stored=True)
    except ValueError:
        return _NONE


def _json_sample(data: bytes) -> object:
    """Like `_from_json`, but a value that is too deep still counts, as an empty list or dict."""
    try:
        return loads(data, JSON_DEPTH_MAX, is_stored=True)
    except TooDeep:
        return {} if data.lstrip().startswith(b"{") else []
    except ValueError:
        return _NONE


def _with_float_tags(value: object) -> object:
    """Replace NaN and infinities with {"$float": ...}: JSON output would show them as null."""
    if isinstance(value, list):
        return [_with_float_tags(one) for one in value]
    if isinstance(value, dict):
        return {key: _with_float_tags(one) for key, one in value.items()}
    return to_form(value) if isinstance(value, float) else value


def _with_bytes(value: object) -> object:
    """The value with bytes in place of each {"base64": ...}, and floats for {"$float": ...}."""
    if isinstance(value, list):
        return [_with_bytes(one) for one in value]
    if not isinstance(value, dict):
        return value
    if (found := _untagged(value)) is not value:
        return found
    return {key: _with_bytes(one) for key, one in value.items()}


def _untagged(value: dict[Any, Any]) -> object:
    """Decode a {"base64": ...} or {"$float": ...} tag. Return any other object unchanged."""
    if len(value) == 1 and value.get("$float") in ("nan", "inf", "-inf"):
        return float(value["$float"])
    if value.keys() == {"base64"} and isinstance(value["base64"], str):
        with contextlib.suppress(ValueError):
            return base64.b64decode(value["base64"], validate=True)
    return value


def _objects(value: object) -> Iterator[dict[Any, Any]]:
    """Yield every dict within a value."""
    pending = [value]
    while pending:
        one = pending.pop()
        if isinstance(one, dict):
            yield one
            pending += one.values()
        elif isinstance(one, list):
            pending += one


def tag_doubt(value: object) -> str:
    """Return a warning if the value contains an object that --tagged reads as a tag, or ""."""
    for one in _objects(value):
        if len(one) == 1 and (tag := next(iter(one))) in ("$bytes", "$int", "$map", "$raw"):
            return f'stored with {{"{tag}": ...}} as an object: pass --tagged to read it as a tag'
    return ""


def _form_warning(typed: bytes, value: object) -> str:
    """Return a warning if this input would be read differently with --tagged, or ""."""
    if isinstance(value, str) or value == typed:
        return ""
    if doubt := tag_doubt(value):
        return doubt
    if (written := _from_json(typed)) != value and any(
        isinstance(_untagged(one), bytes) for one in _objects(written)
    ):
        return 'stored with bytes for {"base64": ...}: pass --tagged to keep that as an object'
    return ""


def _tagged(data: bytes) -> object:
    try:
        return loads(data)
    except ValueError as error:
        quoted = "with --tagged, a string needs quotes: '\"like this\"'"
        raise UsageError(f"the value is not valid JSON: {error}; {quoted}") from None


class ValueKind(NamedTuple):
    """A kind of value: its Python types, its singular name, and a hint on how to enter it."""

    types: tuple[type, ...]
    one: str
    form: str


_KINDS = {
    "strings": ValueKind((str,), "a string", "any text"),
    "bytes": ValueKind((bytes,), "bytes", '{"base64": "..."}'),
    "true or false": ValueKind((bool,), "true or false", "true or false"),
    "whole numbers": ValueKind((int,), "a whole number", "a whole number like 3"),
    "numbers": ValueKind((float,), "a number", "a number like 0.5"),
    "lists": ValueKind((list,), "a list", "a list like [1, 2]"),
    "objects": ValueKind((dict,), "an object", 'an object like {"name": "Ann"}'),
    "null": ValueKind((type(None),), "null", "null"),
}


def _kind(value: object) -> str:
    return next((name for name, kind in _KINDS.items() if type(value) in kind.types), "null")


def kind_name(value: object) -> str:
    """Return the type of a value as messages name it, such as "a list"."""
    return _KINDS[_kind(value)].one


def _is_truth(data: bytes) -> bool:
    """Return whether this is a boolean, also as Python spells it, or with `echo`'s newline."""
    return data.strip().lower() in (b"true", b"false")


def _reads_like(data: bytes) -> str:
    """Return the kind of value that `data` is in JSON, or "strings" if it is not valid JSON."""
    value = _json_sample(data)
    return "strings" if value is _NONE else _kind(value).removeprefix("whole ")


def _text(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError as error:
        raise UsageError(
            f"the value is not valid UTF-8 ({error.reason}): use --type bytes"
        ) from None


def _int(data: bytes) -> int:
    try:
        return int(_text(data))
    except ValueError:
        raise UsageError(f"{_text(data)[:40]!r} is not a whole number") from None


def _json(data: bytes) -> object:
    try:
        return loads(data, JSON_DEPTH_MAX)
    except TooDeep as error:
        limit = f"the limit for JSON is {JSON_DEPTH_MAX} levels"
        raise UsageError(f"{error}: {limit}. For a string, pass --type text") from None
    except json.JSONDecodeError as error:
        quoted = "a string needs quotes in JSON: '\"like this\"'"
        raise UsageError(f"the value is not valid JSON: {error}; {quoted}") from None
    except ValueError as error:
        raise UsageError(f"the value is not valid JSON: {error}") from None


_DECODERS: dict[Codec, Callable[[bytes], object]] = {"msgpack": _from_msgpack, "json": _from_json}
_SAMPLERS: dict[Codec, Callable[[bytes], object]] = {**_DECODERS, "json": _json_sample}
_PARSERS: dict[Type, Callable[[bytes], object]] = {
    "text": _text,
    "int": _int,
    "json": _json,
    "bytes": bytes,
}
