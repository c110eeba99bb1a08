"""`attrs.define` and `attrs.frozen`, with the methods generated when a class is first used.

Pure: no I/O, no clock, no randomness.

attrs compiles source code for each class, which takes as long as importing two small modules, and a
program uses few of our classes. These decorators create only the slotted class, with a `Deferred`
in the place of each generated member. The first look-up of one replaces them all with attrs' own,
so a class that is in use costs nothing extra.

Completing a class reads no file and takes no lock. It can be interrupted or run in two threads at
once, and it works after a fork or after the installation was deleted.

Every field needs an annotation. `super()` without arguments and `cached_property` need plain attrs.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import attrs

_GENERATED = (
    *("__init__", "__repr__", "__getstate__", "__setstate__", "__replace__", "__match_args__"),
    *("__attrs_attrs__", "__setattr__"),
)
_ABSENT = object()


class Deferred:
    """A placeholder for a class member that attrs has not generated yet."""

    __slots__ = ("_completion", "_name")

    def __init__(self, completion: _Completion, name: str) -> None:
        self._completion, self._name = completion, name

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        kind, member = self._completion.run(), self.member()
        if member is _ABSENT:
            return getattr(super(kind, owner if instance is None else instance), self._name)
        return member.__get__(instance, owner) if hasattr(member, "__get__") else member

    def member(self) -> Any:
        """Return the actual member, or `_ABSENT` if attrs generates none."""
        return self._completion.members().get(self._name, _ABSENT)


class _DeferredProperties(Deferred):
    """Also forwards attribute access, because `attrs.inspect()` bypasses `__get__`."""

    __slots__ = ()

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):  # `abc` probes every member of a new class
            raise AttributeError(name)
        return getattr(self.member(), name)


class _Completion:
    """Completes a class: attrs builds a second copy, whose generated members are copied over."""

    __slots__ = ("_attrs_class", "_build", "kind")
    kind: type

    def __init__(self, build: Callable[[], type]) -> None:
        self._build = build
        self._attrs_class: type | None = None

    def members(self) -> dict[str, Any]:
        if self._attrs_class is None:
            self._attrs_class = self._build()
        return dict(vars(self._attrs_class))

    def run(self) -> type:
        kind = self.kind
        for name, member in self.members().items():
            if name not in vars(kind):
                setattr(kind, name, member)
        for name, deferred in vars(kind).copy().items():
            if not isinstance(deferred, Deferred):
                continue
            if (member := deferred.member()) is not _ABSENT:
                setattr(kind, name, member)
            else:
                with suppress(AttributeError):  # another thread has already deleted it
                    delattr(kind, name)
        return kind


def _define(body: type | None = None, /, **options: Any) -> Any:
    if body is None:
        return partial(_define, **options)
    fields = [name for name, hint in body.__annotations__.items() if "ClassVar" not in str(hint)]
    slots = [*fields, "__weakref__"] if options.get("weakref_slot", True) else fields
    inherited = {name for base in body.__mro__[1:] for name in vars(base).get("__slots__", ())}
    if any(base.__weakrefoffset__ for base in body.__bases__):
        inherited.add("__weakref__")
    omitted = {*fields, "__dict__", "__weakref__"}

    generated = [*_GENERATED]
    if options.get("frozen"):
        generated.append("__delattr__")
    if options.get("eq", True):  # with `__eq__` alone, Python makes the class unhashable
        generated += ["__eq__", "__ne__", *(["__hash__"] if options.get("frozen") else [])]
    completion = _Completion(partial(attrs.define, body, **options))
    completion.kind = type(body)(
        body.__name__,
        body.__bases__,
        {
            **{name: Deferred(completion, name) for name in generated},
            "__attrs_props__": _DeferredProperties(completion, "__attrs_props__"),
            **{name: member for name, member in vars(body).items() if name not in omitted},
            "__qualname__": body.__qualname__,
            "__slots__": tuple(name for name in slots if name not in inherited),
        },
    )
    return completion.kind


if TYPE_CHECKING:
    from attrs import define as define
    from attrs import frozen as frozen
else:
    define = _define
    frozen = partial(_define, frozen=True)
