"""Notices patched methods of async proxies, which may need the event loop."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from types import FunctionType


class Methods:
    """The methods of a built-in proxy class, its bases, and the map that it may wrap."""

    def __init__(self, kinds: tuple[type, ...]) -> None:
        bases = {base for kind in kinds for base in kind.__mro__}
        self._namespaces = [vars(one) for one in bases if one.__module__.startswith("folkmoot.")]
        self._last: tuple[object, bool] = None, False
        """A copy of the namespaces, and the verdict on it."""

    def are_patched(self) -> bool:
        """Return whether application code has replaced any of them. Safe from any thread."""
        seen, verdict = self._last
        if seen != self._namespaces:
            copies = [one.copy() for one in self._namespaces]
            verdict = any(_is_foreign(*item) for one in copies for item in one.items())
            self._last = copies, verdict
        return verdict


_shared: Callable[[tuple[type, ...]], Methods] = cache(Methods)


def methods_of(proxy: object) -> Methods:
    """Return the methods that a direct call of this proxy can run."""
    return _shared((type(proxy), type(getattr(proxy, "__dict__", {}).get("_map", proxy))))


def _is_foreign(name: str, member: object) -> bool:
    if name.startswith("_") or isinstance(member, type | staticmethod):
        return False
    if type(member) is not FunctionType:
        return callable(member)
    module = member.__globals__.get("__name__", "")  # `functools.wraps` copies `__module__`
    return not module.startswith("folkmoot.")
