"""The stop of a block on asyncio: its time for cleanup, and the record of what it cancelled.

anyio repeats a cancellation at every `await`, but asyncio's libraries expect to await in their
cleanup. An orderly stop therefore calls `Task.cancel()` once, as `asyncio.timeout` does, and leaves
the block's scope alone until the time is up. That call would interrupt anyio's shields, so it waits
for an `await` that the scope could cancel too. The children of anyio task groups do not wait: each
is cancelled through its own scope, so that its group does not interrupt the parent's cleanup.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable
from enum import Enum, auto
from operator import attrgetter
from typing import Any

from anyio import CancelScope

from folkmoot.runtime import loggers, real_time
from folkmoot.runtime.backend import STOPPING, running_loop
from folkmoot.runtime.cancellation import anyio_scopes, shelter
from folkmoot.runtime.cancellation.anyio_scopes import Flag, flag_of

REASON = "a folkmoot grant was lost"
"""The message of every stop, even an orderly one. `BlockScope.leave` recognizes its own by it."""
moments = itertools.count(1)
"""Orders the entries of blocks and the cancellations of their tasks."""


class Phase(Enum):
    """The state of a `Stop`. It is computed, because the task's other stops can change it."""

    PENDING = auto()
    """The task has yet to reach an `await` at which the block can cancel it."""
    INNER_CLEANING_UP = auto()
    """An inner block's stop has cancelled the task. This one waits until that block is left."""
    CLEANING_UP = auto()
    """This stop, or an enclosing block's, has cancelled the task once inside this block."""
    CANCELLED = auto()
    """The grant is lost or the time is up. anyio cancels, and the stop only keeps the record."""
    ENDED = auto()
    """The block has been left, or its task has ended."""


class Stop:
    """The stop of one open block. `interrupt` must cancel `scope`, and then call `follow`.

    - It is in `STOPPING` until the block is left.
    - Nested blocks of one task share one `Task.cancel()`, which exactly one of them takes back.
    """

    def __init__(
        self, task: Any, scope: CancelScope, entered_at: int, interrupt: Callable[[], None]
    ) -> None:
        self._task, self._interrupt = task, interrupt
        self.scope, self.entered_at = scope, entered_at
        self.reached: set[CancelScope] = set()
        """The scopes in which this stop, or an inner block's, may have cancelled something."""
        self.cancelled_at = 0
        """The moment of the `Task.cancel()` that this block must take back, or 0."""
        self._title: object = None
        """The code's name in the warning of `run_out`."""
        self.has_warned = False
        self._is_review_due = False
        self._timer: asyncio.TimerHandle | real_time.ThreadTimer | None = None
        self._stops: list[Stop] = STOPPING.setdefault(task, [])
        self._stops.append(self)

    def allow_cleanup(self, title: object) -> None:
        """Begin an orderly stop of the code that `title` names."""
        self._title = title
        # The other half remains for a block that ignores the first cancellation.
        self._timer = real_time.call_later(shelter.CLEANUP_TIMEOUT_S / 2, self.run_out)
        anyio_scopes.CancelledFlag(self.scope, self._answer)
        self._request_review()
        self.follow()

    def run_out(self) -> None:
        """End the time for cleanup. Unless it has already ended, warn once for nested blocks."""
        was_stopping = flag_of(self.scope) is Flag.STOPPING
        self._interrupt()  # first, because the application's log filters can raise
        if was_stopping and not any(one.has_warned for one in self._stops):
            self.has_warned = True
            loggers.client.warning(
                "%s has used up its time for cleanup, and is now cancelled at every await outside "
                "a shield: shorten its cleanup and its calls in threads, including those of its "
                "callbacks",
                self._title,
            )

    def follow(self, _: object = None) -> None:
        """Deliver the stop now and after each step of the block's task, until it has arrived."""
        if not self._deliver():
            anyio_scopes.after_next_step(self._task, self.follow)

    def _phase(self) -> Phase:
        if self not in self._stops or self._task.done():
            return Phase.ENDED
        if flag_of(self.scope) is Flag.CANCELLED:
            return Phase.CANCELLED
        cleaning = _cancelled_since(self._task, self.entered_at)
        if any(one.entered_at <= self.entered_at for one in cleaning):
            return Phase.CLEANING_UP
        return Phase.INNER_CLEANING_UP if cleaning else Phase.PENDING

    def _deliver(self) -> bool:
        """Cancel and record what can be cancelled. Return whether the task needs nothing more."""
        task, scope, phase = self._task, self.scope, self._phase()
        if phase in (Phase.ENDED, Phase.CLEANING_UP):
            return True
        if phase is Phase.CANCELLED:
            self.reached |= anyio_scopes.exposed(scope)
            return anyio_scopes.reaches(scope, task)
        is_due = (
            phase is Phase.PENDING
            and anyio_scopes.is_waiting(task)
            and anyio_scopes.reaches(scope, task)
        )
        # The children of an inner block that is cleaning up were started by that cleanup.
        spared = [one.scope for one in _cancelled_since(task, self.entered_at)]
        self.reached |= anyio_scopes.exposed(scope, spared if is_due else [*spared, task])
        for child in anyio_scopes.children(scope, spared):
            anyio_scopes.cancel_child(scope, child, REASON)
        if is_due:
            self.cancelled_at = next(moments)
            type(task).cancel(task, REASON)  # a shelter may have replaced `task.cancel`
        return is_due or phase is Phase.INNER_CLEANING_UP

    def _answer(self, is_question: bool) -> bool:
        """Return whether the scope counts as cancelled, for a test of its `CancelledFlag`.

        It does if code asks before the task has been cancelled, and that code counts as reached.
        """
        loop = self._task.get_loop()
        is_news = is_question and not is_unwinding(self._task, self.entered_at)
        if is_news:
            self.reached.add(self.scope)
        if running_loop() is loop:
            self._request_review()
        elif is_news:  # a thread, which will raise the scope's own cancellation
            loop.call_soon_threadsafe(self._interrupt)
        return is_news

    def _request_review(self) -> None:
        """If another task is running, deliver the stop again in the next turn of the loop.

        That task may be new, as in `from_thread.run()`. Each child tests the flag as it ends, and a
        review visits every child, so all requests in one turn share one review.
        """
        is_other_task = asyncio.current_task() not in (None, self._task)
        if is_other_task and not (self.cancelled_at or self._is_review_due):
            self._is_review_due = True
            self._task.get_loop().call_soon(self._review)

    def _review(self) -> None:
        self._is_review_due = False
        self._deliver()

    def end(self, *, is_cancelled: bool) -> None:
        """Take back the cancellation, unless it also serves an enclosing block that was stopped."""
        if self._timer is not None:
            self._timer.cancel()
        self._stops.remove(self)
        if not self._stops:
            del STOPPING[self._task]
        if self.reached and STOPPING:  # a shield may have kept an outer stop from this block
            scopes = anyio_scopes.around(self.scope)
            if enclosing := _stops_of(scopes):
                max(enclosing, key=attrgetter("entered_at")).reached.update(scopes)
        if self.cancelled_at:
            self._pass_on_or_take_back(is_cancelled=is_cancelled)

    def _pass_on_or_take_back(self, *, is_cancelled: bool) -> None:
        """Let this block's `Task.cancel()` serve an enclosing block, or else undo it.

        In the first case, that block's stop is then CLEANING_UP. In the second, the stops that were
        INNER_CLEANING_UP are PENDING again.
        """
        waiting = [one for one in self._stops if not one.cancelled_at]
        for outer in waiting if is_cancelled else ():
            is_stopping = flag_of(outer.scope) is Flag.STOPPING
            if is_stopping and anyio_scopes.reaches(outer.scope, self._task):
                outer.cancelled_at = self.cancelled_at
                outer.reached |= anyio_scopes.exposed(outer.scope)
                return
        self._task.uncancel()
        for outer in waiting:
            anyio_scopes.after_next_step(self._task, outer.follow)


def is_unwinding(task: object, entered_at: int) -> bool:
    """Return whether the stop of an open block has cancelled the task since `entered_at`."""
    return bool(_cancelled_since(task, entered_at))


def _cancelled_since(task: object, moment: int) -> list[Stop]:
    return [one for one in STOPPING.get(task, ()) if one.cancelled_at > moment]


def was_reached(scope: CancelScope) -> bool:
    """Return whether the stop of a block, or of one around it, may have cancelled its work."""
    return any(scope in one.reached for one in _stops_of(anyio_scopes.around(scope)))


def _stops_of(scopes: dict[Any, object]) -> list[Stop]:
    """Return the stops of the blocks that have these scopes."""
    stops = (one for task in {*scopes.values()} for one in STOPPING.get(task, ()))
    return [one for one in stops if one.scope in scopes]
