"""The work budget, which bounds how long one batch occupies a server's main loop.

Pure: no I/O, no clock, no randomness.

Work is counted instead of timed, so that all servers stop a batch at the same command. A unit is
about 2 microseconds, the cost of one event for one session. Changing a limit or a charge changes
what entries do, and therefore needs a feature level.
"""

from __future__ import annotations

from collections.abc import Callable

BATCH_WORK_MAX = 50_000
"""The work budget of one batch, in units of about 2 microseconds.

Once the batch is over budget, each client frame of commands stops after its next command that
publishes an event or counts work. Over twice the budget, the remaining frames are not started. The
skipped commands are resent in later batches.
"""
CLEANUP_WORK_MAX = 3_000
"""The budget, about 10 ms, for cleaning up after sessions that ended or did not read their events.
Later batches continue the cleanup.
"""
FIRST_RELEASE_CLEANUP_WORK_MAX = 50_000
"""`CLEANUP_WORK_MAX` for entries that a 0.1.0 leader wrote."""
HOOK_WORK = 10
"""The charge for calling a hook such as `session_ended`, or for a step of similar cost."""


class WorkBudget:
    """Counts the work of the current batch."""

    __slots__ = ("_index", "_on_full", "_refundable", "is_full", "used")

    def __init__(self, on_full: Callable[[], None]) -> None:
        """`on_full` is called after every charge that leaves the batch over its budget."""
        self.used = 0
        """Units charged to this batch. It starts below zero if the batch may do extra work."""
        self.is_full = False
        """Whether `used` exceeds `BATCH_WORK_MAX`."""
        self._on_full = on_full
        self._index = 0
        self._refundable: dict[int, int] = {}
        """Work other than queued events that machines did in the entry `_index`, by resource ID."""

    @property
    def is_half_full(self) -> bool:
        """Whether the batch has used more than half of its budget."""
        return 2 * self.used > BATCH_WORK_MAX

    @staticmethod
    def cleanup_max(*, is_first_release: bool, is_continuation: bool) -> int:
        """Return the work units that a batch may spend on cleaning up after sessions.

        Entries written by release 0.1.0 use that release's budget, of which only a quarter is
        available for continuing a cleanup that an earlier batch began.
        """
        if is_first_release:
            return FIRST_RELEASE_CLEANUP_WORK_MAX // (4 if is_continuation else 1)
        return CLEANUP_WORK_MAX

    def count_work(self, count: int) -> None:
        """Charge work to the batch."""
        self.used += count
        if self.used > BATCH_WORK_MAX:
            self.is_full = True
            self._on_full()

    def check_limit(self) -> None:
        """Check the limit after events were added to `used` directly."""
        if self.used > BATCH_WORK_MAX:
            self.is_full = True
            self._on_full()

    def mark_refundable(self, index: int, resource_id: int, count: int) -> None:
        """Record a charge that is refunded if the resource breaks in the entry `index`."""
        if self._index != index:
            self._index = index
            self._refundable.clear()
        self._refundable[resource_id] = self._refundable.get(resource_id, 0) + count

    def refund(self, index: int, resource_id: int, events: int) -> None:
        """Refund the work and the retracted `events` of a resource that broke in the entry `index`.

        A server that already knows of the fault skips the failing call, and must reach the same
        total as one that ran it.
        """
        if self._index == index:
            self.used -= self._refundable.pop(resource_id, 0)
        self.used -= events
        self.is_full = self.used > BATCH_WORK_MAX
