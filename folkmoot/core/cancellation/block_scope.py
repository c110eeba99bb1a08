"""The cancel scope that interrupts a `with` block when its lock or other grant is lost."""

from __future__ import annotations

import asyncio
import math
from types import TracebackType

import anyio

from folkmoot.core.cancellation.trio_cancellation import Receipt
from folkmoot.core.runtime.backend import is_stray_cancellation, running_task

_REASON = "a folkmoot grant was lost"


class BlockScope:
    """A cancel scope that recognizes its own cancellation.

    Before Python 3.13, a failed `asyncio.TaskGroup` leaves `Task.cancelling()` above zero.
    anyio mistakes that for an external cancellation, and propagates the scope's own cancellation.
    """

    __slots__ = ("_cancelling", "_is_open", "_receipt", "_scope", "enter", "task")

    def __init__(self, scope: anyio.CancelScope) -> None:
        self.task = running_task()
        self._scope = scope
        self.enter = self._scope.__enter__
        self._cancelling = 0
        """`Task.cancelling()` just before this scope was cancelled."""
        self._is_open = True
        self._receipt: Receipt | None = None

    @property
    def may_have_been_interrupted(self) -> bool:
        """Whether a cancellation may have reached the block. Read it before `leave`."""
        if isinstance(self.task, asyncio.Task):
            return self.task.cancelling() > 0
        return self._receipt is None or self._receipt.was_delivered

    def cancel(self) -> None:
        """Cancel the block."""
        if not self._scope.cancel_called:
            if isinstance(self.task, asyncio.Task):
                self._cancelling = self.task.cancelling()
            elif self._is_open:
                self._receipt = Receipt(_REASON).watch(self.task)
            self._scope.cancel(self._receipt or _REASON)

    def leave(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> BaseException | None:
        """Leave the scope, and return the block's error without the scope's own cancellation."""
        self._is_open = False
        if self._receipt is not None:
            self._receipt.close()
        try:
            is_absorbed = self._scope.__exit__(kind, error, trace)
        except BaseException as rest:  # noqa: BLE001 - the rest of an exception group
            return rest
        if is_absorbed or error is None:
            return None
        if self._scope.cancel_called and (is_stray_cancellation(error) or self._is_own(error)):
            return None
        return error

    def _is_own(self, error: BaseException | None) -> bool:
        if not isinstance(error, asyncio.CancelledError) or not isinstance(self.task, asyncio.Task):
            return False
        if self.task.cancelling() > self._cancelling:
            return False
        # If this scope interrupted the cleanup after an external cancellation, that earlier
        # cancellation is in the `__context__` chain.
        while error is not None:
            if isinstance(error, asyncio.CancelledError) and _REASON not in str(error):
                return False
            error = error.__context__
        return anyio.current_effective_deadline() != -math.inf
