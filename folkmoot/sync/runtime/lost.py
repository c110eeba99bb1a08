"""`grant.lost`: an event that the event loop can set without waiting for anybody."""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from folkmoot.core.client import call_hook
from folkmoot.core.diagnostics.loggers import client as logger
from folkmoot.core.runtime import native
from folkmoot.sync.runtime.host import Gate, Host
from folkmoot.sync.runtime.process import this_process

if TYPE_CHECKING:
    from threading import Event
else:  # the methods that gevent's class adds would not work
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
    """A `threading.Event` that has no lock which its users share.

    The usual one has. A signal's handler that runs while `wait` holds it, and calls the cluster,
    waits for an event loop that waits for that lock; one that raises may leave it taken for good.
    """

    def __init__(self, is_lost: Callable[[], bool] = bool) -> None:
        self._is_lost = is_lost
        """Reads the clock: after a pause, the holder may run before the loop sets the flag."""
        self._flag = False
        self.was_seen = False
        """Whether the application has found it set, or has had a callback started."""
        self._gates: set[Gate] = set()
        """One for each thread that waits."""
        self._callbacks: deque[Callable[[], object]] = deque()

    def is_set(self) -> bool:
        """Whether it is set."""
        is_set = self._is_lost() or self._flag
        if is_set:
            self.was_seen = True
        return is_set

    def clear(self) -> None:
        """Unset it."""
        self._flag = False

    def set(self) -> None:
        """Set it, wake all that wait, and start the callbacks."""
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
        """Wait until it is set, at most for so many seconds; say whether it is."""
        gate = this_process().host.new_gate()
        try:
            self._gates.add(gate)  # before the look at the flag: `set` sees it, or was before
            if not self.is_set():
                gate.acquire(timeout=-1 if timeout is None else max(timeout, 0))
        finally:
            self._gates.discard(gate)
        return self.is_set()

    def add(self, callback: Callable[[], object]) -> None:
        """Call this in a new thread or greenlet once it is set; now, if it is."""
        self._callbacks.append(_starter(this_process().host, callback, partial(_call, callback)))
        if self._flag:
            self.set()


def _starter(host: Host, callback: object, function: Callable[[], object]) -> Callable[[], None]:
    """Return what starts a callback's thread, and logs the failures that Python would not."""
    is_thread = not host.starts_greenlets  # gevent passes an exit on to the main greenlet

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
        # Always in a real thread: greenlets would share the running loop.
        _starter(Host(), callback, lambda: asyncio.run(_awaited(result)))()


async def _awaited(awaitable: Awaitable[object]) -> None:
    await awaitable
