"""Operating system threads and locks, even where gevent has replaced those of `threading`.

The event loop of `folkmoot.sync` and the storage threads must run while greenlets compute or block.
A wait here blocks every greenlet of the calling thread; `sync/runtime/host.py` has waits that do
not.
"""

from __future__ import annotations

import _thread
import sys
import threading
from _queue import SimpleQueue
from collections.abc import Callable
from types import ModuleType
from typing import Any

from folkmoot.runtime.system.signal_masks import without_signals

__all__ = [
    "Lock",
    "SimpleQueue",
    "closed_lock",
    "get_ident",
    "gevent_patches",
    "new_thread",
    "original",
    "thread_or_greenlet",
]


def gevent_patches(module: str) -> bool:
    """Return whether gevent has monkey-patched a module. Never imports gevent."""
    is_patched = getattr(sys.modules.get("gevent.monkey"), "is_module_patched", None)
    return is_patched is not None and bool(is_patched(module))


def original(module: ModuleType, name: str) -> Any:
    """Return a module's attribute as it was before gevent patched it."""
    if gevent_patches(module.__name__):
        return sys.modules["gevent.monkey"].get_original(module.__name__, name)
    return getattr(module, name)


Lock: Callable[[], _thread.LockType] = original(_thread, "allocate_lock")
get_ident: Callable[[], int] = original(_thread, "get_ident")


def closed_lock() -> _thread.LockType:
    """Return an acquired lock, which another thread releases as a signal."""
    lock = Lock()
    lock.acquire()
    return lock


class RawThread:
    """A daemon thread that bypasses `threading`."""

    def __init__(self, target: Callable[[], object]) -> None:
        self._target = target
        self._finished = closed_lock()

    def start(self) -> None:
        """Start the thread."""
        original(_thread, "start_new_thread")(self._run, ())

    def join(self, timeout: float | None = None) -> None:
        """Wait for the thread to finish."""
        if self._finished.acquire(timeout=-1 if timeout is None else timeout):
            self._finished.release()

    def _run(self) -> None:
        try:
            self._target()
        finally:
            self._finished.release()


def new_thread(target: Callable[[], object], name: str) -> threading.Thread | RawThread:
    """Create a daemon thread that leaves signals to the application, without starting it."""
    if gevent_patches("_thread"):
        return RawThread(without_signals(target))
    return thread_or_greenlet(target, name)


def thread_or_greenlet(
    target: Callable[[], object], name: str, *, daemon: bool = True
) -> threading.Thread:
    """Like `new_thread`, but gevent may make it a greenlet, which has no signal mask of its own."""
    run = target if gevent_patches("_thread") else without_signals(target)
    return threading.Thread(target=run, name=name, daemon=daemon)
