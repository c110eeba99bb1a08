"""The memory budget: the reserve, and limits for client buffers and snapshot restores.

Pure: no I/O, no clock, no randomness. `runtime/system/free_memory.py` takes the measurements.

A server that runs out of memory stops, and stops again at every start, because the same state needs
the same memory.
"""

from __future__ import annotations

from folkmoot.core.budget.reserve import Reserve
from folkmoot.core.diagnostics.trace import TraceEvent
from folkmoot.core.protocol.space_shortage import Supply
from folkmoot.core.types import NodeId

ENTRY_BYTES = 4 << 10
"""The memory assumed for applying one entry, whatever its size: the cost of a new lock."""
_OUTPUT_PART = 8
"""While memory is low, unsent output is limited to the reserve divided by this."""
_INPUT_PART = 4
"""Partly received frames are limited to the free memory divided by this."""


class MemoryBudget(Reserve):
    """One server's memory budget, as of the last `observe`."""

    def __init__(self, node_id: NodeId, reserve_bytes: int) -> None:
        super().__init__(Supply.MEMORY, node_id, reserve_bytes)
        self.entry_bytes = ENTRY_BYTES if reserve_bytes else 0
        """Added to each entry's size when counting the bytes until the next measurement."""
        self.plenty_bytes = 2 * reserve_bytes
        """If a cheap underestimate shows this much free memory, no exact measurement is needed."""
        self.restore_floor_bytes = 0
        """The running snapshot restore is abandoned if the free memory falls below this. It is 0 if
        there is no such limit.
        """
        self._failed_floor_bytes = 0
        """The `restore_floor_bytes` of the first restore that ran out of memory since the last
        successful restore, or 0 if none has.
        """

    def observe(self, free_bytes: int | None, unapplied: int = 0) -> list[TraceEvent]:
        """Update the budget from a measurement (None if unknown), and return the events to log.

        `unapplied` is the number of log entries that will need memory when they are applied.
        """
        if free_bytes is None:
            return []
        return self._update(max(free_bytes - ENTRY_BYTES * unapplied, 0))

    def capacity(self, used_bytes: int, free_bytes: int) -> int:
        """Return how much memory the server can use in all before it reaches its reserve."""
        return used_bytes + max(free_bytes - self.reserve_bytes, 0)

    def output_limit(self, bytes_max: int) -> int:
        """Return how much unsent output all client links may hold, up to `bytes_max`."""
        if self.shortage is None:
            return bytes_max
        return min(bytes_max, self.reserve_bytes // _OUTPUT_PART)

    def input_limit(self, bytes_max: int) -> int:
        """Return how much partly received input all client links may hold, up to `bytes_max`."""
        if self.free_bytes is None:
            return bytes_max
        return min(bytes_max, self.free_bytes // _INPUT_PART)

    def begin_restore(self, free_bytes: int | None) -> None:
        """Set the free memory below which the restore of a received snapshot is abandoned."""
        free_bytes = free_bytes or 0
        if failed := self._failed_floor_bytes:
            # Python has not returned the failed attempt's memory to the system. This attempt may
            # reuse that memory, and allocate little more.
            self.restore_floor_bytes = max(failed // 2, min(failed, free_bytes))
        else:
            # A server that is already low may use half of its remaining memory, because a smaller
            # state would end the shortage.
            self.restore_floor_bytes = min(self.reserve_bytes, free_bytes) // 2

    def allows_restore(self, free_bytes: int) -> bool:
        """Return whether the restore may continue."""
        return free_bytes >= self.restore_floor_bytes

    def end_restore(self, *, did_fit: bool) -> None:
        """Note that the restore finished, or was abandoned for lack of memory."""
        failed = self._failed_floor_bytes or self.restore_floor_bytes
        self._failed_floor_bytes, self.restore_floor_bytes = 0 if did_fit else failed, 0
