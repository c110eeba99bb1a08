"""The disk budget: who may use how much of a server's free disk space.

Pure: no I/O, no clock, no randomness.

    free space            consequence
    below the reserve     commands that add data are rejected; little log is retained
    reserve spent         a leader throttles the remaining commands, a follower waits for its
                          compaction, and no log is kept for offline members
    below two segments    only the log may write: no compaction, no incoming snapshot

The reserve is `storage.reserve_bytes`, and grows when the next compaction needs more.
"""

from __future__ import annotations

import math
from typing import ClassVar

import attrs

from folkmoot.core.budget.compaction_estimate import CompactionEstimate
from folkmoot.core.budget.reserve import Reserve, margin
from folkmoot.core.config import StorageConfig
from folkmoot.core.diagnostics.trace import TraceEvent
from folkmoot.core.errors import StorageFull
from folkmoot.core.protocol.space_shortage import Shortage, Supply
from folkmoot.core.types import NodeId

TRANSFER_LOG_RATIO = 1
"""Log retained for a snapshot transfer, relative to the space still left for new writes. At 1 it
stops growing when it has taken half of that space."""
_RETAINED_PART = 4
"""A low disk retains log for followers up to its free space divided by this."""
_MARGIN_STEPS = 8
"""A low disk is measured this often per margin of log, so that a pause begins in time."""
_THROTTLE_S = 8
"""Throttled commands would use their space in this long. The rate falls as the space shrinks."""
_RESCUE_S = 32
"""The same for the space held for a compaction, once that has turned out not to fit."""
_QUORUM_S = 2
"""A paused follower that the quorum needs spreads its spare space over this many seconds."""
_SEGMENT_S = 1024
"""At the lowest rate, commands fill a segment in this long. Only deletes can end a shortage."""


@attrs.frozen
class NoRoomToCompact(TraceEvent):
    """The disk is so low that deleting does not help any more."""

    severity: ClassVar[str] = "warning"
    free_bytes: int
    needed_bytes: int

    def __str__(self) -> str:
        return (
            f"{self.free_bytes} bytes are free on the disk, and a compaction needs "
            f"{self.needed_bytes} to begin: deleting keys frees nothing now. Free some disk space"
        )


@attrs.frozen
class RewriteAllowance:
    """The space in which one compaction may copy snapshot files."""

    single_bytes: int
    """The limit if it copies only one file."""
    total_bytes: int
    """The limit for several files. It is lower, because others write to the disk meanwhile."""
    deficit_bytes: float
    """What must be reclaimed for writes to resume; zero or less if the disk is not low."""


@attrs.frozen
class DiskSpace:
    """What one measurement of the free space allows. Safe in any thread."""

    _config: StorageConfig
    _free_bytes: int

    @property
    def spare_bytes(self) -> int:
        """Free space beyond what the log may need; negative if the log lacks some."""
        return self._free_bytes - self._config.log_room_bytes

    @property
    def has_log_room(self) -> bool:
        """Whether anything but the log may write. A failed log write stops the server."""
        return self.spare_bytes >= 0

    def check_compaction(self, size_bytes: int = 0) -> None:
        """Raise StorageFull if a compaction that writes `size_bytes` must give way to the log."""
        if size_bytes > self.spare_bytes:
            needed = self._config.log_room_bytes
            write = f" after a write of {size_bytes}" if size_bytes else ""
            raise StorageFull(
                f"{self._free_bytes} bytes are free, the log may need {needed}{write}"
            )

    def snapshot_refusal(self, size_bytes: int, missing_bytes: int) -> StorageFull | None:
        """Return an error if `size_bytes` more of an incoming snapshot do not fit."""
        if size_bytes <= self.spare_bytes:
            return None
        return StorageFull(
            f"{missing_bytes} bytes are missing of it, and {max(self.spare_bytes, 0)} are free "
            "here beside what the log needs; free space on this disk, delete data, or replace "
            "this member"
        )

    def rewrite_allowance(
        self, state_bytes: int = 0, log_bytes: int = 0, *, minimize: bool = False
    ) -> RewriteAllowance:
        """Return the allowance of a compaction that also writes a state file and copies log.

        With `minimize`, it reclaims all that it can, however much is free.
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
        self.compaction = CompactionEstimate(config)
        self._config = config
        self._headroom_bytes = 0
        self._quorum_bytes = 0
        """Log that a paused follower can still accept and compact."""
        self._has_warned = False
        self.must_compact_now = False
        """A late compaction still fits, with the segment that it seals, but soon would not."""
        self.must_pause_appends = False
        """As a follower, accept no entries: they would take the space of the next compaction."""
        self.awaits_trim = self._was_reclaimed = False
        self._observed_backlog_bytes = self.compaction.backlog_bytes

    def observe(
        self,
        free_bytes: int,
        *,
        state_bytes: int = 0,
        unacked_bytes: int = 0,
        unapplied_bytes: int = 0,
        is_compacting: bool = False,
        is_replaying: bool = False,
    ) -> list[TraceEvent]:
        """Take a measurement, and return the events to log.

        `state_bytes` is the size of the file that every compaction rewrites. `unacked_bytes` are
        answers and events that clients have not acknowledged. They count twice: every snapshot
        holds them, and the log may grow by as much before the next one. `is_replaying` means that
        the log found at startup is being applied, which starts a compaction without new entries.
        """
        self.compaction.unapplied_bytes = unapplied_bytes
        usable_bytes = max(free_bytes - 2 * unacked_bytes, 0)
        needed_bytes = self.compaction.needed_bytes(
            usable_bytes, state_bytes, unacked_bytes, is_running=is_compacting
        )
        self.reserve_bytes = self._config.reserve_beside(needed_bytes)
        self._headroom_bytes = usable_bytes - self.reserve_bytes
        events = self._update(usable_bytes)
        self._was_reclaimed, self._observed_backlog_bytes = False, self.compaction.backlog_bytes
        self.must_compact_now = is_urgent = False
        self._quorum_bytes = 0
        if self.shortage is not None and self.shortage.is_spent:
            space = DiskSpace(self._config, free_bytes - unacked_bytes)
            slack_bytes = space.spare_bytes - needed_bytes
            rate = self._command_rate(slack_bytes)
            if self.compaction.did_not_fit:
                rate = max(rate, (space.spare_bytes - self._margin_bytes) / _RESCUE_S)
            self.shortage = attrs.evolve(self.shortage, command_bytes_per_s=rate)
            is_urgent = self.compaction.backlog_bytes > 0 and slack_bytes < self._margin_bytes
            self.must_compact_now = is_urgent and slack_bytes >= self._config.segment_bytes
            # New log may allocate a segment, and is stored twice during its compaction.
            left_bytes = slack_bytes - max(self.compaction.normal_log_bytes, 0)
            self._quorum_bytes = min(left_bytes // 2, left_bytes - self._config.segment_bytes)
        self.must_pause_appends = self.awaits_trim or (
            is_urgent and (is_compacting or is_replaying)
        )
        if self.shortage is None:
            self._has_warned = False
        elif not (self.can_compact or self._has_warned):
            self._has_warned = True
            events.append(NoRoomToCompact(usable_bytes, self._config.log_room_bytes))
        return events

    @property
    def is_stale(self) -> bool:
        """Whether to measure at once: space was reclaimed, or much old log was replayed."""
        replayed_bytes = self.compaction.backlog_bytes - self._observed_backlog_bytes
        return self._was_reclaimed or replayed_bytes >= 2 * self.measure_bytes

    @property
    def next_measure_bytes(self) -> float:
        """The log that may be written before the next measurement."""
        if self.shortage is None:
            return self.measure_bytes
        return min(self.measure_bytes, self._margin_bytes / _MARGIN_STEPS)

    def compacted(self) -> None:
        """Note a finished compaction. A pause lasts until the log that it replaces is removed."""
        self.compaction.compacted()
        self.awaits_trim = self.must_pause_appends

    def snapshot_installed(self) -> None:
        """Note a received snapshot. A low disk pauses until the files it replaces are removed."""
        self.must_pause_appends = self.awaits_trim = self.shortage is not None

    def reclaimed(self) -> None:
        """Note that files were removed."""
        self._was_reclaimed = True

    def trimmed(self) -> None:
        """Note that the removal which `awaits_trim` asks for is complete."""
        self.awaits_trim, self._was_reclaimed = False, True

    def admit_for_quorum(self, size_bytes: int, waited_s: float) -> bool:
        """Take space for an append that a pause has kept uncommitted for `waited_s`, if it fits."""
        if size_bytes > self._quorum_bytes * min(waited_s / _QUORUM_S, 1):
            return False
        self._quorum_bytes -= size_bytes
        return True

    def is_throttling(self, leader: Shortage | None) -> bool:
        """Return whether a leader with this shortage, and the same settings, throttles commands."""
        if leader is None or leader.supply is not Supply.DISK:
            return False
        return leader.free_bytes < leader.reserve_bytes - self._margin_bytes

    def _command_rate(self, slack_bytes: int) -> float:
        """Return the rate for commands, given the space that the log and compaction do not need.

        They leave the margin, in which followers would pause, but may reach the next compaction.
        """
        normal_bytes = min(-self.compaction.backlog_bytes, slack_bytes)
        allowed_bytes = max(slack_bytes - self._margin_bytes, normal_bytes)
        return max(allowed_bytes / _THROTTLE_S, self._config.segment_bytes / _SEGMENT_S)

    @property
    def can_compact(self) -> bool:
        """Whether there is space to seal the active segment and start a compaction."""
        low = self.shortage
        return low is None or DiskSpace(self._config, low.free_bytes).has_log_room

    def must_compact_early(self, log_bytes: int) -> bool:
        """Return whether this much uncompacted log threatens the space for compacting it."""
        return 2 * log_bytes >= self._headroom_bytes

    @property
    def early_threshold_bytes(self) -> int:
        """The log after which an early compaction is due. It starts when that segment ends."""
        return max(self.compaction.normal_log_bytes - self._config.segment_bytes, 1)

    def log_retention(self, *, for_snapshot: bool) -> tuple[int, int]:
        """Return the bytes of log to retain: always, and at most for a follower that needs it.

        `for_snapshot`: a follower is catching up from a snapshot, and would have to start again
        without the log.
        """
        config, low = self._config, self.shortage
        least = config.log_keep_bytes
        most = max(least, config.log_keep_bytes_max)
        if low is not None:
            # Some is still retained: a member that restarts may have no space for a snapshot.
            most = min(most, low.free_bytes // _RETAINED_PART)
            least = 0 if low.is_spent else min(least, most)
        elif for_snapshot:
            most = max(most, TRANSFER_LOG_RATIO * (self._headroom_bytes - config.log_room_bytes))
        return least, most
