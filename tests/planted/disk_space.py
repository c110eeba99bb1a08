"""Planted bugs of disk space. Folkmoot had each of them; `--with small-disks` finds them."""

from __future__ import annotations

import math
from typing import Any
from unittest import mock

from folkmoot.core.budget.compaction_estimate import CompactionEstimate
from folkmoot.core.budget.disk import DiskBudget
from folkmoot.core.replica.maintenance.storage import StorageMaintenance
from folkmoot.core.snapshot import sender
from folkmoot.core.snapshot.compaction_policy import CompactionPolicy
from tests.planted.registry import plants

_tick = sender.SnapshotSender.tick
_log_retention = DiskBudget.log_retention


@plants(CompactionEstimate, "needed_bytes")
def reserve_ignores_the_next_compaction(*args: Any, is_running: bool) -> int:
    """With more than the reserve in lists, no compaction fits. Fixed in 481891aa."""
    return 0


@plants(CompactionPolicy, "_make_room")
def deletes_start_no_compaction(self: CompactionPolicy) -> None:
    """Writes are refused, so no segment fills and deleted data stays. Fixed in 4c2f9a6e."""


@plants(sender.SnapshotSender, "tick")
def refused_snapshot_stays_pinned(self: sender.SnapshotSender, now: float, **named: Any) -> None:
    """Offers to a follower without space never pause, so no file shrinks. Fixed in 57e5fdd1."""
    with mock.patch.object(sender, "REST_S", 0.0):
        _tick(self, now, **named)


@plants(DiskBudget, "_command_rate")
def deletes_outrun_compaction(self: DiskBudget, slack_bytes: int) -> float:
    """Deletes that free nothing fill the leader's disk. Followers that paused would hide it."""
    return math.inf


@plants(StorageMaintenance, "drops_while_paused", part_of="deletes_outrun_compaction")
@plants(StorageMaintenance, "drops_while_paused")
def follower_outruns_its_compaction(self: StorageMaintenance, *args: Any) -> bool:
    """A follower takes the leader's log until its own disk is full."""
    return False


@plants(DiskBudget, "log_retention")
def log_overtakes_every_snapshot(self: DiskBudget, *, for_snapshot: bool) -> tuple[int, int]:
    """The log is trimmed during a transfer, which restarts at the same rate."""
    return _log_retention(self, for_snapshot=False)


@plants(sender.SnapshotSender, "tick", part_of="log_overtakes_every_snapshot")
def _rate_limit_stays(self: sender.SnapshotSender, now: float, **named: Any) -> None:
    _tick(self, now, **named)
    self._overtaken.clear()
