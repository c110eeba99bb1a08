"""The fields of attrs classes and dataclasses: which of them are stored, and which are compared.

Pure: no I/O, no clock, no randomness; only `resolve_names` changes the classes that it is given.
For `typed_values.py`, and imported only with it.

A *late* field is one that `__init__` does not take (`init=False`). cattrs omits such fields, but
the hooks here store them and assign them after construction. Stored data may lack a late field. A
late field is not stored if it is excluded from comparisons, or if its type cannot be converted to
plain data.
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
"""Stands for the value of a field that was never assigned, and for a missing default."""
_FACTORY: Any = object()
"""A marker that stands for the default of a field with a default factory."""


@lazy_attrs.frozen
class _Field:
    name: str
    is_late: bool
    is_compared: bool
    default: object


def has_fields(kind: object) -> bool:
    """Return whether `kind` is an attrs class or a dataclass, possibly with type arguments."""
    origin = get_origin(kind) or kind
    return isinstance(origin, type) and (attrs.has(origin) or dataclasses.is_dataclass(origin))


def field_types(kind: object) -> dict[str, object]:
    """Return the types of a class's fields, or an empty dict if they cannot be resolved."""
    try:
        hints = get_type_hints(kind) if isinstance(kind, type) else {}
    except Exception:  # noqa: BLE001 - a name that is not defined, mostly
        return {}
    return {name: inner for name, inner in hints.items() if get_origin(inner) is not ClassVar}


def is_compared(kind: type, name: str) -> bool:
    """Return whether a field counts when two objects of its class are compared."""
    return any(field.name == name and field.is_compared for field in _fields(kind))


def resolve_names(kind: object) -> None:
    """Resolve quoted type names in the fields of every class that `kind` refers to.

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
    """Registers the cattrs hooks that store and restore `init=False` fields.

    With `is_brief`, the converter omits fields that have their default value, so a value's data
    stays the same when its class gains such a field. That data is only compared, never stored.
    """

    def __init__(self, converter: cattrs.Converter, *, is_brief: bool) -> None:
        self._converter = converter
        # Resolve the types of `init=False` fields on first use, because cattrs has no hooks for a
        # recursive class before then.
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
        # Check the type arguments too: for `X | None`, cattrs looks up X only when it is used.
        return all(map(self._has_form, get_args(kind)))

    def _reader(self, kind: Any) -> Callable[[Any, Any], object]:
        make = self._converter.gen_structure_attrs_fromdict(kind)

        def read(data: Any, _: object) -> object:
            value = make(data, kind)
            for name, inner in self._late(kind).items():
                # Bypass the class's `__setattr__`, because the class may be frozen.
                if name in data:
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
        # Keep Literal fields even at their default: they may be all that identifies a union member.
        fields = [one for one in _fields(kind) if get_origin(hints.get(one.name)) is not Literal]

        def write(value: object) -> dict[str, Any]:
            data = take_apart(value)
            for field in fields:
                name, default = field.name, field.default
                if name not in data:
                    continue
                # Do not call the default factory, whose result may vary. Treat the field as having
                # its default only if it is an empty container.
                if default is _FACTORY:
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
            has_factory = type(default) is type(attrs.Factory(list))
            found.append(
                _Field(one.name, not one.init, one.eq, _FACTORY if has_factory else default)
            )
        return found
    for one in dataclasses.fields(kind):
        default = ABSENT if one.default is dataclasses.MISSING else one.default
        has_factory = one.default_factory is not dataclasses.MISSING
        found.append(
            _Field(one.name, not one.init, one.compare, _FACTORY if has_factory else default)
        )
    return found


def _has_late(kind: object) -> bool:
    return has_fields(kind) and any(field.is_late for field in _fields(kind))


def _filled(kind: Any, given: dict[object, object]) -> Any:
    """Return a type with its type variables replaced from `given`, or by Any if missing there."""
    if isinstance(kind, TypeVar):
        return given.get(kind, Any)
    variables = getattr(kind, "__parameters__", ()) if get_origin(kind) else ()
    return kind[tuple(given.get(one, Any) for one in variables)] if variables else kind
