"""How the application's code runs and waits: in threads, or in greenlets (`gevent_host.py`)."""

from __future__ import annotations

import math
import selectors
import sys
import threading
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol
from weakref import ref

from folkmoot.runtime import native
from folkmoot.runtime.system.clocks import monotonic
from folkmoot.runtime.system.signal_masks import signal_mask

SIGNAL_CHECK_S = 0.2
"""How often a waiting main thread wakes, so that Python can run its signal handlers. A signal does
not interrupt the wait if another thread took it, nor ever on Windows.
"""
_WAIT_MAX_S = 3600.0


class Gate(Protocol):
    """A lock that is used as a wake-up signal.

    The thread that created the gate waits by acquiring it. Any thread can release it without
    blocking.
    """

    def acquire(self, *, timeout: float = -1) -> bool:
        """Wait until the gate is released, and lock it again. Return False on a timeout.

        A timeout of -1 means no limit.
        """

    def release(self) -> None:
        """Wake the waiter."""

    def locked(self) -> bool:
        """Return whether a wait would block."""


def pass_gate(gate: Gate, timeout_s: float = math.inf) -> None:
    """Wait until `gate` is released, or for `timeout_s`, without delaying the program's signals."""
    if gate.acquire(timeout=min(timeout_s, SIGNAL_CHECK_S)):
        return
    deadline = monotonic() + timeout_s - SIGNAL_CHECK_S
    is_main = threading.current_thread() is threading.main_thread()
    step_s = SIGNAL_CHECK_S if is_main else _WAIT_MAX_S
    # An idle thread of a worker or callback runs none of the application's code.
    with signal_mask(is_blocked=True):
        while (left_s := deadline - monotonic()) > 0:
            if gate.acquire(timeout=min(left_s, step_s)):
                return


class Caller:
    """A thread that calls into the event loop."""

    __slots__ = ("__weakref__", "abandoned", "may_be_pooled", "name", "stops", "thread")

    def __init__(self) -> None:
        current = threading.current_thread()
        self.name = current.name
        self.may_be_pooled = current is not threading.main_thread()
        """Whether the thread may belong to a `ThreadPoolExecutor`."""
        self.thread = ref(current)
        """A weak reference: since Python 3.14, a finished thread keeps its context variables."""
        self.abandoned: Any = None
        """If the caller's last call was interrupted, an `asyncio.Event` that is set once that call
        has been undone. The next call waits briefly for it. Only the event loop uses this field.
        """
        self.stops = 0
        """How many of this caller's grants have told it to stop, over the caller's lifetime."""

    @property
    def is_alive(self) -> bool:
        """Whether the thread is still running.

        `Thread.is_alive()` can wrongly return False after a signal has interrupted `join()`.
        """
        if self.is_main:  # `threading.enumerate()` lists the main thread even after it has ended
            return threading.main_thread().is_alive()
        return self.thread() in threading.enumerate()

    @property
    def is_main(self) -> bool:
        """Whether this caller is the main thread."""
        return self.thread() is threading.main_thread()

    @property
    def silent_exit(self) -> type[BaseException]:
        """The exception that ends only this caller, without a traceback."""
        return SystemExit


class _ForeignThread:
    """Removes a thread that `threading` did not start from `threading.enumerate()` when it ends.

    `current_thread()` adds such a thread to that list, but only Python 3.13 and later remove it.
    This object is stored in a thread-local variable, so it is finalized when the thread ends.
    """

    def __init__(self, listed: dict[int, threading.Thread]) -> None:
        self._listed, self._ident = listed, threading.get_ident()
        self._thread = threading.current_thread()

    def __del__(self) -> None:
        # Takes no lock, because this also runs in a forked child before its locks are reset.
        if self._listed.get(self._ident) is self._thread:
            del self._listed[self._ident]


_until_thread_ends = threading.local()


class _Callers(threading.local):
    def __init__(self) -> None:
        if sys.version_info < (3, 13):
            listed = vars(threading)["_active"]
            if threading.get_ident() not in listed:
                _until_thread_ends.entry = _ForeignThread(listed)
        self.caller = Caller()


class Host:
    """Provides waiting and spawning for an application that runs in operating system threads."""

    def __init__(self) -> None:
        self.local: Any = _Callers()
        """Thread-local storage whose `caller` attribute is the current thread's `Caller`."""
        self.new_gate: Callable[[], Gate] = native.closed_lock
        """Returns a new, locked lock, on which the caller waits until another thread releases
        it.
        """

    def new_selector(self) -> selectors.BaseSelector:
        """Create the event loop's selector, in the loop's thread."""
        return selectors.DefaultSelector()

    def starter(self, function: Callable[[], object], name: str) -> Callable[[], object]:
        """Return a function that any thread can call to run `function` in a new daemon thread.

        The thread has the application's signal mask. The returned function returns False if the
        system refuses to start a thread.
        """
        return partial(_start_thread, function, name)

    @property
    def starts_greenlets(self) -> bool:
        """Whether `starter`, called from this thread, spawns greenlets instead of threads."""
        return False


def is_own_thread(thread: threading.Thread) -> bool:
    """Return whether a thread is one of Folkmoot's, judging by its name.

    If such a thread forks, it becomes the child's main thread, and counts as the application's
    there.
    """
    is_main = thread is threading.main_thread()
    return thread.name.startswith(("folkmoot.", "folkmoot-")) and not is_main


def _start_thread(function: Callable[[], object], name: str) -> bool:
    def run() -> None:
        with signal_mask(is_blocked=False):
            function()

    try:
        native.new_thread(run, name).start()
    except RuntimeError:  # a limit has been reached, or the interpreter is exiting
        return False
    return True
