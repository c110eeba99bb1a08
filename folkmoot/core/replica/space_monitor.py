"""Measures this server's free disk space and memory, and admits entries to its log.

Pure: no I/O, no clock, no randomness. `core/budget/` interprets the measurements.

A leader calls `admit_proposal`, and a follower `admit_append`, before it appends a batch. Space is
measured once a second, and before a batch that exceeds the last measurement's allowance.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from itertools import accumulate

import attrs

from folkmoot.core.budget.disk import DiskBudget, DiskFull
from folkmoot.core.budget.memory import MemoryBudget
from folkmoot.core.diagnostics.status import SpaceStatus
from folkmoot.core.protocol.batch import BATCH_HEADER, GROUP_HEADER
from folkmoot.core.protocol.space_shortage import Shortage
from folkmoot.core.raft import Role
from folkmoot.core.raft.messages import Append
from folkmoot.core.replica.cluster_space import MEASURE_S, ClusterSpace
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.maintenance_timer import MaintenanceTimer
from folkmoot.core.replica.ports import Post, StoragePort

_RECORD_BYTES = 64
"""An upper bound on the bytes that storage adds to each batch: a record header, and an
authentication tag if the log is encrypted.
"""
_HEADERS_BYTES = BATCH_HEADER.size + _RECORD_BYTES
_GROUP_BYTES = GROUP_HEADER.size


class SpaceMonitor:
    """Tracks this server's disk and memory budgets, and decides whether a batch may be stored."""

    def __init__(
        self,
        local: LocalMember,
        storage: StoragePort,
        timer: MaintenanceTimer,
        free_memory: Callable[[], int | None],
        post: Post,
    ) -> None:
        self._member = local
        self._storage = storage
        self._timer = timer
        self._free_memory = free_memory
        self.disk = DiskBudget(local.node_id, local.config.storage)
        self.memory = MemoryBudget(local.node_id, local.config.storage.memory_reserve_bytes)
        self.cluster = ClusterSpace(local, self.disk, self.memory, post)
        self.measure_at = -math.inf
        self.refusals = 0
        """How many Append messages this member has refused, wholly or partly, for lack of space."""
        self._unmeasured_bytes = 0
        """How many more bytes may be appended to the log before free space is measured again."""
        self._refused_bytes = 0
        """The size of the first batch in the last Append that did not fit, or 0 if all fitted."""

    @property
    def is_low(self) -> bool:
        """Whether this server is low on disk space or memory."""
        return self.disk.shortage is not None or self.memory.shortage is not None

    @property
    def is_refusing(self) -> bool:
        """Whether this follower cannot answer clients, because it has no space for an append."""
        return (
            self._refused_bytes > 0
            and self.disk.is_full
            and self._member.raft.role is not Role.LEADER
        )

    def measure(self, now: float) -> None:
        """Update the disk and memory budgets, and send a space report to the other members."""
        local, disk = self._member, self.disk
        raft, state = local.raft, local.multiplexer
        events = disk.observe(
            self._storage.usage(),
            unwritten_bytes=self._log_bytes_after(raft.state.effects.durable_index),
            unacked_bytes=state.sessions.kept.size_bytes,
            refused_bytes=self._refused_bytes,
        )
        events += self.memory.observe(self._free_memory(), max(raft.last_index - state.index, 0))
        for event in events:
            local.trace(event)
        raft.set_may_lead(disk.can_lead)
        self.cluster.measured(now)
        self.measure_at = now + MEASURE_S
        self._unmeasured_bytes = min(
            disk.unmeasured_bytes, self.memory.measure_bytes, self.cluster.allowance_bytes
        )

    def _log_bytes_after(self, index: int) -> int:
        """Return the size in bytes of the log entries after `index`.

        Only cached entries are counted, so they must be unapplied: those are always in the cache.
        """
        log, size_bytes = self._member.raft.log, 0
        batch = log.get(max(index, log.start_index) + 1)
        while batch is not None:
            size_bytes += len(batch.data) + _RECORD_BYTES
            batch = log.get(batch.last_index + 1)
        return size_bytes

    def admit_append(self, append: Append, now: float) -> Append | None:
        """Return the part of an append that this follower may store, if any.

        The rest is dropped like a lost message, and the leader repeats it after a heartbeat.
        """
        cost_bytes = self.memory.entry_bytes * (append.batches[-1].last_index - append.prev_index)
        for batch in append.batches:
            cost_bytes += len(batch.data) + _RECORD_BYTES
        follows_log = append.prev_index == self._member.raft.state.log.last_index
        if follows_log and cost_bytes <= self._unmeasured_bytes and not self._refused_bytes:
            self._unmeasured_bytes -= cost_bytes
            return append
        if append.prev_index > self._member.raft.last_index:
            return append  # Raft rejects it, and tells the leader where to continue
        self.measure(now)
        self._timer.request()
        self._unmeasured_bytes -= cost_bytes
        count = self._count_fitting(append, now)
        if count == len(append.batches):
            self._set_refused(0, now)
            return append
        self.refusals += 1
        self._set_refused(len(append.batches[count].data) + _RECORD_BYTES, now)
        return attrs.evolve(append, batches=append.batches[:count]) if count else None

    def _count_fitting(self, append: Append, now: float) -> int:
        """Return how many of the append's leading batches are already stored or fit on disk."""
        raft, disk = self._member.raft, self.disk
        new = [one for one in append.batches if not raft.has_entry(one.first_index, one.term)]
        if new and new[0].first_index <= raft.last_index:
            # The append overwrites conflicting entries, which compaction could never free. It may
            # use the reserve, provided that there is space to start a new segment.
            limit_bytes = disk.capacity_bytes if disk.can_seal else 0
        elif append.commit_index <= raft.last_index and self.cluster.is_short_of_disk(now):
            limit_bytes = disk.capacity_bytes  # a quorum needs this member, so use the reserve
        else:
            limit_bytes = disk.allowance_bytes
        totals = accumulate(len(one.data) + _RECORD_BYTES for one in new)
        return len(append.batches) - sum(total > limit_bytes for total in totals)

    def _set_refused(self, size_bytes: int, now: float) -> None:
        was_refusing, self._refused_bytes = bool(self._refused_bytes), size_bytes
        if was_refusing != bool(size_bytes):
            self._member.trace(DiskFull(not was_refusing, self.disk.free_bytes or 0))
            self.measure_at = now

    def admit_proposal(
        self, payload_bytes: int, groups: int, entries: int, now: float
    ) -> Shortage | None:
        """Charge a leader's batch to the budgets. Return the shortage if it may not add data.

        The caller then rejects the commands that add data, and checks the remainder with
        `can_store`.
        """
        size_bytes = payload_bytes + _GROUP_BYTES * groups + _HEADERS_BYTES
        cost_bytes = size_bytes + self.memory.entry_bytes * entries
        if cost_bytes > self._unmeasured_bytes:
            self._refused_bytes, was_low = 0, self.is_low
            self.measure(now)
            # Request maintenance only if `is_low` has changed. Maintenance proposes the leader's
            # own entries again, so requesting it after every refusal would make the loop spin.
            if self.is_low != was_low:
                self._timer.request()
            if (shortage := self.cluster.shortage_for(size_bytes)) is not None:
                self._unmeasured_bytes -= cost_bytes
                return shortage
        self._unmeasured_bytes -= cost_bytes
        return None

    def can_store(self, payload_bytes: int, groups: int) -> bool:
        """Return whether the disk has space for a batch, as of the last measurement."""
        return payload_bytes + _GROUP_BYTES * groups + _HEADERS_BYTES <= self.disk.capacity_bytes

    def status(self) -> SpaceStatus:
        """Return the disk and memory figures for the status report."""
        shortage = self.cluster.shortage(self._member.clock())
        return {
            "cluster_shortage": shortage.supply.name.lower() if shortage else None,
            "free_bytes": self.disk.free_bytes,
            "reserve_bytes": self.disk.reserve_bytes,
            "low": self.disk.shortage is not None,
            "full": self.disk.is_full,
            "data_bytes": self.disk.data_bytes,
            "data_capacity_bytes": self.disk.data_capacity_bytes,
            "memory_free_bytes": self.memory.free_bytes,
            "memory_reserve_bytes": self.memory.reserve_bytes,
            "memory_low": self.memory.shortage is not None,
        }
