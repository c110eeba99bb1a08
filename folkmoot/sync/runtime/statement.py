"""Cleans up after a `with` statement whose `__exit__` was interrupted.

A signal handler (Ctrl-C, Celery's soft time limit) can raise as `__exit__` is called, before its
first line, where no `try` can catch the exception. However, a `with` statement looks up `__exit__`
just before it calls `__enter__`, and keeps the result until the statement ends. `watched` therefore
returns a new callable for each lookup. If that callable is freed before `__exit__` has completed, a
weak reference callback runs the undo functions that `__enter__` registered with `unless_left`.

This does not protect an `ExitStack`, which looks up `__exit__` on the class, or code that calls
`__enter__` directly.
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


class Unwatched(Undo):
    """The result of `unless_left` outside a `with` statement. Its functions never run."""


class _Latest(threading.local):
    bound_exit: ref[partial[None]] | None = None
    """The callable that this thread's latest lookup of a `watched` `__exit__` returned."""


class _Watcher(ref[partial[None]]):
    """A weak reference that hashes by identity. A plain one cannot be hashed for the first time
    after its target has been freed.
    """

    __slots__ = ()
    __hash__ = object.__hash__


_LATEST = _Latest()
_WATCHED: dict[ref[partial[None]], tuple[Undo, int]] = {}
"""The undo functions and process ID of each open `with` statement, keyed by a weak reference to the
statement's `__exit__`. This registry takes the place of `weakref.finalize`.
"""


class _Exit:
    def __init__(self, function: Callable[..., None]) -> None:
        self._function = function

    def __get__(self, instance: object, owner: type | None = None) -> Callable[..., None]:
        if instance is None:
            return self._function
        # A bound method would not work: the interpreter unpacks and frees it before the call.
        bound_exit = partial(_leave, self._function, instance, [])
        _LATEST.bound_exit = ref(bound_exit)
        return bound_exit


def watched(function: F) -> F:
    """Decorate the `__exit__` of a class whose `__enter__` uses `unless_left`."""
    return cast("F", _Exit(function))


def unless_left(instance: object) -> Undo:
    """Return a list to which `__enter__` adds functions that run if `__exit__` does not complete.

    The functions can run in any thread, so they must not block. They must also be safe after
    `__exit__` has done some or all of its work.
    """
    latest, _LATEST.bound_exit = _LATEST.bound_exit, None
    bound_exit = None if latest is None else latest()
    if bound_exit is None or bound_exit.args[1] is not instance:
        return Unwatched()
    undo: Undo = []
    watcher = _Watcher(bound_exit, _undo)
    bound_exit.args[2].append(watcher)
    _WATCHED[watcher] = undo, os.getpid()
    return undo


def _leave(
    function: Callable[..., None], instance: object, watchers: list[Any], *exc_info: object
) -> None:
    try:
        function(instance, *exc_info)
    except GrantLost:  # `__exit__` reports a loss only after it has cleaned up
        _detach(watchers)
        raise
    _detach(watchers)


def _detach(watchers: list[Any]) -> None:
    # Free the weak references so that their callbacks never run: Python would discard an exception
    # that a signal handler raised during a callback.
    while watchers:
        _WATCHED.pop(watchers.pop(), None)


def _undo(watcher: ref[partial[None]]) -> None:
    undo, process = _WATCHED.pop(watcher, ([], 0))
    # A forked child must not release what its parent holds.
    if process == os.getpid() and not sys.is_finalizing():
        for function in undo:
            function()
