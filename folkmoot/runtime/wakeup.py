"""Waiting for callbacks, other tasks and threads, on asyncio and trio: `Wakeup` and `Waiter`.

A client waits once per operation and a server once per turn, so these classes bypass anyio for
speed. Setting and awaiting a bare future costs 1.4 us, against 8 to 14 us for an `anyio.Event` and
9 to 16 us for `anyio.fail_after`.

- `Wakeup` is level-triggered and has a single waiter: the loop that owns the state. A producer adds
  input to an inbox and calls `set`. The loop drains all its inboxes after each `wait`. Several
  calls of `set` before the loop runs cause one wakeup, which is how batches form.
- `Waiter` holds one result. The caller of an operation waits for it, and the loop completes it.

Neither may lose a wakeup in a race like this one:

1. The loop finds its inbox empty.
2. A thread appends to the inbox and calls `set_from_thread`.
3. The loop waits.

Step 2 leaves either the flag set or a callback scheduled that will set it, so step 3 returns at
once. For the same reason, a cancelled `wait` never clears the flag.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import sys
import time
from collections.abc import Callable, Generator
from typing import Any, Generic, TypeVar

from folkmoot.core.errors import FolkmootError, UsageError
from folkmoot.runtime import real_time
from folkmoot.runtime.backend import running_backend

T = TypeVar("T")

_CLOCK_GRAIN_S = 0.001
"""A timer that fires up to this early counts as due, because uvloop's clock counts milliseconds."""


class Wakeup:
    """A flag that tells one waiting task that input has arrived.

    - Only the task inside `wait` clears the flag, and only when it returns True.
    - `wait` always yields to the event loop at least once. A busy waiter therefore starves no other
      task, and handles input that arrives during the yield in the same turn.

    Create it in the event loop that will wait for it. Raises UsageError outside an event loop.
    """

    __slots__ = ("_is_set", "_parked", "_posted")

    def __new__(cls) -> Wakeup:
        """Choose the implementation for the running event loop."""
        return object.__new__(_TrioWakeup if running_backend() == "trio" else _AsyncioWakeup)

    def __init__(self) -> None:
        self._is_set = False
        self._posted = False
        self._parked: asyncio.Future[None] | _TrioSlot | None = None
        """The future that the waiting task is suspended on, if a task is waiting."""

    def set(self) -> None:
        """Wake the waiter, now or at its next `wait`. Idempotent. Only from the loop's thread."""
        if not self._is_set:
            self._is_set = True
            if self._parked is not None and not self._parked.done():
                self._parked.set_result(None)

    def set_from_thread(self) -> None:
        """Wake the waiter from any thread. Does nothing after the event loop has closed.

        Calls are coalesced while a callback is pending. The callback clears `_posted` before it
        sets the flag, so a producer that sees `_posted` knows that a wakeup will follow its input.
        """
        if not self._posted:
            self._posted = True
            self._post()

    async def wait(self, timeout_s: float | None = None) -> bool:
        """Wait for the flag, clear it and return True, or return False after `timeout_s`.

        Cancellation leaves the flag unchanged. Raises UsageError if another task is waiting.
        """
        raise NotImplementedError

    def _post(self) -> None:
        """Have the event loop call `_set_posted`."""
        raise NotImplementedError

    def _set_posted(self) -> None:
        self._posted = False
        self.set()

    def _check_single_waiter(self) -> None:
        if self._parked is not None:
            raise UsageError("a Wakeup has one waiter, and another task is waiting already")


def soon_caller(wakeup: Wakeup) -> Callable[[Callable[[], None]], object]:
    """Return asyncio's `call_soon`, or a substitute on trio.

    The substitute only sets `wakeup`, so the waiting task must then do the callback's work itself.
    """
    if running_backend() == "asyncio":
        return asyncio.get_running_loop().call_soon
    return lambda function: wakeup.set()


def future_maker() -> Callable[[], Any]:
    """Return a function that makes a bare future of the running event loop, for one wake-up.

    Await the future at once. Wake its task with `set_result(None)`, unless it is `done()`.
    """
    return asyncio.get_running_loop().create_future if running_backend() == "asyncio" else _TrioSlot


def _copy_to_raise(error: BaseException) -> BaseException:
    """Return a copy of a stored Folkmoot error, or any other exception unchanged.

    Raising the stored object would give it a traceback whose frames refer back to its owner. That
    cycle would keep the caller's proxies, and so their resources, until the collector runs.
    """
    if not isinstance(error, FolkmootError):
        return error
    copy = type(error).__new__(type(error))
    vars(copy).update(vars(error))
    copy.args, copy.__cause__, copy.__context__ = error.args, error.__cause__, error.__context__
    copy.__suppress_context__ = error.__suppress_context__
    return copy.with_traceback(error.__traceback__)


class Waiter(Generic[T]):
    """One result that one task waits for.

    - The first `set_result` or `set_exception` wins, and later calls are ignored. Completing it
      after the waiting task was cancelled is harmless.
    - If the result is already set, `wait` returns it without yielding to the event loop.

    Any code on the event loop's thread may create and complete it. Only `wait` needs a task.
    """

    __slots__ = ("_error", "_parked", "_value", "done")

    done: bool
    """Whether a result or exception has been set. Read-only for callers."""

    def __init__(self) -> None:
        self.done = False
        self._value: T | None = None
        self._error: BaseException | None = None
        self._parked: Any = None  # an asyncio.Future or a _TrioSlot, while a task waits

    def set_result(self, value: T) -> None:
        """Complete with `value`. Only from the loop's thread."""
        if not self.done:
            self.done = True
            self._value = value
            if self._parked is not None and not self._parked.done():
                self._parked.set_result(None)

    def set_exception(self, error: BaseException) -> None:
        """Complete with `error`, which `wait` raises. Only from the loop's thread."""
        if not self.done:
            self.done = True
            self._error = error
            if self._parked is not None and not self._parked.done():
                self._parked.set_result(None)

    async def wait(self) -> T:
        """Wait for completion, and return the result or raise the exception.

        Cancellation can win over a result that arrives in the same event loop iteration; check
        `done` to detect that. Raises UsageError if another task is waiting.
        """
        if not self.done:
            if self._parked is not None:
                raise UsageError("a Waiter has one waiter, and another task is waiting already")
            if "trio" not in sys.modules or running_backend() == "asyncio":
                self._parked = asyncio.get_running_loop().create_future()
                try:
                    await self._parked
                finally:
                    self._parked = None
            else:
                self._parked = _TrioSlot()
                try:
                    await self._parked.wait()
                finally:
                    self._parked = None
        if self._error is not None:
            raise _copy_to_raise(self._error)
        return self._value  # type: ignore[return-value]  # set whenever done without an error


class _AsyncioWakeup(Wakeup):
    """The asyncio implementation, which waits on a bare future.

    All waits share one timer, because a busy loop would otherwise create and cancel thousands of
    timers a second. A later deadline leaves the timer unchanged. When the timer fires before the
    current deadline, it reschedules itself.
    """

    __slots__ = ("_armed_by", "_deadline", "_loop", "_now", "_timer", "_timer_at")

    def __init__(self) -> None:
        super().__init__()
        self._loop = asyncio.get_running_loop()
        self._now = real_time.monotonic if real_time.has_default_clock() else self._loop.time
        self._deadline = self._timer_at = math.inf
        self._timer: asyncio.TimerHandle | real_time.ThreadTimer | None = None
        self._armed_by = time.monotonic
        """The `time.monotonic` function when the timer was set. If a test has replaced it since,
        the timer may never fire and must be set again.
        """

    async def wait(self, timeout_s: float | None = None) -> bool:
        if self._is_set or (timeout_s is not None and timeout_s <= 0):
            await asyncio.sleep(0)
        else:
            self._deadline = math.inf if timeout_s is None else self._now() + timeout_s
            if self._parked is not None:
                self._check_single_waiter()
            if self._deadline < self._timer_at or self._armed_by is not time.monotonic:
                self._arm()
            self._parked = self._loop.create_future()
            try:
                await self._parked
            finally:
                self._parked = None
        was_set, self._is_set = self._is_set, False
        return was_set

    def _post(self) -> None:
        try:
            self._loop.call_soon_threadsafe(self._set_posted)
        except RuntimeError:
            if not self._loop.is_closed():
                raise

    def _arm(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at, self._armed_by = self._deadline, time.monotonic
        if self._deadline == math.inf:
            self._timer = None
        elif self._now is not real_time.monotonic:
            self._timer = self._loop.call_at(self._deadline, self._on_timer)
        elif real_time.is_frozen():
            self._timer = real_time.ThreadTimer(self._deadline - self._now(), self._on_timer)
        else:
            self._timer = self._loop.call_later(self._deadline - self._now(), self._on_timer)

    def _on_timer(self) -> None:
        self._timer, self._timer_at = None, math.inf
        if self._parked is None or self._deadline == math.inf:
            return
        if self._now() + _CLOCK_GRAIN_S < self._deadline:
            self._arm()
        elif not self._parked.done():
            self._parked.set_result(None)


class _TrioSlot:
    """Suspends a trio task. It has the `done` and `set_result` methods of an asyncio future."""

    __slots__ = ("_done", "_task", "_trio")

    def __init__(self) -> None:
        self._trio = sys.modules["trio"]
        self._task: object = None
        self._done = False

    def done(self) -> bool:
        return self._done

    def set_result(self, value: None) -> None:
        self._done = True
        if self._task is not None:
            self._trio.lowlevel.reschedule(self._task)
            self._task = None

    def __await__(self) -> Generator[Any, None, None]:
        return self.wait().__await__()

    async def wait(self) -> None:
        self._task = self._trio.lowlevel.current_task()

        def abort(_: object) -> object:
            self._task = None
            return self._trio.lowlevel.Abort.SUCCEEDED

        await self._trio.lowlevel.wait_task_rescheduled(abort)


class _TrioWakeup(Wakeup):
    """The trio implementation. Timeouts are cancel scopes, so they follow a mocked clock."""

    __slots__ = ("_token", "_trio")

    def __init__(self) -> None:
        super().__init__()
        self._trio = sys.modules["trio"]
        self._token = self._trio.lowlevel.current_trio_token()

    async def wait(self, timeout_s: float | None = None) -> bool:
        if self._is_set or (timeout_s is not None and timeout_s <= 0):
            await self._trio.lowlevel.checkpoint()
        else:
            self._check_single_waiter()
            slot = self._parked = _TrioSlot()
            timers = real_time if real_time.is_frozen() else self._trio  # anyio's scope is slower
            try:
                with timers.move_on_after(math.inf if timeout_s is None else timeout_s):
                    await slot.wait()
            finally:
                self._parked = None
        was_set, self._is_set = self._is_set, False
        return was_set

    def _post(self) -> None:
        # When the loop has ended, no task waits.
        with contextlib.suppress(self._trio.RunFinishedError):
            self._token.run_sync_soon(self._set_posted)
