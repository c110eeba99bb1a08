"""The event behind `grant.lost`, which the event loop can set without ever blocking."""

from __future__ import annotations

import asyncio
import inspect
import math
import threading
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from folkmoot.client import call_hook
from folkmoot.runtime import native
from folkmoot.runtime.loggers import client as logger
from folkmoot.sync.runtime.host import Gate, Host, pass_gate
from folkmoot.sync.runtime.process import this_process

if TYPE_CHECKING:
    from threading import Event
else:  # inherit from the unpatched class, because the extra methods of gevent's would not work here
    Event = native.original(threading, "Event")

_EXITED = (
    "on_lost callback %r called sys.exit(%r), which ends only its thread: to stop the program, "
    "call os.kill(os.getpid(), signal.SIGTERM)"
)
_REFUSED = (
    "a grant was lost, but its on_lost callback %r cannot start a thread, and will not run: raise "
    "the process's thread or memory limit"
)


class Lost(Event):
    """A `threading.Event` without an internal lock.

    The standard class takes a lock in both `wait()` and `set()`. A signal handler that called the
    cluster while `wait()` held the lock would deadlock with an event loop that was in `set()`. A
    handler that raised could leave the lock held forever.
    """

    def __init__(self, is_lost: Callable[[], bool] = bool) -> None:
        self._is_lost = is_lost
        """Returns whether the grant is lost or past its deadline. `_flag` is not enough: after the
        process was suspended, the holding thread may run before the event loop has set it.
        """
        self._flag = False
        self.was_seen = False
        """Whether the application knows of the event: it has seen the event set, been woken by it,
        had a callback started, or learned of the lost grant from a failed call or check.
        """
        self._gates: set[Gate] = set()
        """The locks on which threads are blocked in `wait()`, one for each thread."""
        self._callbacks: deque[Callable[[], object]] = deque()

    def is_set(self) -> bool:
        """Return whether the event is set. If so, record that the application has seen it."""
        is_set = self._is_lost() or self._flag
        if is_set:
            self.was_seen = True
        return is_set

    def clear(self) -> None:
        """Reset the flag. The event still counts as set if the grant is lost."""
        self._flag = False

    def set(self) -> None:
        """Set the event, wake all waiting threads, and start the callbacks."""
        self._flag = True
        if self._callbacks or self._gates:
            self.was_seen = True
        with suppress(KeyError):
            while True:
                self._gates.pop().release()
        with suppress(IndexError):
            while True:
                self._callbacks.popleft()()

    def wait(self, timeout: float | None = None) -> bool:
        """Wait up to `timeout` seconds for the event, and return whether it is set."""
        gate = this_process().host.new_gate()
        try:
            # Register before testing the flag, so that a concurrent `set()` cannot be missed.
            self._gates.add(gate)
            if not self.is_set():
                pass_gate(gate, math.inf if timeout is None else max(timeout, 0))
        finally:
            self._gates.discard(gate)
        return self.is_set()

    def add(self, callback: Callable[[], object]) -> None:
        """Run `callback` in a new thread or greenlet when the event is set, or now if it already
        is.
        """
        self._callbacks.append(_starter(this_process().host, callback, partial(_call, callback)))
        if self._flag:
            self.set()


def _starter(host: Host, callback: object, function: Callable[[], object]) -> Callable[[], None]:
    """Return a function that starts `function` in a new thread or greenlet.

    Two otherwise silent failures are logged under the name of `callback`: the thread cannot start,
    or it calls `sys.exit()` while the main thread is running.
    """
    # A greenlet's `sys.exit()` needs no warning, because gevent passes it on to the main greenlet.
    is_thread = not host.starts_greenlets

    def run() -> None:
        try:
            function()
        except SystemExit as error:
            if is_thread and threading.main_thread().is_alive():
                logger.warning(_EXITED, callback, error.code)
            raise

    start = host.starter(run, "folkmoot on_lost")

    def start_or_report() -> None:
        if start() is False:
            logger.error(_REFUSED, callback)

    return start_or_report


def _call(callback: Callable[[], object]) -> None:
    result = call_hook.current.call(callback)
    # A future already belongs to an event loop, which runs it.
    if inspect.isawaitable(result) and not asyncio.isfuture(result):
        # Use a real thread even under gevent, where all greenlets would see the new loop as
        # running.
        _starter(Host(), callback, lambda: asyncio.run(_awaited(result)))()


async def _awaited(awaitable: Awaitable[object]) -> None:
    await awaitable
