"""Converts values of a declared type, such as a dataclass or model, to plain data and back.

Pure: no I/O, no clock, no randomness. Imported only if a proxy has a `type=`, as it loads cattrs.

The caller supplies the type. Stored data never names a type, and never causes an import.

Decoding is strict: a field declared `int` rejects "12", True and 1.0. Stored fields that the class
lacks are ignored, and fields with a default may be missing, so that two versions of a program can
share a map.

An encoded value is immediately decoded again, and rejected if the round trip changes it. This is
needed because cattrs encodes any object that is iterable or has the right attributes, and because a
constructor may change a field each time it runs.

Types that plain data lacks are stored as follows:

    datetime, date, time, UUID, Decimal, paths, IP addresses    their standard string form
    timedelta                                                   seconds
    sets                                                        sorted lists
    enums                                                       values if plain, otherwise names
    numeric dict keys                                           strings

In a field with no declared type, or in a union with `str`, such a value would be read back as the
stored string or list, so it is rejected.
"""

from __future__ import annotations

import json
from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence, Set
from datetime import time, timedelta
from decimal import Decimal
from enum import Enum
from ipaddress import IPv4Address, IPv6Address
from typing import Any, get_args, get_origin, get_type_hints
from uuid import UUID

import cattrs
from cattrs.cols import is_namedtuple
from cattrs.gen import make_mapping_unstructure_fn
from cattrs.preconf.json import make_converter

from folkmoot.core.errors import UsageError
from folkmoot.core.protocol.codec_record import BUILT_IN_CODECS
from folkmoot.core.types import plain_scalar
from folkmoot.primitives.values.interruption import SafeThread, uninterrupted
from folkmoot.primitives.values.typed_errors import WrongType, problems_of
from folkmoot.primitives.values.typed_fields import (
    ABSENT,
    Fields,
    field_types,
    has_fields,
    is_compared,
    resolve_names,
)
from folkmoot.primitives.values.typed_models import (
    has_validators,
    is_model,
    is_pydantic_dataclass,
    model_items,
    register_models,
    validated_items,
    with_aliases,
)

_PLAIN = (int, float, str, bool, bytes)
_LEAVES = frozenset({*_PLAIN, type(None)})
_CONSTRUCTOR_HINT = ", as the class changes it each time it is made: do that before, in a function"
_TYPE_HINT = "declare its type, or convert the value"
_KEY_HINT = "declare the type of the keys, or use strings"
_LOST_ZONE = "the time would lose its zone: keep the zone's name in another field"
_PRINTED: tuple[type, ...] = (UUID, Decimal, IPv4Address, IPv6Address)


class Structure:
    """Converts the values of one type to plain data and back.

    The constructor raises UsageError if the type cannot be stored.
    """

    __slots__ = ("_brief", "_converter", "_exact", "_fields", "_kind", "_raw_bytes")

    def __init__(self, kind: Any, *, raw_bytes: bool) -> None:
        if isinstance(kind, str):
            if kind in BUILT_IN_CODECS:
                raise UsageError(f"type={kind!r} is not a type: did you mean codec={kind!r}?")
            raise UsageError(f"type={kind!r} is not a type: pass a class such as str, or omit it")
        resolve_names(kind)
        self._kind = kind
        self._exact = isinstance(kind, type) and has_fields(kind)
        self._raw_bytes = raw_bytes
        self._converter, self._fields = _converter(raw_bytes, is_brief=False)
        self._brief: cattrs.Converter | None = None
        error = self._refusal(kind)
        if error is not None:
            field, wrong = self._unsupported_field(kind)
            why = str(error)
            if isinstance(error, cattrs.StructureHandlerNotFoundError):
                why = f"{wrong!r} has no form as plain data"
            if isinstance(wrong, type) and has_fields(wrong) and not field_types(wrong):
                why = f"{wrong!r} names a type that its module does not define"
            where = f"field {field}: " if field else ""
            raise UsageError(
                f"type={kind!r} cannot be stored: {where}{why}; use one that has (see "
                "docs/primitives/serialization.md; pydantic's own types need a BaseModel), or a "
                "codec with encode and decode"
            ) from error

    def take_apart(self, value: object) -> object:
        """Return the value as plain data. Raises TypeError for a value of another type."""
        kind = self._kind
        if self._exact and type(value) is not kind:
            # Reject subclasses too, because encoding would silently drop the fields that they add.
            raise TypeError(f"exactly {kind.__qualname__} is needed")
        if hasattr(kind, "__required_keys__"):  # a TypedDict, also of typing_extensions
            _need(dict, value)
        elif isinstance(kind, type) and kind is not Any and not self._exact:
            _need(kind, plain_scalar(value) if kind in _PLAIN else value)
        try:
            return self._converter.unstructure(value, unstructure_as=kind)
        except KeyError as error:  # of a TypedDict
            raise TypeError(f"key {error} is missing") from error

    def put_together(self, data: object) -> object:
        """Return the value that plain data describes. Raises ValueError saying what is wrong."""
        try:
            return self._converter.structure(data, self._kind)
        except Exception as error:
            raise ValueError(problems_of(error, self._kind)) from error

    def essence(self, data: object) -> object:
        """Return a canonical form of `data` for comparisons.

        In attrs classes and dataclasses, fields at their default are omitted, so equal values match
        even if different versions of the class wrote them. `Literal` fields, and nonempty values
        from a default factory, are kept.
        """
        if self._brief is None:
            self._brief, _ = _converter(self._raw_bytes, is_brief=True)
        return self._brief.unstructure(self.put_together(data), unstructure_as=self._kind)

    def check(self, value: object, data: object) -> None:
        """Raise TypeError unless decoding `data` reproduces `value`."""
        try:
            back = self.put_together(data)
        except ValueError as error:
            raise TypeError(f"it could not be read back: {error}") from error
        loss = self._loss(value, back)
        if loss:
            raise TypeError(f"${loss}")

    def _loss(self, value: Any, back: Any) -> str:
        """Describe where and how the decoded `back` differs from `value`, or return ""."""
        if type(value) is not type(back) and type(back) in _LEAVES:
            value = plain_scalar(value)
        kind = type(value)
        if kind in _LEAVES and kind is type(back) and value == back:
            return ""
        if is_model(kind):
            return self._loss_of_model(value, back)
        if isinstance(value, Mapping) and isinstance(back, Mapping):
            return self._loss_of_items(value, back)
        if _are_alike_collections(value, back):
            return self._loss_of_elements(value, back)
        if kind is type(back):
            return self._loss_of_fields(value, back) if has_fields(kind) else _change(value, back)
        return "" if not has_fields(kind) and value == back else _other_type(value, back)

    def _loss_of_model(self, value: Any, back: object) -> str:
        # Allow subclasses: a generic model `Box(...)` can be read back as its subclass `Box[int]`.
        if not isinstance(back, type(value)):
            return _other_type(value, back)
        found = model_items(back)
        items = model_items(value).items()
        losses = {name: self._loss(item, found.get(name, ABSENT)) for name, item in items}
        if not any(losses.values()):
            return ""
        # pydantic validates neither defaults nor assignments. Such a field may come back as its
        # validation makes it, provided that validating it again changes nothing more.
        once, twice = validated_items(value), validated_items(back)
        for name, loss in losses.items():
            if loss and not (
                _may_be_unvalidated(value, name, loss)
                and name in found.keys() & once.keys() & twice.keys()
                and not (
                    self._loss(once[name], found[name]) or self._loss(found[name], twice[name])
                )
            ):
                return f".{name}{loss}"
        return ""

    def _loss_of_fields(self, value: object, back: object) -> str:
        for name in self._fields.stored(type(value)):
            loss = self._loss(getattr(value, name, ABSENT), getattr(back, name, ABSENT))
            if loss and (is_compared(type(value), name) or not loss.endswith(_CONSTRUCTOR_HINT)):
                return f".{name}{loss}"
        return ""

    def _loss_of_items(self, value: Mapping[Any, Any], back: Mapping[Any, Any]) -> str:
        if len(back) > len(value):
            return f": of {len(value)} items, {len(back)} would come back"
        for key, item in value.items():
            if key not in back:
                return (
                    f": a key of type {type(key).__qualname__} would come back as another, or not "
                    f"at all: {_KEY_HINT}"
                )
            if loss := self._loss(item, back[key]):
                return f"[{key!r}]{loss}"
        if isinstance(value, OrderedDict) and isinstance(back, OrderedDict) and [*value] != [*back]:
            return ": its keys would come back in another order: use MessagePack, or a list"
        return ""

    def _loss_of_elements(self, value: Any, back: Any) -> str:
        if len(value) != len(back):
            return f": of {len(value)} elements, {len(back)} would come back"
        if isinstance(value, Set):
            if value == back:
                return ""
            plain = self._converter.unstructure
            value, back = (sorted(one, key=lambda item: repr(plain(item))) for one in (value, back))
        for position, pair in enumerate(zip(value, back, strict=True)):
            if loss := self._loss(*pair):
                return f"[{position}]{loss}"
        return ""

    def field_refused(self, value: object, encode: Callable[[object], bytes]) -> str:
        """Return the name of the field that keeps `value` from being encoded, or "" if none."""
        if not self._exact or type(value) is not self._kind:
            return ""
        stored = self._fields.stored(self._kind)
        for name, kind in field_types(self._kind).items():
            if name not in stored:
                continue
            try:
                encode(self._converter.unstructure(getattr(value, name), unstructure_as=kind))
            except Exception:  # noqa: BLE001 - whatever it is, the value was refused for it
                return name
        return ""

    def _refusal(self, kind: object) -> Exception | None:
        """Return the error that keeps cattrs from converting a type, or None if it is supported."""
        try:
            self._converter.get_structure_hook(kind)
            self._converter.get_unstructure_hook(kind)
        except Exception as error:  # noqa: BLE001 - it comes from the caller's class
            return error
        return None

    def _unsupported_field(self, kind: object) -> tuple[str, object]:
        """Return the path and type of the field that makes `kind` unsupported.

        A breadth-first search finds the first unsupported type whose components are all supported.
        """
        waiting: list[tuple[str, object]] = [("", kind)]
        for path, whole in waiting:
            prefix = f"{path}." if path else ""
            parts = [(prefix + name, part) for name, part in field_types(whole).items()]
            parts += [(path, part) for part in get_args(whole) if not isinstance(part, list)]
            refused = [(where, part) for where, part in parts if self._refusal(part) is not None]
            if not refused:
                return path, whole
            # Skip types that were already visited, because a class may refer to itself.
            seen = [part for _, part in waiting]
            waiting += [(where, part) for where, part in refused if part not in seen]
        return "", kind


def _may_be_unvalidated(model: Any, name: str, loss: str) -> bool:
    """Return whether a field's `loss` has another explanation than a validator that ran twice."""
    is_converted = loss.endswith((_TYPE_HINT, _KEY_HINT))
    kind: type = type(model)
    return is_converted or name not in model.model_fields_set or not has_validators(kind)


def _other_type(value: object, back: object) -> str:
    names = type(value).__qualname__, type(back).__qualname__
    return f": {names[0]} would come back as {names[1]}: {_TYPE_HINT}"


def _change(value: Any, back: Any) -> str:
    """Describe how a scalar changed in a round trip, or return "" if it did not."""
    if hasattr(value, "get_secret_value") and value != back:
        return ": the secret would be stored masked; add a field serializer that reveals it"
    if isinstance(value, time) and value.tzinfo is not None and back.tzinfo is None:
        return f": {_LOST_ZONE}"  # the two are equal if the zone's offset depends on the date
    # Comparing these says nothing: NaN, an hour that daylight saving repeats, and objects without
    # `__eq__` do not equal their own copies.
    has_no_equal = value != value or hasattr(value, "fold") or _is_unique(value)
    if value == back or (has_no_equal and str(value) == str(back)):
        return ""
    return f": this {type(value).__qualname__} would come back as another{_CONSTRUCTOR_HINT}"


def _is_unique(value: object) -> bool:
    return type(value).__eq__ is object.__eq__


def _are_alike_collections(value: object, back: object) -> bool:
    """Return whether two collections are of one kind. Lists and tuples stand for each other."""
    if isinstance(value, Sequence) and type(value) is type(back):
        return not isinstance(value, str | bytes | bytearray)
    return any(isinstance(value, kind) and isinstance(back, kind) for kind in (Set, list | tuple))


def _converter(raw_bytes: bool, *, is_brief: bool) -> tuple[cattrs.Converter, Fields]:
    converter = make_converter(unstruct_collection_overrides={Set: _in_order})
    for kind in _PLAIN:
        # For JSON, keep cattrs's own hooks, which encode bytes as text.
        if raw_bytes or kind is not bytes:
            converter.register_structure_hook(kind, _strict)
            converter.register_unstructure_hook(kind, _checked(kind))
    # Convert an int in a float field, so that 1 and 1.0 have the same encoding.
    converter.register_unstructure_hook(float, _checked(float, float))
    for printed in _PRINTED:
        converter.register_structure_hook(printed, _from_text)
        converter.register_unstructure_hook(printed, _checked(printed, str))
    converter.register_structure_hook(time, lambda value, _: time.fromisoformat(value))
    converter.register_unstructure_hook(time, _checked(time, _time_as_text))
    converter.register_structure_hook(timedelta, _from_seconds)
    converter.register_unstructure_hook(timedelta, _checked(timedelta, _to_seconds))
    converter.register_structure_hook_factory(_is_stored_by_name, lambda _: _from_name)
    converter.register_unstructure_hook_factory(_is_stored_by_name, lambda _: _to_name)
    converter.register_unstructure_hook_factory(_has_number_keys, _write_number_keys)
    _resolve_named_tuples(converter)
    _look_through_qualifiers(converter)
    fields = Fields(converter, is_brief=is_brief)
    _need_containers(converter)
    register_models(converter)
    _choose_hooks_uninterrupted(converter)
    return converter, fields


def _choose_hooks_uninterrupted(converter: cattrs.Converter) -> None:
    """Make cattrs choose the hooks for new types in a thread that runs no signal handlers.

    Register this last, so that it takes precedence over the other hook factories.

    cattrs ignores any exception while it chooses a hook, and would then keep the wrong one.
    """

    def is_exposed(_: object) -> bool:
        return SafeThread.is_elsewhere()

    converter.register_structure_hook_factory(
        is_exposed, lambda kind: uninterrupted(converter.get_structure_hook, kind)
    )
    converter.register_unstructure_hook_factory(
        is_exposed, lambda kind: uninterrupted(converter.get_unstructure_hook, kind)
    )


def _resolve_named_tuples(converter: cattrs.Converter) -> None:
    """Register hooks that resolve the field types of named tuples.

    cattrs does not resolve them in modules that use `from __future__ import annotations`.
    """

    def plain(kind: object) -> object:
        return tuple[tuple(get_type_hints(kind).values())]  # type: ignore[misc]

    def read(kind: Any) -> Callable[[object, object], object]:
        hook = converter.get_structure_hook(plain(kind))
        return lambda data, _: kind(*hook(data, plain(kind)))

    converter.register_structure_hook_factory(is_namedtuple, read)
    converter.register_unstructure_hook_factory(
        is_namedtuple, lambda kind: converter.get_unstructure_hook(plain(kind))
    )


def _look_through_qualifiers(converter: cattrs.Converter) -> None:
    """Treat a TypedDict's `ReadOnly[X]`, `Required[X]` and `NotRequired[X]` as plain `X`."""

    def is_qualified(kind: object) -> bool:
        # Compare names, because ReadOnly comes from typing_extensions before Python 3.13.
        return getattr(get_origin(kind), "_name", "") in ("ReadOnly", "Required", "NotRequired")

    converter.register_structure_hook_func(
        is_qualified, lambda data, kind: converter.structure(data, get_args(kind)[0])
    )
    converter.register_unstructure_hook_factory(
        is_qualified, lambda kind: converter.get_unstructure_hook(get_args(kind)[0])
    )


def _need_containers(converter: cattrs.Converter) -> None:
    """Require a dict to decode an object or mapping, and a list to decode a sequence or set.

    Otherwise cattrs would decode a string as a list of characters, or as an object whose fields all
    have defaults. For a class with required fields, its error would blame one field, although the
    whole value has the wrong type.
    """
    # The types whose original hook is being looked up, and which must not be wrapped again.
    wrapped: set[object] = set()

    def is_container(kind: object) -> bool:
        return kind not in wrapped and _container_of(kind) is not None

    def wrap(kind: object) -> Callable[[object, object], object]:
        container = _container_of(kind)
        assert container is not None, f"{kind} was taken for a container"
        wrapped.add(kind)
        try:
            structure = converter.get_structure_hook(kind, cache_result=False)
        finally:
            wrapped.discard(kind)
        if _has_number_keys(kind):
            structure = _read_number_keys(structure)
        elif is_pydantic_dataclass(kind):
            structure = with_aliases(kind, structure)

        def hook(data: object, _: object) -> object:
            if not isinstance(data, container):
                there, needed = _NAMES.get(type(data), "something else"), _NAMES[container]
                raise WrongType(f"the whole value is {there}, and {needed} is needed")
            return structure(data, kind)

        return hook

    converter.register_structure_hook_factory(is_container, wrap)


_NAMES: dict[type, str] = {
    str: "a text",
    bytes: "bytes",
    bool: "true or false",
    int: "a number",
    float: "a number",
    type(None): "None",
    list: "a list",
    dict: "an object with fields",
}


def _container_of(kind: object) -> type | None:
    """Return the container that represents a type in plain data: dict, list or None."""
    origin = get_origin(kind) or kind
    if not isinstance(origin, type) or issubclass(origin, str | bytes | bytearray):
        return None
    if has_fields(origin) or issubclass(origin, Mapping):
        return dict
    return list if issubclass(origin, Sequence | Set) else None


def _same(value: object) -> Any:
    return value


def _checked(kind: type, write: Callable[[Any], object] = _same) -> Callable[[object], object]:
    """Return an encoding hook that rejects values of the wrong type, which could not be decoded.

    An enum member is encoded as its value, without a check.
    """

    def check(value: object) -> object:
        if isinstance(value, Enum):
            return value.value
        if type(value) is not kind:
            value = plain_scalar(value)
        _need(kind, value)
        return write(value)

    return check


def _strict(value: Any, kind: Any) -> object:
    if kind not in _PLAIN:
        # Hooks also apply to subclasses, so `kind` can be an enum based on a plain type.
        return kind(value)
    _need(kind, value)
    return float(value) if kind is float else value


def _need(kind: type, value: object) -> None:
    if type(value) is kind or (kind is float and type(value) is int):
        return
    if kind in _PLAIN or not isinstance(value, kind):
        raise WrongType(f"{kind.__qualname__} is needed, not {type(value).__qualname__}")


def _from_text(value: Any, kind: Any) -> Any:
    _need(str, value)
    return kind(value)


def _time_as_text(value: time) -> str:
    if value.tzinfo is not None and value.utcoffset() is None:
        raise ValueError(_LOST_ZONE)
    return value.isoformat()


def _to_seconds(value: timedelta) -> float:
    seconds = value.total_seconds()
    if timedelta(seconds=seconds) != value:
        raise ValueError("the timedelta is so long that it cannot be told to the microsecond")
    return seconds


def _from_seconds(value: Any, _: object) -> timedelta:
    _need(float, value)
    return timedelta(seconds=value)


def _is_stored_by_name(kind: Any) -> bool:
    """Return whether `kind` is an enum with values that a round trip could change, like tuples."""
    is_enumeration = isinstance(kind, type) and issubclass(kind, Enum)
    return is_enumeration and not all(isinstance(member.value, _PLAIN) for member in kind)


def _from_name(value: object, kind: Any) -> object:
    return kind[value]


def _to_name(value: Any) -> object:
    _need(Enum, value)
    return value.name


def _has_number_keys(kind: object) -> bool:
    """Return whether `kind` is a mapping with numeric keys, which are stored as strings."""
    if not issubclass(get_origin(kind) or object, Mapping):
        return False
    key = get_args(kind)[0]
    # Unwrap a NewType.
    key = getattr(key, "__supertype__", key)
    if isinstance(key, type) and issubclass(key, Enum):
        return all(isinstance(member.value, int | float) for member in key)
    return isinstance(key, type) and issubclass(key, (int, float))


def _read_number_keys(
    structure: Callable[[object, object], object],
) -> Callable[[Any, object], object]:
    def read(data: Mapping[str, object], kind: object) -> object:
        return structure({json.loads(key): value for key, value in data.items()}, kind)

    return read


def _write_number_keys(kind: object, converter: cattrs.Converter) -> Callable[[object], object]:
    unstructure = make_mapping_unstructure_fn(kind, converter, dict)

    def write(value: Any) -> dict[str, object]:
        return {json.dumps(key): item for key, item in unstructure(value).items()}

    return write


def _in_order(items: Set[object]) -> list[object]:
    # Equal sets become equal bytes, whatever the order in which they hash.
    return sorted(items, key=repr)
