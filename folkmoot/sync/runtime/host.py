"""How the application's code runs and waits: in threads, or in greenlets (`gevent_host.py`)."""

from __future__ import annotations

import selectors
import sys
import threading
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

from folkmoot.core.runtime import native


class Gate(Protocol):
    """A lock that its creator waits in and that any thread can release without blocking."""

    def acquire(self, *, timeout: float = -1) -> bool:
        """Wait until it is released, and lock it again. -1 means no timeout."""

    def release(self) -> None:
        """Wake the waiter."""

    def locked(self) -> bool:
        """Return whether a wait would block."""


class Caller:
    """A thread that calls into the event loop."""

    __slots__ = ("__weakref__", "abandoned", "stops", "thread")

    def __init__(self) -> None:
        self.thread = threading.current_thread()
        self.abandoned: Any = None
        """The event that its next call awaits, if the last one was interrupted. Loop only."""
        self.stops = 0
        """The number of its grants under which it has been told to stop."""

    @property
    def is_alive(self) -> bool:
        """Whether it runs. `Thread.is_alive` denies that after a signal has interrupted `join`."""
        if self.is_main:  # that one stays listed
            return self.thread.is_alive()
        return self.thread in threading.enumerate()

    @property
    def is_main(self) -> bool:
        """Whether it runs the main program."""
        return self.thread is threading.main_thread()

    @property
    def silent_exit(self) -> type[BaseException]:
        """The exception that ends only this caller, without a traceback."""
        return SystemExit


class _ForeignThread:
    """Lists a thread that `threading` did not start, until this object is discarded.

    `current_thread()` lists such a thread, but only Python 3.13 and later remove it when it ends.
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
    """An application that runs in operating system threads."""

    def __init__(self) -> None:
        self.local: Any = _Callers()
        """Its `caller` attribute is the `Caller` that reads it."""
        self.new_gate: Callable[[], Gate] = native.closed_lock
        """Returns a locked gate for the caller to wait in."""

    def new_selector(self) -> selectors.BaseSelector:
        """Create the event loop's selector, in the loop's thread."""
        return selectors.DefaultSelector()

    def starter(self, function: Callable[[], object], name: str) -> Callable[[], object]:
        """Return a function that any thread can call to start `function` beside the caller.

        That function returns False if the system refuses to start a thread.
        """
        return partial(_start_thread, function, name)

    @property
    def starts_greenlets(self) -> bool:
        """Whether code that the caller passes to `starter` shares the caller's thread."""
        return False


def is_own_thread(thread: threading.Thread) -> bool:
    """Return whether a thread is Folkmoot's. In a child, the one that forked no longer is."""
    is_main = thread is threading.main_thread()
    return thread.name.startswith(("folkmoot.", "folkmoot-")) and not is_main


def _start_thread(function: Callable[[], object], name: str) -> bool:
    try:
        native.new_thread(function, name).start()
    except RuntimeError:  # a limit has been reached, or the interpreter is exiting
        return False
    return True
