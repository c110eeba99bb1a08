"""When to measure free disk space and memory, and which shortage the leader has announced.

Pure: no I/O, no clock, no randomness. `core/budget/` interprets the measurements.

Only the leader's shortage rejects commands, because all writes come from it. It announces the
shortage after every measurement. An announcement expires, and a new leader uses its own budgets. So
a lost frame can let commands through for a moment, but cannot keep them out.
"""

from __future__ import annotations

import math

from folkmoot.core.budget.disk import DiskBudget
from folkmoot.core.budget.memory import MemoryBudget
from folkmoot.core.protocol.space_shortage import Shortage
from folkmoot.core.types import NodeId

MEASURE_S = 1.0
"""The interval between measurements while little is written."""
ANNOUNCEMENT_TTL_S = 5 * MEASURE_S


class SpaceMonitor:
    """This server's budgets, and the leader's shortage.

    - An announcement counts for ANNOUNCEMENT_TTL_S, and only while its sender leads in that term.
    """

    def __init__(self, disk: DiskBudget, memory: MemoryBudget) -> None:
        self.disk = disk
        self.memory = memory
        self.shortage: Shortage | None = None
        """What is low on this server; the disk, if both are."""
        self._measure_bytes = min(disk.next_measure_bytes, memory.measure_bytes)
        self._measure_at = -math.inf
        self._written_bytes = 0
        self._must_announce = False
        self._announced_term = 0
        self._heard: Shortage | None = None
        self._heard_term = 0
        self._heard_until = -math.inf

    def wrote(self, size_bytes: int, entries: int) -> bool:
        """Count a log write; return whether it makes a measurement due."""
        self._written_bytes += size_bytes + self.memory.entry_bytes * entries
        return self._written_bytes >= self._measure_bytes

    def is_due(self, now: float) -> bool:
        """Return whether it is time to measure."""
        return now >= self._measure_at or self._written_bytes >= self._measure_bytes

    def measured(self, now: float) -> None:
        """Note that both budgets have observed a new measurement."""
        was_low = self.shortage is not None
        self.shortage = self.disk.shortage or self.memory.shortage
        self._measure_at, self._written_bytes = now + MEASURE_S, 0
        self._measure_bytes = min(self.disk.next_measure_bytes, self.memory.measure_bytes)
        self._must_announce = self._must_announce or was_low or self.shortage is not None

    def deadline(self) -> float:
        """Return when an idle server must measure. It does so only during a shortage."""
        return self._measure_at if self.shortage is not None else math.inf

    def status(self) -> dict[str, object]:
        """Return both budgets as plain data for operators."""
        return {
            "free_bytes": self.disk.free_bytes,
            "reserve_bytes": self.disk.reserve_bytes,
            "low": self.disk.shortage is not None,
            "memory_free_bytes": self.memory.free_bytes,
            "memory_reserve_bytes": self.memory.reserve_bytes,
            "memory_low": self.memory.shortage is not None,
        }

    def peer_up(self) -> None:
        """Repeat the announcement for a member that has just connected."""
        self._must_announce = self._must_announce or self.shortage is not None

    def take_announcement(self, term: int) -> bool:
        """Return, once, whether this server must announce its state as the leader of `term`."""
        must = self._must_announce or (term != self._announced_term and self.shortage is not None)
        self._must_announce, self._announced_term = False, term
        return must

    def heard(self, term: int, shortage: Shortage | None, now: float) -> None:
        """Record the announcement of the leader of `term`, unless a later leader has made one."""
        if term >= self._heard_term:
            self._heard, self._heard_term = shortage, term
            self._heard_until = now + ANNOUNCEMENT_TTL_S

    def of_leader(self, leader: NodeId | None, term: int, now: float) -> Shortage | None:
        """The shortage of another server that leads, if it is known to have one."""
        heard = self._heard
        if heard is None or now >= self._heard_until:
            return None
        return heard if (heard.node_id, self._heard_term) == (leader, term) else None
