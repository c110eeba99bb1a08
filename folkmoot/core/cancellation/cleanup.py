"""The time in which a stopped block can clean up on asyncio.

anyio repeats a cancellation at every `await`, but asyncio's libraries expect to await in their
cleanup. A plain `Task.cancel()` is no alternative, because it would interrupt anyio's shields.
The block therefore runs in two scopes:

    with scope:      # cancelled to stop the block
        with gate:   # a shield from the first cancellation until the cleanup must end
            ...

anyio still delivers and counts every cancellation. A shielding gate also hides the cancellation of
enclosing scopes. Folkmoot's own scopes call `interrupt_inside`, and the application's are polled.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from anyio import CancelScope

from folkmoot.core.cancellation import anyio_scopes, shelter
from folkmoot.core.runtime import real_time

_REVIEW_S = 0.05
"""Seconds between checks of the time limit and the application's enclosing scopes."""


class Cleanup:
    """The cleanup of one block. `interrupt` must call `end`, and cancel `scope`.

    The gate begins to shield when anyio cancels the task with `reason`.
    """

    def __init__(
        self,
        task: Any,
        scope: CancelScope,
        gate: CancelScope,
        reason: str,
        interrupt: Callable[[], None],
    ) -> None:
        self._scope, self.gate, self.reason, self.interrupt = scope, gate, reason, interrupt
        self._now = real_time.monotonic if real_time.is_frozen() else task.get_loop().time
        # The other half remains for a block that ignores the first cancellation.
        self._ends_at = self._now() + shelter.CLEANUP_TIMEOUT_S / 2
        self._timer: asyncio.TimerHandle | real_time.ThreadTimer | None = None
        self._observer = task.cancel = _observer_of(task) or _CancelObserver(task)
        self._observer.cleanups[scope] = self

    def review(self) -> None:
        """Interrupt the block if its time is up or an enclosing scope is cancelled, else repeat."""
        parent = self._observer.cancelled_parent(self._scope)
        is_overruled = parent is not None and parent not in self._observer.cleanups
        if is_overruled or self._now() >= self._ends_at:
            self.interrupt()
        else:
            self._timer = real_time.call_later(_REVIEW_S, self.review)

    def end(self) -> None:
        """Let anyio repeat the cancellation."""
        if self._timer is not None:
            self._timer.cancel()
        del self._observer.cleanups[self._scope]
        if not self._observer.cleanups:
            del self._observer.task.cancel
        self.gate.shield = False


class _CancelObserver:
    """Replaces `cancel` on a task that has stopped blocks, to see when anyio cancels them."""

    def __init__(self, task: Any) -> None:
        self.task = task
        self.cleanups: dict[CancelScope | None, Cleanup] = {}

    def __call__(self, msg: object = None) -> object:
        for cleanup in self.cleanups.values():
            if str(msg).endswith(cleanup.reason):
                cleanup.gate.shield = True
        return type(self.task).cancel(self.task, msg)

    def cancelled_parent(self, scope: CancelScope) -> Any:
        """Return the nearest scope whose cancellation would reach `scope` without the gates."""
        return anyio_scopes.cancelled_parent(scope, [one.gate for one in self.cleanups.values()])


def _observer_of(task: object) -> _CancelObserver | None:
    cancel = getattr(task, "cancel", None)
    return cancel if isinstance(cancel, _CancelObserver) else None


def can_clean_up(task: Any, scope: CancelScope) -> bool:
    """Return false if other code has replaced the task's `cancel`, or if anyio has changed."""
    is_observable = _observer_of(task) is not None or getattr(task.cancel, "__self__", None) is task
    return is_observable and anyio_scopes.is_readable(scope)


def cleanup_around(task: object, scope: CancelScope) -> Cleanup | None:
    """Return the cleanup of the task's nearest stopped block whose cancellation reaches `scope`."""
    observer = _observer_of(task)
    return None if observer is None else observer.cleanups.get(observer.cancelled_parent(scope))


def interrupt_inside(scope: CancelScope) -> None:
    """End the cleanup of the blocks inside a cancelled scope, including those of child tasks."""
    for task, inner in anyio_scopes.unshielded_inside(scope):
        if (observer := _observer_of(task)) and inner in observer.cleanups:
            observer.cleanups[inner].interrupt()
