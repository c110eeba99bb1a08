"""Finds out whether trio has delivered a scope's cancellation, even if the code swallowed it.

asyncio counts deliveries in `Task.cancelling()`. trio has no such API, so an instrument reads the
private state of each task that resumes. If that state changes shape, every cancellation counts as
delivered, which is the safe answer. The instrument is installed only while a block is cancelled.
"""

# ruff: noqa: SLF001 - see above

from __future__ import annotations

import math
import sys
from typing import Any, Self


class Receipt(str):
    """A cancellation reason that records its delivery. Call `close()` after leaving the scope."""

    was_delivered = False

    def watch(self, task: object) -> Self:
        """Start observing. If `task` is already in a cancelled scope, assume delivery."""
        try:
            self.was_delivered = _is_under_cancelled_scope(task)
        except AttributeError:
            self.was_delivered = True
        lowlevel = sys.modules["trio"].lowlevel
        self._observer = _OBSERVERS.setdefault(lowlevel.current_trio_token(), _Observer())
        self._observer.receipts[id(self)] = self
        lowlevel.add_instrument(self._observer)
        return self

    def close(self) -> None:
        """Stop observing."""
        lowlevel = sys.modules["trio"].lowlevel
        del self._observer.receipts[id(self)]
        if not self._observer.receipts:
            lowlevel.remove_instrument(_OBSERVERS.pop(lowlevel.current_trio_token()))


class _Observer:
    """The instrument of one event loop."""

    def __init__(self) -> None:
        self.receipts: dict[int, Receipt] = {}

    def before_task_step(self, task: object) -> None:
        try:
            reasons = _reasons_delivered_to(task)
        except AttributeError:
            reasons = [*self.receipts.values()]
        for reason in reasons:
            if isinstance(reason, Receipt):
                reason.was_delivered = True


def _is_under_cancelled_scope(task: Any) -> bool:
    status = task._cancel_status
    if status._scope.deadline < math.inf:  # a sleep ends by cancelling a scope of its own
        status = status.parent
    while status is not None and not status.effectively_cancelled:
        status = status.parent
    return status is not None


def _reasons_delivered_to(task: Any) -> list[object]:
    """If the task resumes with `Cancelled`, return the reasons of the scopes that cause it."""
    if not isinstance(getattr(task._next_send, "error", None), sys.modules["trio"].Cancelled):
        return []
    statuses = [task._cancel_status]
    while statuses[-1].parent_cancellation_is_visible_to_us:
        statuses.append(statuses[-1].parent)
    return [one._scope._cancel_reason.reason for one in statuses if one._scope.cancel_called]


_OBSERVERS: dict[object, _Observer] = {}
