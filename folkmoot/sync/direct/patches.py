"""Detects async proxy methods that the application has replaced, for example with mocks.

A replacement may await anything, so it has to run in the event loop.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from operator import attrgetter
from types import FunctionType

from folkmoot.core.public_names import is_ours


class Methods:
    """Checks the public methods of a built-in proxy class for patches, and those of any proxy that
    it wraps.
    """

    def __init__(self, outer: type, inner: type) -> None:
        self._kind = outer
        # With two names at least, the result is always a tuple.
        self._look_up = attrgetter("__name__", "__name__", *_public_methods(outer))
        self._inner = None if inner is outer else _shared(inner, inner)
        self._last: tuple[object, bool] = None, False
        """The methods that the last check found, and whether any of them was patched."""

    def are_patched(self) -> bool:
        """Return whether application code has replaced any of the methods. Safe from any thread."""
        seen, verdict = self._last
        if seen != (found := self._look_up(self._kind)):
            verdict = any(map(_is_foreign, found[2:]))
            self._last = found, verdict
        return verdict or (self._inner is not None and self._inner.are_patched())


_shared: Callable[[type, type], Methods] = cache(Methods)


def methods_of(proxy: object) -> Methods:
    """Return the cached object that checks this proxy's class for patched methods."""
    return _shared(type(proxy), type(inner_proxy(proxy)))


def direct_methods_of(proxy: object) -> Methods | None:
    """Like `methods_of`, but return None if a custom class or codec needs the event loop."""
    if not is_ours(type(proxy)):
        return None
    inner = inner_proxy(proxy)
    # For a missing attribute, `getattr` would build an error message, which is slow.
    values = getattr(inner, "__dict__", {}).get("_values")
    if values is not None and not getattr(values, "_is_thread_safe", False):
        return None
    return _shared(type(proxy), type(inner))


def inner_proxy(proxy: object) -> object:
    """Return the map or counter that does a proxy's work, or else the proxy itself."""
    members = getattr(proxy, "__dict__", {})
    return members.get("_map", members.get("_counter", proxy))


def _public_methods(kind: type) -> list[str]:
    return [name for name in dir(kind) if name[0] != "_" and callable(getattr(kind, name))]


def _is_foreign(member: object) -> bool:
    if type(member) is not FunctionType:
        return True
    # `__module__` would not reveal a wrapper, because `functools.wraps` copies it from the
    # original.
    module = member.__globals__.get("__name__", "")
    return not module.startswith("folkmoot.")
