"""Pickles of settings that load in earlier and later releases."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any, TypeVar

import attrs

T = TypeVar("T")


def portable(kind: type[T]) -> type[T]:
    """Make a keyword-only attrs class pickle as a constructor call that omits the defaults.

    A later release gives its additional settings their defaults. An earlier release loads the
    pickle unless it uses a setting that the release lacks. The constructor then raises an error
    that names the setting, whereas attrs' own format would drop it silently.
    """
    fields = partial(attrs.fields, kind)  # type: ignore[arg-type]

    def reduce(self: T, protocol: int) -> str | tuple[Any, ...]:
        if type(self) is not kind:  # a subclass may have another constructor
            return object.__reduce_ex__(self, protocol)
        values = ((field, getattr(self, field.name)) for field in fields())
        changed = {field.alias: value for field, value in values if value != _default(field)}
        return partial(kind, **changed), ()

    def set_state(self: T, state: Mapping[str, object]) -> None:
        """Load attrs' own format, which releases up to 0.5.0 wrote."""
        for field in fields():
            object.__setattr__(self, field.name, state.get(field.name, _default(field)))

    for name, method in ("__reduce_ex__", reduce), ("__setstate__", set_state):
        setattr(kind, name, method)
    return kind


def _default(field: attrs.Attribute[Any]) -> object:
    factory = getattr(field.default, "factory", None)
    return field.default if factory is None else factory()
