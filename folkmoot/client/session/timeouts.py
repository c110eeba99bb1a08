"""The timeouts of all callers in one heap, swept by the client's loop.

Pure: no I/O, no clock, no randomness. A cancel scope for each operation would cost as much as the
operation itself (see docs/internals/performance.md).
"""

from __future__ import annotations

import heapq
import itertools
from typing import Protocol

from folkmoot.client.session.addresses import NEVER

SWEEP_INTERVAL_S = 1.0
_SWEPT_PER_S = 1000
"""The interval between sweeps for finished operations is at least one second for each this many
heap entries, so that an idle client's CPU use does not grow with the heap.
"""


class Pending(Protocol):
    """Something that a caller waits for with a timeout."""

    @property
    def done(self) -> bool:
        """Whether the wait has ended."""

    def run_out(self) -> None:
        """Handle the expiry of the timeout."""


class Timeouts:
    """The operations of a client that have a timeout, and when it ends.

    - Finished operations stay until the next sweep, and never make up more than about half.
    """

    def __init__(self) -> None:
        self._heap: list[tuple[float, int, Pending]] = []
        self.due = NEVER
        """When to call `run` next."""
        self.sweep_due = 0.0
        """When to call `sweep` next. The loop does not wake up just for this."""
        self._numbers = itertools.count()
        self._sweep_at = 0
        """The heap size at which `add` drops finished operations.

        There is no minimum, because finished calls hold their results and slow the garbage
        collector.
        """

    def add(self, at: float, pending: Pending) -> bool:
        """Schedule `pending.run_out()` for time `at`. Return whether it is the earliest timeout."""
        heap = self._heap
        if len(heap) >= self._sweep_at:
            self._drop_finished()
        entry = (at, next(self._numbers), pending)
        heapq.heappush(heap, entry)
        self.due = heap[0][0]
        return heap[0] is entry

    def run(self, now: float) -> None:
        """Expire the unfinished operations whose timeouts have passed."""
        heap = self._heap
        while heap and heap[0][0] <= now:
            pending = heapq.heappop(heap)[2]
            if not pending.done:
                pending.run_out()
        self.due = heap[0][0] if heap else NEVER

    def sweep(self, now: float) -> None:
        """Drop finished operations, which would keep their resources open until their timeouts."""
        self._drop_finished()
        self.sweep_due = now + max(SWEEP_INTERVAL_S, len(self._heap) / _SWEPT_PER_S)

    def _drop_finished(self) -> None:
        heap = self._heap
        heap[:] = [entry for entry in heap if not entry[2].done]
        heapq.heapify(heap)
        self._sweep_at = 2 * len(heap)
