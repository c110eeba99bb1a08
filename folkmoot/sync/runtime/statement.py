"""A `with` statement that is over, though its `__exit__` has not done its work.

A signal's handler (Ctrl-C, Celery's soft time limit) may raise as `__exit__` is called, before its
first line, where no `try` can be. But the statement looks `__exit__` up just before it calls
`__enter__`, and holds what it has found for as long as it runs. So each statement is given an
object of its own, and when that is freed without having returned, what was entered is undone.

Not for an ExitStack, which looks at the class, nor for those who call `__enter__` themselves.
"""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar, cast
from weakref import ref

from folkmoot.core.errors import GrantLost

F = TypeVar("F", bound=Callable[..., None])
Undo = list[Callable[[], object]]


class _Latest(threading.local):
    bound_exit: ref[partial[None]] | None = None
    """What this thread has last found as an `__exit__`."""


class _Watcher(ref[partial[None]]):
    """A weak reference that can be looked up after its death, even if it was never hashed."""

    __slots__ = ()
    __hash__ = object.__hash__


_LATEST = _Latest()
_WATCHED: dict[ref[partial[None]], tuple[Undo, int]] = {}
"""The open statements, each with its process. It does for them what `weakref.finalize` would."""


class _Exit:
    def __init__(self, function: Callable[..., None]) -> None:
        self._function = function

    def __get__(self, instance: object, owner: type | None = None) -> Callable[..., None]:
        if instance is None:
            return self._function
        # No bound method: the interpreter takes that apart, and frees it, before it is called.
        bound_exit = partial(_leave, self._function, instance, [])
        _LATEST.bound_exit = ref(bound_exit)
        return bound_exit


def watched(function: F) -> F:
    """Decorate the `__exit__` of a class whose `__enter__` uses `unless_left`."""
    return cast("F", _Exit(function))


def unless_left(instance: object) -> Undo:
    """Return a list for `__enter__` to add to: what is called if `__exit__` does not return.

    That may be in any thread, so it must not wait; and after `__exit__` has done all or a part.
    """
    latest, _LATEST.bound_exit = _LATEST.bound_exit, None
    bound_exit = None if latest is None else latest()
    undo: Undo = []
    if bound_exit is not None and bound_exit.args[1] is instance:
        watcher = _Watcher(bound_exit, _undo)
        bound_exit.args[2].append(watcher)
        _WATCHED[watcher] = undo, os.getpid()
    return undo


def _leave(
    function: Callable[..., None], instance: object, watchers: list[Any], *exc_info: object
) -> None:
    try:
        function(instance, *exc_info)
    except GrantLost:  # it has done its work
        _detach(watchers)
        raise
    _detach(watchers)


def _detach(watchers: list[Any]) -> None:
    while watchers:  # freed, so that no callback runs in which a signal's exception would be lost
        _WATCHED.pop(watchers.pop(), None)


def _undo(watcher: ref[partial[None]]) -> None:
    undo, process = _WATCHED.pop(watcher, ([], 0))
    if process == os.getpid() and not sys.is_finalizing():  # a fork holds nothing of its parent's
        for function in undo:
            function()
