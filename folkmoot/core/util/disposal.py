"""Frees large collections in steps, between a server's turns.

Pure: no I/O, no clock, no randomness. Only unreachable data comes here, so no result depends on it.

Dropping the last reference to a million objects frees them all in one call. A large collection's
finalizer therefore leaves its contents here, whether it was cleared, deleted or replaced.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import compress
from operator import attrgetter
from typing import Any, TypeVar

T = TypeVar("T")

STEP_ITEMS = 4096
"""About how many objects one step handles."""

_pending: deque[Iterator[None]] = deque()
_servers: list[bool] = []
"""One `True` for each server in this process. They may run in different threads."""


class Disposable:
    """Base class of objects that leave work to a server when they become unreachable."""

    _on_collection: Callable[[], object] = int
    # This finalizer runs only C functions. In a `def __del__`, a signal handler could run, and
    # Python would discard its exception.
    __del__ = property(attrgetter("_on_collection"))

    def _dispose_by(self, steps: Iterator[None]) -> None:
        """Do what `dispose` does, once this object is freed. `steps` must not refer to it."""
        self._on_collection = partial(_pending.extend, compress([steps], _servers))


class DeferredFree(list[T]):
    """A list of containers, which are freed one at a time after it has become unreachable."""

    __slots__ = ()

    def __del__(self) -> None:
        dispose(emptying(self[:], 1))


def dispose(steps: Iterator[None]) -> None:
    """Have a server run these steps. Without one, Python frees their data as usual."""
    if _servers:
        _pending.append(steps)


def emptying(items: list[Any], count: int) -> Iterator[None]:
    """Empty a list, `count` items in each step."""
    while items:
        del items[-count:]
        yield


def step() -> bool:
    """Run one step. Return False if there was none."""
    try:
        steps = _pending.popleft()
    except IndexError:
        return False
    for _ in steps:
        _pending.appendleft(steps)
        break
    return True


@contextmanager
def in_steps() -> Iterator[None]:
    """Defer freeing during the block, which must call `step` regularly."""
    _servers.append(True)
    try:
        yield
    finally:
        _servers.pop()
        if not _servers:
            _pending.clear()
