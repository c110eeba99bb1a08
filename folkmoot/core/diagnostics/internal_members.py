"""Marks the members of a public class that only the library calls.

Pure: no I/O, no clock, no randomness.

Such members have no leading underscore, because other modules of the library call them. They are
omitted from `dir()` of an instance, which interactive shells complete from, and from the API
reference. `dir()` of the class still has them: that would take a metaclass, which can break users'
subclasses.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar, cast

C = TypeVar("C", bound=type)

_NAMES: dict[type, tuple[str, ...]] = {}


def internal(*names: str) -> Callable[[C], C]:
    """Return a class decorator that hides these members, also in subclasses. Apply it last."""

    def mark(kind: C) -> C:
        _NAMES[kind] = names
        cast("Any", kind).__dir__ = _visible_members
        return kind

    return mark


def internal_members(kind: type) -> set[str]:
    """Return the names that a class and its bases have marked as internal."""
    return {name for base in kind.__mro__ for name in _NAMES.get(base, ())}


def _visible_members(self: object) -> set[str]:
    return set(object.__dir__(self)) - internal_members(type(self))
