"""The cancel scope that interrupts a block or function, as when its grant is lost."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from types import TracebackType
from typing import Any

import anyio

from folkmoot.runtime import loggers
from folkmoot.runtime.backend import (
    ON_BEHALF_OF,
    STOPPING,
    is_asyncio_task,
    is_stray_cancellation,
    running_task,
)
from folkmoot.runtime.cancellation import anyio_scopes
from folkmoot.runtime.cancellation.anyio_scopes import Flag, flag_of
from folkmoot.runtime.cancellation.cleanup import REASON, Stop, is_unwinding, moments, was_reached
from folkmoot.runtime.cancellation.trio_cancellation import Receipt


@cache
def _warn_once_of_changed_anyio() -> None:
    with suppress(Exception):  # a log filter's error must not keep the caller from its other stops
        loggers.client.warning(
            "stopped code gets no time for cleanup, because the internals of anyio have changed: "
            "upgrade folkmoot, or install an earlier version of anyio"
        )


class BlockScope:
    """A cancel scope that allows time for cleanup, and recognizes its own cancellation.

    Before Python 3.13, a failed `asyncio.TaskGroup` leaves `Task.cancelling()` above zero.
    anyio mistakes that for an external cancellation, and propagates the scope's own cancellation.
    """

    __slots__ = (
        "_cancelling",
        "_entered_at",
        "_is_open",
        "_on_task_ended",
        "_receipt",
        "_scope",
        "_stop",
        "observers",
        "task",
    )

    def __init__(self, scope: anyio.CancelScope) -> None:
        self.task: Any = None
        """The task that entered the block. None before that, and after `forget_task`."""
        self.observers: tuple[Callable[[], None], ...] = ()
        """Called after each `cancel`."""
        self._scope = scope
        self._entered_at = 0
        """The moment of entry while an application's asyncio task is in the block, or else 0."""
        self._stop: Stop | None = None
        self._cancelling = 0
        """`Task.cancelling()` just before the block was stopped or cancelled."""
        self._is_open = False
        self._on_task_ended: Callable[[object], None] | None = None
        self._receipt: Receipt | None = None

    @property
    def was_stopped(self) -> bool:
        """Whether the block was stopped or cancelled. This remains true after it has been left."""
        return flag_of(self._scope) is not Flag.CLEAR

    @property
    def is_cancelled(self) -> bool:
        """Whether the block is still running, but has no time left for cleanup."""
        return self._is_open and flag_of(self._scope) is Flag.CANCELLED

    @property
    def is_cleaning_up(self) -> bool:
        """Whether a stop has delivered its single cancellation, and time for cleanup remains."""
        return flag_of(self._scope) is Flag.STOPPING and is_unwinding(self.task, self._entered_at)

    @property
    def was_reached(self) -> bool:
        """On asyncio, whether stopping this block or an outer one may have cancelled its work."""
        if not self._entered_at or not (STOPPING or self.was_stopped):
            return False
        if anyio_scopes.is_readable(self._scope, self.task):
            return was_reached(self._scope)
        return self.was_stopped

    @property
    def cancelling(self) -> int:
        """`Task.cancelling()` while an application's asyncio task is in the block, or else 0."""
        return self.task.cancelling() if self._entered_at else 0

    @property
    def may_have_been_interrupted(self) -> bool:
        """Whether any cancellation may have reached the block. Read it before `leave`."""
        if is_asyncio_task(self.task):  # the count adds the application's own cancellations
            return self.was_reached or self.task.cancelling() > 0
        return self._receipt is None or self._receipt.was_delivered

    def enter(self, on_task_ended: Callable[[object], None] | None = None) -> None:
        """Begin the block. `on_task_ended` is called if an asyncio task ends inside it."""
        self.task, self._is_open = running_task(), True
        self._scope.__enter__()
        # This is the hot path, so `is_application_task` is inlined.
        if asyncio.isfuture(self.task) and ON_BEHALF_OF.get() is None:
            self._entered_at = next(moments)
            if on_task_ended is not None:
                self._on_task_ended = on_task_ended
                self.task.add_done_callback(on_task_ended)

    def stop(self, title: object = "a block") -> None:
        """Cancel the block. On asyncio, it can then await until its cleanup time ends.

        If it is still running then, a warning names it by `title`.
        """
        if not self.was_stopped:
            if stop := self._begin_stop():
                stop.allow_cleanup(title)
            else:
                self.cancel()
                if self._entered_at and anyio_scopes.has_anyio_changed(self._scope, self.task):
                    _warn_once_of_changed_anyio()

    def cancel(self) -> None:
        """Cancel the block at every `await` outside its own shields."""
        if flag_of(self._scope) is not Flag.CANCELLED:
            stop = self._stop or self._begin_stop()
            self._scope.cancel(self._receipt or REASON)
            if stop is not None:
                stop.follow()
        for observer in self.observers:
            observer()

    def _begin_stop(self) -> Stop | None:
        """Begin to record what is cancelled. Return None if the block can have no cleanup time."""
        if is_asyncio_task(self.task):
            self._cancelling = self.task.cancelling()
            if self._entered_at and anyio_scopes.is_readable(self._scope, self.task):
                self._stop = Stop(self.task, self._scope, self._entered_at, self.cancel)
        elif self._is_open and self._receipt is None:
            self._receipt = Receipt(REASON).watch(self.task)
        return self._stop

    def end_cleanup(self) -> None:
        """If `stop` was called, end the time that it allowed for cleanup."""
        if self.was_stopped:
            self.cancel()

    def run_out(self) -> None:
        """Like `end_cleanup`, but warn that the block has used up its time."""
        if self._stop is not None:
            self._stop.run_out()
        else:
            self.end_cleanup()

    def unwind(self) -> bool:
        """Leave the scopes that a function has left open in this block, in an unfinished generator.

        Return whether there were any. anyio would refuse to leave the block's own scope.
        """
        return self._entered_at > 0 and anyio_scopes.unwind(self._scope, self.task)

    def forget_task(self) -> None:
        """Drop the references to an asyncio task that will never leave the block."""
        if self._on_task_ended is not None:
            self.task.remove_done_callback(self._on_task_ended)
            self._on_task_ended = None
        self._finish_stop(None)
        anyio_scopes.forget_task(self._scope, self.task)
        self.task, self._entered_at, self._is_open = None, 0, False

    def _finish_stop(self, error: BaseException | None) -> None:
        """Turn an orderly stop into a cancellation of the scope."""
        stop, self._stop = self._stop, None
        if stop is not None:
            stop.end(is_cancelled=isinstance(error, asyncio.CancelledError))
            self._scope.cancel(REASON)

    def leave(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> BaseException | None:
        """Leave the scope, and return the block's error without the scope's own cancellation.

        A cancellation that also serves an enclosing block's stop is passed on. Otherwise anyio
        decides whether it is the scope's own, and `_is_own` adds the cases that anyio misses.
        """
        entered_at, self._entered_at, self._is_open = self._entered_at, 0, False
        if self._receipt is not None:
            self._receipt.close()
        if self._on_task_ended is not None:
            self.task.remove_done_callback(self._on_task_ended)
            self._on_task_ended = None
        if self._stop is not None:  # this is the hot path
            self._finish_stop(error)
        try:
            if isinstance(error, asyncio.CancelledError) and self.was_stopped:
                if is_unwinding(self.task, entered_at):  # it must reach an enclosing block
                    self._scope.__exit__(None, None, None)
                    return error
                if error.args == (REASON,):  # anyio absorbs only a message of its own form
                    error.args = (f"{anyio_scopes.MESSAGE}{id(self._scope):x}; reason: {REASON}",)
            is_absorbed = self._scope.__exit__(kind, error, trace)
        except BaseException as rest:  # noqa: BLE001 - the rest of an exception group
            return rest
        if is_absorbed or error is None:
            return None
        return None if self.was_stopped and self._is_own(error) else error

    __enter__ = enter

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> bool:
        self.unwind()
        rest = self.leave(kind, error, trace)
        if rest is not None and rest is not error:
            raise rest
        return rest is None

    def _is_own(self, error: BaseException | None) -> bool:
        """Return whether a stopped block may absorb an error that anyio has not absorbed."""
        if error is not None and is_stray_cancellation(error):  # nothing else cancels this task
            return True
        if not isinstance(error, asyncio.CancelledError) or not is_asyncio_task(self.task):
            return False
        if self.task.cancelling() > self._cancelling:
            return False
        # If this scope interrupted the cleanup after an external cancellation, that earlier
        # cancellation is in the `__context__` chain.
        while error is not None:
            if isinstance(error, asyncio.CancelledError) and REASON not in str(error):
                return False
            error = error.__context__
        return anyio.current_effective_deadline() != -math.inf
