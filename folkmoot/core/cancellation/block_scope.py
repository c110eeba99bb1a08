"""The cancel scope that interrupts a block or function, as when its grant is lost."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from types import TracebackType
from typing import Any

import anyio

from folkmoot.core.cancellation import anyio_scopes
from folkmoot.core.cancellation.cleanup import (
    Cleanup,
    can_clean_up,
    cleanup_around,
    interrupt_inside,
)
from folkmoot.core.cancellation.trio_cancellation import Receipt
from folkmoot.core.runtime.backend import ON_BEHALF_OF, is_stray_cancellation, running_task

_REASON = "a folkmoot grant was lost"


class BlockScope:
    """A cancel scope that allows time for cleanup, and recognizes its own cancellation.

    Before Python 3.13, a failed `asyncio.TaskGroup` leaves `Task.cancelling()` above zero.
    anyio mistakes that for an external cancellation, and propagates the scope's own cancellation.
    """

    __slots__ = (
        "_cancelling",
        "_cleanup",
        "_gate",
        "_is_open",
        "_on_task_ended",
        "_receipt",
        "_scope",
        "task",
    )

    def __init__(self, scope: anyio.CancelScope) -> None:
        self.task: Any = None
        """The task that entered the block. None before that, and after `forget_task`."""
        self._scope = scope
        self._gate: anyio.CancelScope | None = None
        """The inner scope that `cleanup.py` describes, while an asyncio task is in the block."""
        self._cleanup: Cleanup | None = None
        self._cancelling = 0
        """`Task.cancelling()` on entry, and later just before this scope was cancelled."""
        self._is_open = False
        self._on_task_ended: Callable[[object], None] | None = None
        self._receipt: Receipt | None = None

    @property
    def may_have_been_interrupted(self) -> bool:
        """Whether a cancellation may have reached the block. Read it before `leave`."""
        if isinstance(self.task, asyncio.Task):
            return self.task.cancelling() > 0
        return self._receipt is None or self._receipt.was_delivered

    @property
    def _reason(self) -> str:
        return f"{_REASON} (block {id(self):x})"

    def enter(self, on_task_ended: Callable[[object], None] | None = None) -> None:
        """Begin the block. `on_task_ended` is called if an asyncio task ends inside it."""
        self.task, self._is_open = running_task(), True
        self._scope.__enter__()
        # This is the hot path, so `is_application_task` is inlined.
        if isinstance(self.task, asyncio.Task) and ON_BEHALF_OF.get() is None:
            self._cancelling = self.task.cancelling()
            self._gate = type(self._scope)().__enter__()
            if on_task_ended is not None:
                self._on_task_ended = on_task_ended
                self.task.add_done_callback(on_task_ended)

    def stop(self) -> None:
        """Cancel the block. On asyncio, it can then await until its cleanup time ends."""
        if self._gate is None or not can_clean_up(self.task, self._scope):
            self.cancel()
        elif self._cleanup is None and not self._scope.cancel_called:
            cleanup = Cleanup(self.task, self._scope, self._gate, self._reason, self.cancel)
            self._cleanup, outer = cleanup, cleanup_around(self.task, self._scope)
            # An enclosing block's cancellation may be unwinding this block already.
            if not (outer and outer.gate.shield and self.task.cancelling() > self._cancelling):
                self._cancel_scope()
            cleanup.review()

    def cancel(self) -> None:
        """Cancel the block at every `await` outside its own shields."""
        self._drop_cleanup()
        self._cancel_scope()
        interrupt_inside(self._scope)

    def end_cleanup(self) -> None:
        """If `stop` was called, end the time that it allowed for cleanup."""
        if self._cleanup is not None:
            self.cancel()

    def unwind(self) -> bool:
        """Leave the scopes that a function has left open in this block, in an unfinished generator.

        Return whether there were any. anyio would refuse to leave the block's own scope.
        """
        return anyio_scopes.unwind(self._gate, self.task)

    def forget_task(self) -> None:
        """Drop the references to an asyncio task that will never leave the block."""
        if self._on_task_ended is not None:
            self.task.remove_done_callback(self._on_task_ended)
            self._on_task_ended = None
        self.end_cleanup()
        anyio_scopes.forget_task(self._scope, self.task)
        self.task, self._gate, self._is_open = None, None, False

    def _drop_cleanup(self) -> None:
        cleanup, self._cleanup = self._cleanup, None
        if cleanup is not None:
            cleanup.end()

    def _cancel_scope(self) -> None:
        if not self._scope.cancel_called:
            if isinstance(self.task, asyncio.Task):
                self._cancelling = self.task.cancelling()
            elif self._is_open:
                self._receipt = Receipt(_REASON).watch(self.task)
            self._scope.cancel(self._receipt or self._reason)

    def leave(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> BaseException | None:
        """Leave the scope, and return the block's error without the scope's own cancellation."""
        gate, self._gate, self._is_open = self._gate, None, False
        if self._receipt is not None:
            self._receipt.close()
        if self._on_task_ended is not None:
            self.task.remove_done_callback(self._on_task_ended)
            self._on_task_ended = None
        outer = cleanup_around(self.task, self._scope) if self._scope.cancel_called else None
        if self._cleanup is not None:
            self._drop_cleanup()
        try:
            if gate is not None:
                gate.__exit__(kind, error, trace)
            is_absorbed = self._scope.__exit__(kind, error, trace)
        except BaseException as rest:  # noqa: BLE001 - the rest of an exception group
            return rest
        if is_absorbed or error is None:
            return None
        if outer is not None and isinstance(error, asyncio.CancelledError):
            outer.gate.shield = True  # this cancellation serves the enclosing block too
        elif self._scope.cancel_called and (is_stray_cancellation(error) or self._is_own(error)):
            return None
        return error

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
