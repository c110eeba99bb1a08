"""The `with` blocks that enclose a call.

A grant belongs to no task or thread. What matters for re-entry, deadlock detection and calls that
name no grant is whether the calling code runs inside the grant's block. For a task that means that
the task entered the block. For threads, `sync/runtime/blocks.py` decides and sets `ENCLOSING`.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextvars import ContextVar
from types import FrameType
from typing import Generic, TypeVar

from folkmoot.runtime.backend import caller

T = TypeVar("T")

ENCLOSING: ContextVar[Sequence[object]] = ContextVar("folkmoot_enclosing", default=())
"""The claims and other objects whose `with` blocks the calling thread is inside. Set in the task
that runs a blocking API call on that thread's behalf.
"""

_FORWARDERS = frozenset(
    {"__enter__", "__exit__", "__aenter__", "__aexit__", "enter_context", "enter_async_context"}
)


class MultiMap(dict[object, list[T]]):
    """Lists by key. A key exists only while its list is not empty."""

    def add(self, key: object, value: T) -> None:
        """Append a value."""
        self.setdefault(key, []).append(value)

    def discard(self, key: object, value: T) -> None:
        """Remove a value if it is present."""
        values = self.get(key)
        if values is not None and value in values:
            values.remove(value)
            if not values:
                del self[key]


class TaskBlocks(MultiMap[object]):
    """For each task, the claims and other objects whose `with` blocks it is inside."""

    def enclosing(self) -> Sequence[object]:
        """Return the claims and other objects whose `with` blocks enclose the calling task or
        thread, outermost first.
        """
        return ENCLOSING.get() or self.get(caller(), ())


class Statements(Generic[T]):
    """The open `with` statements on one shared object, such as `with lock:`.

    `__exit__` is not told which statement it ends, and may run in another task or thread than
    `__enter__`. So a statement is identified by its frame, or by the exit stack or wrapper that
    forwards both calls. Safe from any thread.
    """

    def __init__(self) -> None:
        self._sites: dict[T, object] = {}

    def add(self, value: T, frame: FrameType | None) -> None:
        """Record that a `with` statement in the stack frame `frame` has entered `value`."""
        self._sites[value] = _site(frame)

    def discard(self, value: T) -> None:
        """Remove a statement if it is present."""
        self._sites.pop(value, None)

    def take_only(self, frame: FrameType | None) -> T | None:
        """A fast path for `take`: if only one `with` statement is open, and the stack frame `frame`
        entered it, remove and return its value. Otherwise return None.
        """
        sites = self._sites.copy()
        if len(sites) == 1:
            value, site = sites.popitem()
            if site is frame:
                self._sites.pop(value, None)
                return value
        return None

    def take(self, frame: FrameType | None, enclosing: Sequence[T]) -> T | None:
        """Remove and return the value of the `with` statement that the stack frame `frame` exits.

        Prefers a statement entered from the same place, then one in `enclosing` (the blocks around
        the caller), then the only open statement. Returns None if there is no such statement.
        """
        site, sites = _site(frame), self._sites
        mine = [one for one in enclosing if one in sites]
        found = (
            [one for one in mine if sites.get(one) is site]
            or [one for one, entered in sites.copy().items() if entered is site]
            or mine
            or (everything if len(everything := list(sites)) == 1 else [])
        )
        if not found:
            return None
        self.discard(found[-1])
        return found[-1]


def _site(frame: FrameType | None) -> object:
    if frame is not None and frame.f_code.co_name in _FORWARDERS:
        return frame.f_locals.get("self", frame)
    return frame
