"""Waiting for callbacks, other tasks and threads, on asyncio and trio: `Wakeup` and `Waiter`.

This is the narrow waist of every loop in the package. It goes around anyio, because the cost of
waiting is paid once per operation on the client and once per turn on the server: a bare future
set and awaited costs 1.4 us, an `anyio.Event` 8 to 14 us, an `anyio.fail_after` 9 to 16 us.

- `Wakeup` is level-triggered and has ONE waiter: the loop that owns the state. A producer that has
  put something into its inbox calls `set`; the loop drains all its inboxes after each `wait`. Many
  sets before the loop runs are one wake-up, which is what makes batches.
- `Waiter` is a one-shot slot for one result: the caller of an operation waits in it, the loop
  completes it.

The lost wake-up, which both must not have:

    1. the loop drains its inbox and finds it empty
    2. a thread appends to the inbox and calls set_from_thread
    3. the loop waits

The set of step 2 is kept, as a flag (here) or as a callback of the event loop, so step 3 returns
at once. For the same reason a cancelled `wait` never takes the flag with it.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import sys
import time
from collections.abc import Callable
from typing import Any, Generic, TypeVar

from folkmoot.core.errors import FolkmootError, UsageError
from folkmoot.core.runtime import real_time
from folkmoot.transport.backend import running_backend

T = TypeVar("T")

_CLOCK_GRAIN_S = 0.001
"""uvloop's clock counts milliseconds: a timer that fires this early has fired."""


class Wakeup:
    """Something arrived: a flag that one task waits for.

    - Only the task inside `wait` clears the flag, and only when it returns True.
    - `wait` always lets the event loop turn at least once, so a loop that is never out of work
      starves no other task, and what arrives meanwhile is taken in the same turn.

    Make it inside the event loop that will wait. Raises UsageError where no event loop runs.
    """

    __slots__ = ("_is_set", "_parked", "_posted")

    def __new__(cls) -> Wakeup:
        """Make the one for the running event loop."""
        return object.__new__(_TrioWakeup if running_backend() == "trio" else _AsyncioWakeup)

    def __init__(self) -> None:
        self._is_set = False
        self._posted = False
        self._parked: asyncio.Future[None] | _TrioSlot | None = None
        """What the waiter waits in."""

    def set(self) -> None:
        """Wake the waiter, now or at its next `wait`. Idempotent. Only from the loop's thread."""
        if not self._is_set:
            self._is_set = True
            if self._parked is not None and not self._parked.done():
                self._parked.set_result(None)

    def set_from_thread(self) -> None:
        """Do the same from any thread. After the loop has ended it does nothing.

        Calls are joined until the loop has seen one: `_posted` falls BEFORE the flag is raised,
        so a producer that finds it up has put its input where the coming wake-up will find it.
        """
        if not self._posted:
            self._posted = True
            self._post()

    async def wait(self, timeout_s: float | None = None) -> bool:
        """Wait until set, or for `timeout_s` seconds; tell which, and clear the flag.

        Cancelled, it leaves the flag as it is. Raises UsageError for a second waiter.
        """
        raise NotImplementedError

    def _post(self) -> None:
        """Have the event loop call `_set_posted`."""
        raise NotImplementedError

    def _set_posted(self) -> None:
        self._posted = False
        self.set()

    def _check_alone(self) -> None:
        if self._parked is not None:
            raise UsageError("a Wakeup has one waiter, and another task is waiting already")


def soon_caller(wakeup: Wakeup) -> Callable[[Callable[[], None]], object]:
    """Return what calls a function in the next turn of the event loop, where it has such a thing.

    Elsewhere it wakes the waiter, who is to do the same.
    """
    if running_backend() == "asyncio":
        return asyncio.get_running_loop().call_soon
    return lambda function: wakeup.set()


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

    - The first `set_result` or `set_exception` decides; later ones are ignored, and so is one that
      comes after the waiting task was cancelled.
    - A result that is there before `wait` is returned without a turn of the event loop.

    May be made, and completed, anywhere in the thread of the event loop; only `wait` needs a task.
    """

    __slots__ = ("_error", "_parked", "_value", "done")

    done: bool
    """It has its result (or exception). Read it only."""

    def __init__(self) -> None:
        self.done = False
        self._value: T | None = None
        self._error: BaseException | None = None
        self._parked: Any = None  # an asyncio.Future, or what looks like one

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
        """Return the result or raise the exception.

        Cancelled, it raises the cancellation even when the result came in the same turn; `done`
        tells. Raises UsageError for a second waiter.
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
    """Park in a bare future.

    ONE timer serves all waits. A loop that waits thousands of times a second with a timeout of a
    tenth of a second would otherwise make and cancel as many timers; here a later deadline leaves
    the timer alone, and a timer that finds the deadline moved goes to sleep again until then.
    """

    __slots__ = ("_armed_by", "_deadline", "_loop", "_now", "_timer", "_timer_at")

    def __init__(self) -> None:
        super().__init__()
        self._loop = asyncio.get_running_loop()
        self._now = real_time.monotonic if real_time.has_default_clock() else self._loop.time
        self._deadline = self._timer_at = math.inf
        self._timer: asyncio.TimerHandle | real_time.ThreadTimer | None = None
        self._armed_by = time.monotonic
        """A timer that was set before this function was replaced may never fire."""

    async def wait(self, timeout_s: float | None = None) -> bool:
        if self._is_set or (timeout_s is not None and timeout_s <= 0):
            await asyncio.sleep(0)
        else:
            self._deadline = math.inf if timeout_s is None else self._now() + timeout_s
            if self._parked is not None:
                self._check_alone()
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
    """Park the running trio task, with as much of a future's face as Waiter uses."""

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

    async def wait(self) -> None:
        self._task = self._trio.lowlevel.current_task()

        def abort(_: object) -> object:
            self._task = None
            return self._trio.lowlevel.Abort.SUCCEEDED

        await self._trio.lowlevel.wait_task_rescheduled(abort)


class _TrioWakeup(Wakeup):
    """Park through trio's own API; deadlines are cancel scopes, so a mocked clock counts."""

    __slots__ = ("_token", "_trio")

    def __init__(self) -> None:
        super().__init__()
        self._trio = sys.modules["trio"]
        self._token = self._trio.lowlevel.current_trio_token()

    async def wait(self, timeout_s: float | None = None) -> bool:
        if self._is_set or (timeout_s is not None and timeout_s <= 0):
            await self._trio.lowlevel.checkpoint()
        else:
            self._check_alone()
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
