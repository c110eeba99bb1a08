"""Planted bugs of disk space. `--with small-disks` or a named test finds each of them."""

from __future__ import annotations

from functools import partial
from typing import Any
from unittest import mock

from folkmoot.core.budget import disk
from folkmoot.core.budget.disk import DiskBudget
from folkmoot.core.replica.cluster_space import ClusterSpace
from folkmoot.core.replica.maintenance.storage import StorageMaintenance
from folkmoot.core.replica.serving.command_throttle import CommandThrottle
from folkmoot.core.replica.space_monitor import SpaceMonitor
from folkmoot.core.snapshot import sender
from folkmoot.core.snapshot.compaction_policy import CompactionPolicy
from folkmoot.server.storage.log_store import LogStore
from tests.search.planted import registry

plants = partial(registry.plants, changes="small-disks")

_tick = sender.SnapshotSender.tick
_log_retention = DiskBudget.log_retention
_admit = CommandThrottle.admit


@plants(SpaceMonitor, "admit_append", test="test_a_full_follower_stops_storing_and_reports_it")
def follower_outruns_its_compaction(self: SpaceMonitor, append: Any, now: float) -> Any:
    """A follower takes the leader's log until its own disk is full."""
    return append


@plants(ClusterSpace, "heard_report", test="test_writes_are_refused_before_a_majority_is_full")
def only_the_leaders_disk_counts(self: ClusterSpace, *args: Any) -> None:
    """Writes are accepted until the followers are full, and then nothing commits."""


@plants(
    ClusterSpace,
    "is_short_of_disk",
    test="test_sessions_and_deletes_continue_when_other_files_fill_the_disks",
)
def full_majority_refuses_keep_alives(self: ClusterSpace, now: float) -> bool:
    """A full member stores nothing even if the cluster needs it, so all sessions expire."""
    return False


@plants(ClusterSpace, "shortage_for", test="test_a_burst_that_could_not_be_compacted_is_refused")
def bursts_overrun_the_reserve(self: ClusterSpace, size_bytes: int) -> Any:
    """A batch is judged by the space before it, whatever its size."""
    return self.own_shortage


@plants(disk, "effective_reserve", test="test_the_reserve_grows_with_the_next_compaction")
def reserve_ignores_the_next_compaction(config: Any, record_bytes: int, log_bytes: int) -> int:
    """With more than the reserve in lists, a disk is full before it is low."""
    return config.reserve_bytes


@plants(
    CompactionPolicy, "_reclaim_deleted", test="test_deletes_rescue_a_compaction_that_does_not_fit"
)
def deletes_start_no_compaction(self: CompactionPolicy) -> None:
    """Writes are refused, so no segment fills and deleted data stays."""


@plants(
    CommandThrottle,
    "admit",
    test="test_a_flood_of_deletes_is_slowed_to_what_the_followers_can_store",
)
def deletes_outrun_compaction(self: CommandThrottle, groups: Any, rate: float, now: float) -> Any:
    """Deletes that free nothing fill the disks."""
    return _admit(self, groups, float("inf"), now)


@plants(
    StorageMaintenance,
    "hold_compaction",
    test="test_a_low_disk_retries_a_failed_freeze_as_its_log_grows",
)
def failed_freeze_holds_a_low_disk(self: StorageMaintenance) -> None:
    """A lagging member waits for its own fault report, which it has no space to reach."""
    is_low = self._space.disk.shortage is not None
    self._compacting.hold(is_held=self._findings.forbids_freeze(is_disk_low=is_low))


@plants(LogStore, "check_compaction", test="test_a_large_record_does_not_take_the_space_of_the_log")
def large_record_takes_the_log_space(self: LogStore, size_bytes: int) -> None:
    """A compaction checks the free space only between its steps."""


@plants(
    sender.SnapshotSender,
    "tick",
    test="test_files_are_let_go_for_a_while_where_no_offer_is_taken_up",
)
def refused_snapshot_stays_pinned(self: sender.SnapshotSender, now: float, **named: Any) -> None:
    """Offers to a follower without space never pause, so no file shrinks."""
    with mock.patch.object(sender, "REST_S", 0.0):
        _tick(self, now, **named)


@plants(
    DiskBudget,
    "log_retention",
    test="test_extra_log_is_retained_until_the_receiver_of_a_snapshot_has_caught_up",
)
def log_overtakes_every_snapshot(
    self: DiskBudget, *, for_snapshot: bool, is_alone: bool = False
) -> tuple[int, int]:
    """The log is trimmed during a transfer, which restarts at the same rate."""
    return _log_retention(self, for_snapshot=False, is_alone=is_alone)
