"""Reads the frames of threads that are running.

Python 3.11 creates a frame's object on first use, and can collect garbage while it does. A
finalizer may then deadlock on the interpreter's list of threads, or let the frame's thread return
from it, so that the reader uses freed memory. These functions pause the collector on that version.
Use them instead of `sys._current_frames()`, and of `f_back` or `f_locals` on another thread's
frame.
"""

from __future__ import annotations

import gc
import sys
from _thread import RLock
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any

from folkmoot.runtime import native
from folkmoot.runtime.system.processes import at_fork

_current_frames = sys._current_frames  # noqa: SLF001, TID251 - documented, despite its name


class _Collector:
    """The garbage collector, which one thread at a time can pause."""

    def __init__(self) -> None:
        self._lock, self._is_paused = RLock(), False

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Prevent collections during the block, if they could run inside an allocation."""
        if sys.version_info >= (3, 12):
            yield
            return
        with self._lock:
            if not gc.isenabled():
                yield
                return
            try:
                self._is_paused = True
                gc.disable()
                yield
            finally:
                self._resume()

    def after_fork(self) -> None:
        """End the pause of a thread that does not exist in this child."""
        self._lock = RLock()
        if self._is_paused:
            self._resume()

    def _resume(self) -> None:
        gc.enable()
        self._is_paused = False


_collector = _Collector()
at_fork(after_in_child=_collector.after_fork)


def stack_of(frame: FrameType | None) -> list[FrameType]:
    """Return a frame of the calling thread and its callers, outermost first."""
    stack = []
    while frame is not None:
        stack.append(frame)
        frame = frame.f_back
    return stack[::-1]


def own_stack() -> list[FrameType]:
    """Return the caller's frames, outermost first, after those of its thread's main greenlet."""
    suspended = None
    if (greenlet := sys.modules.get("greenlet")) is not None:
        main = greenlet.getcurrent()
        while main.parent is not None:
            main = main.parent
        suspended = main.gr_frame  # None if it is the caller
    return stack_of(suspended) + stack_of(sys._getframe(1))  # noqa: SLF001 - documented


def thread_stack(ident: int) -> list[FrameType]:
    """Return a thread's frames, outermost first, or none if there is no such thread."""
    with _collector.paused():
        return stack_of(_current_frames().get(ident))


def other_stacks() -> list[list[FrameType]]:
    """Return the frames of each thread but the calling one, outermost first."""
    with _collector.paused():
        frames = _current_frames()
        del frames[native.get_ident()]  # this frame would form a cycle with its own variable
        return [stack_of(frame) for frame in frames.values()]


def local_of(frame: FrameType, name: str) -> Any:
    """Return a frame's local variable, or None if it has none of that name."""
    with _collector.paused():
        return frame.f_locals.get(name)
