"""Removes the log that the snapshot has replaced, except for entries that followers still need.

Pure: no I/O, no clock, no randomness.

The disk budget sets how much is retained. An offline member does not prevent trimming (bug E10).
While a follower receives a snapshot, the entries after that snapshot are retained as far as the
budget allows (bug E7).
"""

from __future__ import annotations

import math

from folkmoot.core.budget.disk import DiskBudget
from folkmoot.core.raft import Raft
from folkmoot.core.snapshot.compaction_policy import CompactionPolicy, CompactionPort
from folkmoot.core.snapshot.jobs import Sweep, Trim

TRIM_S = 1.0
"""How often to try trimming, while the log still has entries that the snapshot includes."""


class LogTrimmer:
    """Trims one server's log after each compaction, and again as followers catch up."""

    def __init__(
        self, raft: Raft, storage: CompactionPort, budget: DiskBudget, compaction: CompactionPolicy
    ) -> None:
        self._raft = raft
        self._storage = storage
        self._budget = budget
        self._compaction = compaction
        self._checked_index, self._checked_at = compaction.index, -math.inf
        """The snapshot's index at the last check, and the time of that check."""
        self._is_catching_up = False
        """A follower is receiving a snapshot, or the log that was written during the transfer."""

    def deadline(self) -> float:
        """Return when `trim` is next due."""
        index = self._compaction.index
        if self._compaction.is_stopped or self._raft.log.start_index >= index:
            return math.inf
        return self._checked_at + TRIM_S if index == self._checked_index else -math.inf

    def trim(self, now: float, *, sending: int | None, is_alone: bool = False) -> None:
        """Trim the log. `sending` is the index of the oldest snapshot being sent, if any."""
        self._checked_index, self._checked_at = self._compaction.index, now
        needed = self._raft.reachable_match(now)
        if sending is not None:
            needed = sending if needed is None else min(needed, sending)
        is_lagging = needed is not None and needed < self._compaction.index
        self._is_catching_up = sending is not None or (self._is_catching_up and is_lagging)
        limits = self._budget.log_retention(for_snapshot=self._is_catching_up, is_alone=is_alone)
        if self._compaction.needs_snapshot:
            limits = 0, 0  # this server is too far behind to lead, so no follower needs its log
        target = self._storage.trim_target(*limits, needed)
        if target is not None and target > self._raft.log.start_index and self._budget.can_trim:
            self._raft.compact(target, now)  # first, so that Raft no longer reads those entries
            self._storage.post(Trim(target), lambda _: None)
            self._storage.post(Sweep(), lambda _: None)
