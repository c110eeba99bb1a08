"""The fields of attrs classes and dataclasses: which of them are stored, and which are compared.

Pure: no I/O, no clock, no randomness; only `resolve_names` changes the classes that it is given.
For `typed_values.py`, and imported only with it.

A LATE field is one that `__init__` does not take (`init=False`), which cattrs leaves out. It is
stored like any other, and set when the object has been made. Data may lack it. It is left to the
class where it is no part of the value: it is not compared, or its type has no plain form.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from functools import cache, partial
from typing import Any, ClassVar, Literal, TypeVar, get_args, get_origin, get_type_hints

import attrs
import cattrs

from folkmoot.core import lazy_attrs
from folkmoot.primitives.values.interruption import uninterrupted

ABSENT: Any = object()
"""The value of a late field that was never set, and the default of a field that has none."""
_MADE: Any = object()
"""The default of a field that has a factory."""


@lazy_attrs.frozen
class _Field:
    name: str
    is_late: bool
    is_compared: bool
    default: object


def has_fields(kind: object) -> bool:
    """Say whether it is an attrs class or a dataclass, perhaps with type arguments."""
    origin = get_origin(kind) or kind
    return isinstance(origin, type) and (attrs.has(origin) or dataclasses.is_dataclass(origin))


def field_types(kind: object) -> dict[str, object]:
    """Return the types of a class's fields; none where they cannot be told."""
    try:
        hints = get_type_hints(kind) if isinstance(kind, type) else {}
    except Exception:  # noqa: BLE001 - a name that is not defined, mostly
        return {}
    return {name: inner for name, inner in hints.items() if get_origin(inner) is not ClassVar}


def is_compared(kind: type, name: str) -> bool:
    """Say whether a field counts when two objects of its class are compared."""
    return any(field.name == name and field.is_compared for field in _fields(kind))


def resolve_names(kind: object) -> None:
    """In all classes that a type is made of, put the types in the place of quoted names.

    cattrs does so for `"list[Line]"`, but not for `list["Line"]`. This changes the `type` of the
    caller's fields, as `attrs.resolve_types` does.
    """
    waiting = [kind]
    for one in waiting:
        origin: Any = get_origin(one) or one
        types = field_types(origin) if has_fields(origin) else {}
        if types and attrs.has(origin):
            attrs.resolve_types(origin)
        elif types:
            whole = get_type_hints(origin, include_extras=True)
            for field in dataclasses.fields(origin):
                field.type = whole[field.name]
        waiting += [part for part in (*get_args(one), *types.values()) if part not in waiting]


class Fields:
    """Has a converter store late fields.

    With `is_brief` it leaves out fields that are at their default, so that the data of a value
    stays the same when its class gains one. Such data is for comparing, and is never stored.
    """

    def __init__(self, converter: cattrs.Converter, *, is_brief: bool) -> None:
        self._converter = converter
        # Looked up at the first value: a class may be made of itself, and has no hooks before.
        self._late = cache(partial(uninterrupted, self._late_types))
        self.stored: Callable[[Any], list[str]] = cache(self._stored_names)
        """The names of a class's fields that are stored."""
        converter.register_structure_hook_factory(_has_late, self._reader)
        converter.register_unstructure_hook_factory(_has_late, self._writer)
        if is_brief:
            converter.register_unstructure_hook_factory(has_fields, self._brief_writer)

    def _stored_names(self, kind: type) -> list[str]:
        return [*(field.name for field in _fields(kind) if not field.is_late), *self._late(kind)]

    def _late_types(self, kind: Any) -> dict[str, Any]:
        origin = get_origin(kind) or kind
        given = dict(zip(getattr(origin, "__parameters__", ()), get_args(kind), strict=False))
        hints = field_types(origin)
        types = {
            field.name: _filled(hints.get(field.name, Any), given)
            for field in _fields(kind)
            if field.is_late and field.is_compared
        }
        return {name: inner for name, inner in types.items() if self._has_form(inner)}

    def _has_form(self, kind: object) -> bool:
        if kind in (type(None), ...) or get_origin(kind) is Literal:
            return True
        try:
            self._converter.get_structure_hook(kind)
        except Exception:  # noqa: BLE001 - it comes from the caller's class
            return False
        return all(map(self._has_form, get_args(kind)))  # of `X | None`, cattrs looks at X later

    def _reader(self, kind: Any) -> Callable[[Any, Any], object]:
        make = self._converter.gen_structure_attrs_fromdict(kind)

        def read(data: Any, _: object) -> object:
            value = make(data, kind)
            for name, inner in self._late(kind).items():
                if name in data:  # and not by setattr: the class may be frozen
                    object.__setattr__(value, name, self._converter.structure(data[name], inner))
            return value

        return read

    def _writer(self, kind: Any) -> Callable[[object], dict[str, Any]]:
        take_apart = self._converter.gen_unstructure_attrs_fromdict(kind)

        def write(value: object) -> dict[str, Any]:
            data: dict[str, Any] = take_apart(value)
            for name, inner in self._late(kind).items():
                if (part := getattr(value, name, ABSENT)) is not ABSENT:
                    data[name] = self._converter.unstructure(part, unstructure_as=inner)
            return data

        return write

    def _brief_writer(self, kind: Any) -> Callable[[object], dict[str, Any]]:
        take_apart, hints = self._writer(kind), field_types(get_origin(kind) or kind)
        # A Literal may be all that tells the classes of a union apart.
        fields = [one for one in _fields(kind) if get_origin(hints.get(one.name)) is not Literal]

        def write(value: object) -> dict[str, Any]:
            data = take_apart(value)
            for field in fields:
                name, default = field.name, field.default
                if name not in data:
                    continue
                if default is _MADE:  # which is not called: it may give something else tomorrow
                    is_default = data[name] in ([], {})
                else:
                    part = getattr(value, name)
                    is_default = part == default and (type(part) is bool) == (type(default) is bool)
                if is_default:
                    del data[name]
            return data

        return write


def _fields(kind: Any) -> list[_Field]:
    kind = get_origin(kind) or kind
    found = []
    if attrs.has(kind):
        for one in attrs.fields(kind):
            default = ABSENT if one.default is attrs.NOTHING else one.default
            is_made = type(default) is type(attrs.Factory(list))
            found.append(_Field(one.name, not one.init, one.eq, _MADE if is_made else default))
        return found
    for one in dataclasses.fields(kind):
        default = ABSENT if one.default is dataclasses.MISSING else one.default
        is_made = one.default_factory is not dataclasses.MISSING
        found.append(_Field(one.name, not one.init, one.compare, _MADE if is_made else default))
    return found


def _has_late(kind: object) -> bool:
    return has_fields(kind) and any(field.is_late for field in _fields(kind))


def _filled(kind: Any, given: dict[object, object]) -> Any:
    """Return a type with its type variables replaced: by what is given, or else by Any."""
    if isinstance(kind, TypeVar):
        return given.get(kind, Any)
    variables = getattr(kind, "__parameters__", ()) if get_origin(kind) else ()
    return kind[tuple(given.get(one, Any) for one in variables)] if variables else kind
