"""A clock and timers that keep running while a test freezes time.

freezegun replaces `time.monotonic` and `time.perf_counter`, which stops the timers of asyncio and
trio. Sessions still expire in real time, so a timer thread stands in for the event loop's timers.
An event loop with a virtual clock, such as the simulator's or trio's `MockClock`, is left alone.
"""

from __future__ import annotations

import asyncio
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, suppress
from types import BuiltinFunctionType

import anyio

from folkmoot.runtime import native
from folkmoot.runtime.backend import running_backend
from folkmoot.runtime.system.clocks import monotonic as monotonic
from folkmoot.runtime.system.context_managers import acyclic_contextmanager


def has_default_clock() -> bool:
    """Return whether the running event loop reads its time from the `time` module."""
    if running_backend() == "trio":
        kind = type(sys.modules["trio"].lowlevel.current_clock())
        return kind.__name__ == "SystemClock" and kind.__module__.startswith("trio.")
    clock = asyncio.get_running_loop().time
    return getattr(clock, "__func__", None) is asyncio.BaseEventLoop.time


def is_frozen() -> bool:
    """Return whether the running event loop's clock has been replaced from outside."""
    return not isinstance(time.monotonic, BuiltinFunctionType) and has_default_clock()


class ThreadTimer:
    """Calls a function in the running event loop after a delay in real seconds."""

    def __init__(self, delay_s: float, function: Callable[[], object]) -> None:
        self._function: Callable[[], object] | None = function
        if running_backend() == "trio":
            self._call_soon = sys.modules["trio"].lowlevel.current_trio_token().run_sync_soon
        else:
            self._call_soon = asyncio.get_running_loop().call_soon_threadsafe
        self._cancelled = threading.Event()
        native.thread_or_greenlet(lambda: self._post_after(delay_s), "folkmoot.timer").start()

    def cancel(self) -> None:
        """Prevent the call. Only from the event loop."""
        self._function = None
        self._cancelled.set()

    def _post_after(self, delay_s: float) -> None:
        if not self._cancelled.wait(min(delay_s, threading.TIMEOUT_MAX)):
            with suppress(RuntimeError):  # the event loop has closed
                self._call_soon(self._fire)

    def _fire(self) -> None:
        if self._function is not None:
            self._function()


def call_later(delay_s: float, function: Callable[[], object]) -> asyncio.TimerHandle | ThreadTimer:
    """Like asyncio's `loop.call_later`, but also calls under a frozen clock."""
    if is_frozen():
        return ThreadTimer(delay_s, function)
    return asyncio.get_running_loop().call_later(delay_s, function)


def move_on_after(
    delay_s: float | None, *, shield: bool = False
) -> AbstractContextManager[anyio.CancelScope]:
    """Like `anyio.move_on_after`, but also expires under a frozen clock."""
    if delay_s is not None and delay_s > 0 and is_frozen():
        return _cancelled_by_thread(delay_s, shield=shield)
    return anyio.move_on_after(delay_s, shield=shield)


async def sleep(delay_s: float) -> None:
    """Like `anyio.sleep`, but also returns under a frozen clock."""
    if is_frozen():
        with move_on_after(delay_s):
            await anyio.sleep_forever()
    else:
        await anyio.sleep(delay_s)


def deadline_clock() -> Callable[[], float]:
    """Return the clock by which `move_on_after` and `sleep` currently count."""
    return monotonic if is_frozen() else anyio.current_time


@acyclic_contextmanager
def _cancelled_by_thread(delay_s: float, *, shield: bool) -> Iterator[anyio.CancelScope]:
    with anyio.CancelScope(shield=shield) as scope:
        timer = ThreadTimer(delay_s, scope.cancel)
        try:
            yield scope
        finally:
            timer.cancel()
