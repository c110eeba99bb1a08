"""The disk budget: divides a server's free space among the log, compaction and snapshots.

Pure: no I/O, no clock, no randomness.

    state   condition                               consequence
    low     less is free than the reserve           the member does not count towards the
                                                    majority that writes need (`majority.py`)
    full    more log could no longer be compacted   the member stores no more entries

The reserve is `storage.reserve_bytes`, and grows when the next compaction needs more. A full member
is also low. If the cluster cannot commit without a full member, that member still stores the few
entries that are accepted during a shortage, such as deletes, until its disk has no space at all.
"""

from __future__ import annotations

import math
from typing import ClassVar

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.budget.compaction_estimate import (
    covered_log_bytes,
    effective_reserve,
    snapshot_space,
)
from folkmoot.core.budget.reserve import Reserve, margin
from folkmoot.core.config import StorageConfig
from folkmoot.core.diagnostics.trace import TraceEvent
from folkmoot.core.errors import StorageFull
from folkmoot.core.protocol.space_shortage import Supply
from folkmoot.core.types import NodeId

WEEK_MS = 7 * 24 * 3600 * 1000
"""The log time between erasures of deleted data, and for which an earlier state is kept."""
TRANSFER_LOG_RATIO = 1
"""Limits the log retained for a follower that is receiving a snapshot, as a multiple of the space
still free for new writes. Retained log uses up that same space, so at a ratio of 1 it stops growing
when it has taken half.
"""
_RETAINED_PART = 4
"""Even when disk space is low, log retained for followers may take the free space divided by this
number.
"""
_THROTTLE_S = 8
"""During a shortage, commands are throttled to a rate that would use up their share of the free
space in this many seconds. The rate therefore falls as the space shrinks.
"""
_SEGMENT_S = 1024
"""Sets the lowest rate to which commands are throttled when disk space is low: one log segment in
this many seconds. The rate never reaches zero, because clients must be able to delete data to end
the shortage.
"""


def has_default_retention(config: StorageConfig) -> bool:
    """Return whether `log_keep_bytes` has its default value.

    If so, a server that is the only member retains no compacted log, as it has no followers.
    """
    return config.log_keep_bytes == StorageConfig().log_keep_bytes


def _manifest_bytes(config: StorageConfig) -> int:
    """Return a generous size for a manifest, or for the entries that a new leader appends."""
    return min(config.segment_bytes // 8, 256 << 10)


def _essential_bytes(config: StorageConfig, record_bytes: int, log_bytes: int) -> int:
    """Return the free space that optional uses must leave, to stay clear of a shortage."""
    compaction_bytes = config.log_room_bytes + record_bytes + log_bytes
    needed_bytes = max(effective_reserve(config, record_bytes, log_bytes), compaction_bytes)
    return needed_bytes + config.log_room_bytes + math.ceil(margin(config.reserve_bytes))


@lazy_attrs.frozen
class DiskUsage:
    """One measurement of a data directory and its disk."""

    free_bytes: int
    log_capacity_bytes: int
    """How many bytes of log can be written before a write would fail."""
    can_seal: bool = True
    """Whether there is space to start a new segment."""
    allocated_bytes: int = 0
    """The unused part of the active segment, which no other program can take."""
    uncompacted_bytes: int = 0
    """The size of the log after the snapshot."""
    state_bytes: int = 0
    """The size of the snapshot's state file, which every compaction rewrites."""
    snapshot_bytes: int = 0
    retained_bytes: int = 0
    """The size of the old log and old snapshots that are kept although they have been replaced."""
    dead_bytes: int = 0
    """The size of the snapshot's entries that later entries have superseded."""
    temporary_bytes: int = 0
    """Space that the running compaction occupies only until it finishes."""

    def past_allowance(self, config: StorageConfig, past_bytes: int) -> int:
        """Return the most space that restore points may take, if they now take `past_bytes`."""
        free_bytes = self.free_bytes + self.temporary_bytes + past_bytes
        return free_bytes - _essential_bytes(config, self.state_bytes, self.uncompacted_bytes)


@lazy_attrs.frozen
class DiskFull(TraceEvent):
    """This server has stopped storing entries, or has resumed."""

    severity: ClassVar[str] = "warning"
    is_full: bool
    free_bytes: int

    def __str__(self) -> str:
        if not self.is_full:
            return f"the disk is no longer full: {self.free_bytes} bytes are free"
        return (
            f"the disk is full: the {self.free_bytes} free bytes are needed for compaction, so "
            "this member has stopped storing entries; free disk space or delete data"
        )


@lazy_attrs.frozen
class NoRoomToCompact(TraceEvent):
    """The disk has no space for a compaction, so deleting data no longer frees any."""

    severity: ClassVar[str] = "warning"
    free_bytes: int
    needed_bytes: int

    def __str__(self) -> str:
        return (
            f"{self.free_bytes} bytes are free on the disk, and a compaction needs "
            f"{self.needed_bytes} to begin: deleting keys frees nothing now. Free some disk space"
        )


@lazy_attrs.frozen
class RewriteAllowance:
    """The space in which one compaction may copy snapshot files."""

    single_bytes: int
    """The most bytes that the compaction may copy, if it copies only one file."""
    total_bytes: int
    """The most bytes that the compaction may copy from several files together. It is lower than
    `single_bytes`, because other writers use the disk meanwhile.
    """
    deficit_bytes: float
    """The bytes to free before a shortage of disk space would end. Zero or less if enough is free,
    and infinite if the compaction should free all that it can.
    """


@lazy_attrs.frozen
class DiskSpace:
    """Decides which writes fit, given one measurement of the free space. Safe in any thread."""

    _config: StorageConfig
    _free_bytes: int

    @property
    def spare_bytes(self) -> int:
        """The free space minus the space reserved for the log. The result can be negative."""
        return self._free_bytes - self._config.log_room_bytes

    @property
    def has_log_room(self) -> bool:
        """Whether the space reserved for the log is free, so that other files may be written."""
        return self.spare_bytes >= 0

    @property
    def has_manifest_room(self) -> bool:
        """Whether the manifest can be replaced."""
        return self._free_bytes >= _manifest_bytes(self._config)

    def can_seal(self, next_bytes: int) -> bool:
        """Return whether a new segment fits, of which `next_bytes` are already allocated."""
        missing_bytes = max(self._config.segment_bytes - next_bytes, 0)
        return self._free_bytes >= missing_bytes + _manifest_bytes(self._config)

    def log_capacity(self, active_bytes: int, next_bytes: int) -> int:
        """Return how much log can be written before a write would fail.

        `active_bytes` are unused in the active segment, and `next_bytes` of the next are allocated.
        """
        if not self.can_seal(next_bytes):
            return active_bytes
        config = self._config
        # The unused end of a segment is released only after the next one is allocated, and headers
        # take up to an eighth of the smallest segments.
        whole_bytes = (self._free_bytes + next_bytes - config.log_room_bytes) * 7 // 8
        return max(config.segment_bytes, whole_bytes) - _manifest_bytes(config)

    def check_compaction(self, size_bytes: int = 0) -> None:
        """Raise StorageFull if writing `size_bytes` would use space reserved for the log."""
        if size_bytes > self.spare_bytes:
            needed = self._config.log_room_bytes
            write = f" after a write of {size_bytes}" if size_bytes else ""
            raise StorageFull(
                f"{self._free_bytes} bytes are free, but {needed} must remain for the log{write}"
            )

    def snapshot_refusal(self, size_bytes: int, missing_bytes: int) -> StorageFull | None:
        """Return an error if `size_bytes` more of an incoming snapshot do not fit."""
        if size_bytes <= self.spare_bytes:
            return None
        return StorageFull(
            f"the snapshot needs {missing_bytes} more bytes, and {max(self.spare_bytes, 0)} are "
            "free beyond the log's reserved space: free space on this disk, delete data, or "
            "replace this member"
        )

    def rewrite_allowance(
        self, state_bytes: int = 0, log_bytes: int = 0, *, minimize: bool = False
    ) -> RewriteAllowance:
        """Return how much space a compaction may use to rewrite existing snapshot files.

        The compaction also writes a state file of `state_bytes` and copies `log_bytes` of log, so
        both are deducted. With `minimize`, it should reclaim all that it can, however much is free.
        """
        config = self._config
        room_bytes = max(self.spare_bytes - state_bytes - log_bytes, 0)
        resume_bytes = config.reserve_beside(state_bytes) + margin(config.reserve_bytes)
        deficit_bytes = math.inf if minimize else resume_bytes - self._free_bytes
        return RewriteAllowance(room_bytes, room_bytes // 2, deficit_bytes)


class DiskBudget(Reserve):
    """One server's disk budget, as of the last `observe`. Only the server's loop uses it."""

    def __init__(self, node_id: NodeId, config: StorageConfig) -> None:
        super().__init__(Supply.DISK, node_id, config.reserve_bytes)
        self._config = config
        self.allowance_bytes = self.capacity_bytes = 0
        """Bytes of log that this member can still store before it counts as full (the allowance),
        and before the disk has no space for them (the capacity).
        """
        self.unmeasured_bytes = 0
        """Bytes of log that may be written before the disk must be measured again. This never
        extends past the active segment, so the disk is measured before each new one.
        """
        self.is_full = False
        self.can_lead = self.can_trim = self.can_seal = self.can_compact = True
        """Whether there is space for, respectively: a new leader's first entries, a new manifest,
        one new segment, and the two segments that a compaction must leave for the log.
        """
        self.data_bytes = self.data_capacity_bytes = 0
        """The size of the live data, and the size at which it would leave only the reserve free."""
        self.state_bytes = self.item_bytes = self.uncompacted_bytes = 0
        """The size of the snapshot's records, of its live entries, and of the log after it."""
        self._headroom_bytes = self._slack_bytes = 0
        """Free space beyond the reserve (headroom), and beyond a compaction's needs (slack)."""
        self._optional_bytes = -1
        """Free space that optional uses may take. Negative if there is none, or it is unknown."""
        self._has_warned = False

    def observe(
        self,
        usage: DiskUsage,
        *,
        unwritten_bytes: int = 0,
        unacked_bytes: int = 0,
        refused_bytes: int = 0,
    ) -> list[TraceEvent]:
        """Update the budget from a measurement, and return the events to log.

        `unwritten_bytes` is the size of the log writes that are still queued. `unacked_bytes` is
        the size of the responses and events that clients have not acknowledged, which the next
        snapshot must hold. `refused_bytes` is the size of an append that did not fit: the member
        stays full until it does.
        """
        config = self._config
        free_bytes = max(usage.free_bytes + usage.temporary_bytes - unwritten_bytes, 0)
        record_bytes = usage.state_bytes + unacked_bytes
        log_bytes = usage.uncompacted_bytes + unwritten_bytes
        self._slack_bytes = free_bytes - config.log_room_bytes - record_bytes - log_bytes
        self._set_limits(usage, unwritten_bytes)
        self.is_full = self.allowance_bytes < max(refused_bytes, 1)
        self.reserve_bytes = effective_reserve(config, record_bytes, log_bytes)
        self._headroom_bytes = free_bytes - self.reserve_bytes
        self._optional_bytes = free_bytes - _essential_bytes(config, record_bytes, log_bytes)
        self.data_bytes = usage.snapshot_bytes - usage.dead_bytes + usage.uncompacted_bytes
        self.state_bytes, self.uncompacted_bytes = usage.state_bytes, usage.uncompacted_bytes
        self.item_bytes = usage.snapshot_bytes - usage.state_bytes - usage.dead_bytes
        spare_bytes = self._headroom_bytes + usage.retained_bytes + usage.dead_bytes
        self.data_capacity_bytes = max(self.data_bytes + spare_bytes, 0)
        events = self._update(free_bytes, is_exhausted=self.is_full)
        if self.shortage is None:
            self._has_warned = False
            return events
        rate = max(self._slack_bytes / 2 / _THROTTLE_S, config.segment_bytes / _SEGMENT_S)
        self.shortage = attrs.evolve(self.shortage, is_spent=self.is_full, command_bytes_per_s=rate)
        if not (self.can_compact or self._has_warned):
            self._has_warned = True
            events.append(NoRoomToCompact(free_bytes, config.log_room_bytes))
        return events

    def _set_limits(self, usage: DiskUsage, unwritten_bytes: int) -> None:
        config = self._config
        self.can_seal = usage.can_seal
        self.unmeasured_bytes = min(self.measure_bytes, usage.allocated_bytes - unwritten_bytes)
        self.can_trim = DiskSpace(config, usage.free_bytes).has_manifest_room
        self.can_compact = DiskSpace(config, usage.free_bytes + usage.temporary_bytes).has_log_room
        left_bytes = usage.log_capacity_bytes - unwritten_bytes
        self.can_lead = left_bytes >= _manifest_bytes(config) // 2
        self.capacity_bytes = left_bytes - _manifest_bytes(config)
        # Even without a reserve, some log is left for keep-alives and deletes.
        self.allowance_bytes = self.capacity_bytes - config.segment_bytes // 8
        # New log needs twice its size, because a compaction may copy it before removing it.
        if config.reserve_bytes:
            spare_bytes = self._slack_bytes - snapshot_space(config, usage.snapshot_bytes)
            self.allowance_bytes = min(self.allowance_bytes, spare_bytes // 2)

    @property
    def has_spare_space(self) -> bool:
        """Whether there is enough space for optional uses: early compaction and past states.

        Early compaction shortens the replay at the next start. Past states are restore points that
        are kept across compactions.
        """
        return self.shortage is None and self._optional_bytes >= 0

    def is_worth_compacting(self, log_bytes: int) -> bool:
        """Return whether compacting `log_bytes` of log justifies sealing the active segment early.

        This is asked when disk space is low. Sealing allocates a new segment, which must not take
        space that the compaction may need.
        """
        segment_bytes = self._config.segment_bytes
        return log_bytes >= segment_bytes // 8 and self._slack_bytes >= segment_bytes // 2

    def must_compact_now(self, log_bytes: int) -> bool:
        """Return whether to compact `log_bytes` of log without waiting for its segment to fill.

        This requires that disk space is low, that the member is full or `log_bytes` has reached
        `allowance_bytes`, and that `is_worth_compacting` agrees.
        """
        is_urgent = self.is_full or log_bytes >= self.allowance_bytes
        return self.shortage is not None and is_urgent and self.is_worth_compacting(log_bytes)

    def must_compact_early(self, log_bytes: int) -> bool:
        """Return whether to lower the compaction threshold, while there is still space to compact.

        True once `log_bytes` of uncompacted log reaches half of the free space beyond the reserve.
        """
        return self.free_bytes is not None and 2 * log_bytes >= self._headroom_bytes

    @property
    def early_threshold_bytes(self) -> int:
        """The lowered compaction threshold, in bytes of log, for when `must_compact_early` holds.

        It leaves room for one more segment, because a compaction starts only at a segment's end.
        """
        return max(covered_log_bytes(self._config) - self._config.segment_bytes, 1)

    def log_retention(self, *, for_snapshot: bool, is_alone: bool = False) -> tuple[int, int]:
        """Return how many bytes of compacted log to retain, as (minimum, maximum).

        More than the minimum is retained only for a follower that needs it. `for_snapshot` means
        that a follower is catching up from a snapshot, and would have to start again without the
        log. `is_alone` means that the cluster has no other member.
        """
        config = self._config
        if is_alone and has_default_retention(config):
            return 0, 0
        most = max(config.log_keep_bytes, config.log_keep_bytes_max)
        if self.free_bytes is None:
            return config.log_keep_bytes, most
        spare_bytes = self._headroom_bytes - config.log_room_bytes
        if for_snapshot:
            most = max(most, TRANSFER_LOG_RATIO * spare_bytes)
        # Even a low disk retains some log, because a follower that restarts may have no space to
        # receive a snapshot instead.
        most = min(most, max(spare_bytes, self.free_bytes // _RETAINED_PART))
        is_spent = self._headroom_bytes < -self._margin_bytes
        return (
            (0, 0) if self.is_full else (0 if is_spent else min(config.log_keep_bytes, most), most)
        )
