"""Tells the cluster what a waiting caller holds, so that it can detect deadlocks.

`core/state/sessions/deadlock.py` is the server side.
"""

from __future__ import annotations

from collections.abc import Sequence

from folkmoot.client.resource import Undo
from folkmoot.core.errors import Deadlock
from folkmoot.core.state.sessions.deadlock import NAMED_MAX
from folkmoot.primitives.grants.claim import Claim
from folkmoot.runtime.wakeup import Waiter


async def wait_reported(claims: Sequence[Claim]) -> None:
    """Wait for the claims of one call. Raise Deadlock if the cluster finds a cycle of waits."""
    waiter, client = claims[0].decided, claims[0].client
    waits = [one for one in claims if not one.token]
    holds = [one for one in claims if one.token]
    holds += [one for one in client.enclosing_grants() if isinstance(one, Claim)]
    if len(waits) + len(holds) < 2:
        await waiter.wait()
        return
    number = next(client.numbers)
    report = Undo(client.directory, "blocked", (number, _places(waits), _places(holds)), None)
    report.waiter = _DetectionResult(waiter)
    report.issue()
    try:
        await waiter.wait()
    finally:
        Undo(client.directory, "unblocked", (number,), None).issue()


class _DetectionResult(Waiter[None]):
    """Receives the result of deadlock detection, and fails the waiting task on a deadlock."""

    __slots__ = ("_task",)

    def __init__(self, task: Waiter[None]) -> None:
        super().__init__()
        self._task = task

    def set_exception(self, error: BaseException) -> None:
        """Forward a Deadlock, and ignore other errors."""
        if isinstance(error, Deadlock):
            self._task.set_exception(error)


def _places(claims: Sequence[Claim]) -> list[list[int]]:
    """Name the last `NAMED_MAX` claims as the cluster does: [resource ID, request number]."""
    return [[one.resource.resource_id, one.key] for one in claims[-NAMED_MAX:]]
