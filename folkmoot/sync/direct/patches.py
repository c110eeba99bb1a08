"""Detects async proxy methods that the application has replaced, for example with mocks.

A replacement may await anything, so it has to run in the event loop.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from operator import attrgetter
from types import FunctionType

DIRECT_METHODS = (
    *("get", "entry", "contains", "size"),
    *("set", "create", "replace", "get_and_set", "touch", "pop", "delete", "discard"),
    *("add", "get_and_add", "compare_and_set", "put", "publish", "hold", "acquire"),
    *("acquire_nowait", "allowance"),
)
"""The async proxy methods that a thread runs itself, or skips, when it bypasses the event loop."""


class Methods:
    """Checks the `DIRECT_METHODS` of a built-in proxy class, and of any map that it wraps, for
    patches.
    """

    def __init__(self, kinds: tuple[type, ...]) -> None:
        self.outer, self.inner = kinds
        owners = {"outer": self.outer} | ({} if self.inner is self.outer else {"inner": self.inner})
        paths = [
            f"{owner}.{name}"
            for owner, kind in owners.items()
            for name in DIRECT_METHODS
            if hasattr(kind, name)
        ]
        self._look_up = attrgetter("outer", "inner", *paths)
        self._last: tuple[object, bool] = None, False
        """The methods that the last check found, and whether any of them was patched."""

    def are_patched(self) -> bool:
        """Return whether application code has replaced any of the methods. Safe from any thread."""
        seen, verdict = self._last
        if seen != (found := self._look_up(self)):
            verdict = any(map(_is_foreign, found[2:]))
            self._last = found, verdict
        return verdict


_shared: Callable[[tuple[type, ...]], Methods] = cache(Methods)


def methods_of(proxy: object) -> Methods:
    """Return the cached object that checks this proxy's class for patched methods."""
    return _shared((type(proxy), type(getattr(proxy, "__dict__", {}).get("_map", proxy))))


def _is_foreign(member: object) -> bool:
    if type(member) is not FunctionType:
        return True
    # `__module__` would not reveal a wrapper, because `functools.wraps` copies it from the
    # original.
    module = member.__globals__.get("__name__", "")
    return not module.startswith("folkmoot.")
