"""How the disk budget shares the space between commands, compaction and retained log."""

import math

import pytest

from folkmoot.core.budget.disk import DiskBudget
from folkmoot.core.budget.memory import MemoryBudget
from folkmoot.core.config import StorageConfig
from folkmoot.core.replica.space_monitor import SpaceMonitor

MIB = 1 << 20
CONFIG = StorageConfig()


def observed(free_mib, log_mib=0, **named):
    budget = DiskBudget(1, CONFIG)
    budget.compaction.applied(log_mib * MIB)
    budget.observe(free_mib * MIB, **named)
    return budget


def test_commands_are_throttled_only_once_the_reserve_is_spent():
    rates = [observed(free).shortage.command_bytes_per_s for free in (96, 88, 40, 20, 0)]
    assert rates == [math.inf, 5 * MIB, 1.75 * MIB, 0.5 * MIB, 8 << 10]


def test_throttled_commands_leave_space_for_a_compaction_that_takes_ten_minutes():
    budget, free_bytes, log_bytes = DiskBudget(1, CONFIG), 95 * MIB, 0
    for _ in range(600):
        budget.observe(free_bytes - log_bytes)
        written = int(budget.shortage.command_bytes_per_s)
        budget.compaction.applied(written)
        log_bytes += written
    assert free_bytes - 2 * log_bytes >= CONFIG.log_room_bytes


@pytest.mark.parametrize(
    ("free_mib", "log_mib", "is_compacting", "pauses"),
    [(60, 40, True, True), (90, 40, True, False), (60, 40, False, False), (20, 10, True, False)],
)
def test_a_follower_pauses_only_for_a_late_compaction_that_lacks_space(
    free_mib, log_mib, is_compacting, pauses
):
    budget = observed(free_mib, log_mib, is_compacting=is_compacting)
    assert budget.must_pause_appends is pauses
    budget.observe(1 << 40, is_compacting=is_compacting)
    assert not budget.must_pause_appends


@pytest.mark.parametrize(("free_mib", "most_mib"), [(10_144, 10_000), (200, 256), (100, 25)])
def test_log_for_a_snapshot_transfer_is_limited_by_the_free_space(free_mib, most_mib):
    budget = observed(free_mib)
    assert budget.log_retention(for_snapshot=True)[1] == most_mib * MIB
    assert budget.log_retention(for_snapshot=False)[1] == min(most_mib, 256) * MIB


def test_a_pause_lasts_until_the_compacted_log_is_removed():
    budget = observed(60, 40, is_compacting=True)
    budget.compaction.frozen(0)
    budget.compacted()
    budget.observe(20 * MIB)
    assert budget.must_pause_appends
    budget.trimmed()
    assert budget.is_stale
    budget.observe(60 * MIB)
    assert (budget.must_pause_appends, budget.is_stale) == (False, False)


def test_log_replayed_after_a_restart_calls_for_a_new_measurement():
    budget = observed(200)
    budget.compaction.applied(150 * MIB)
    assert budget.is_stale
    budget.observe(200 * MIB)
    assert budget.shortage is not None


def test_space_freed_during_a_compaction_does_not_hide_its_progress():
    estimate = observed(200).compaction
    needed = [
        estimate.needed_bytes(free * MIB, 100 * MIB, 0, is_running=True) for free in (300, 240)
    ]
    assert needed == [100 * MIB, 40 * MIB]


def test_the_output_of_a_compaction_is_not_credited_to_the_next():
    estimate = observed(200).compaction
    estimate.compacted()
    assert estimate.needed_bytes(140 * MIB, 100 * MIB, 0, is_running=True) == 100 * MIB


@pytest.mark.parametrize(("free_mib", "is_due"), [(20, False), (4, True)])
def test_a_low_disk_is_measured_more_often(free_mib, is_due):
    budget = DiskBudget(1, StorageConfig(segment_bytes=MIB, reserve_bytes=16 * MIB))
    monitor = SpaceMonitor(budget, MemoryBudget(1, CONFIG.memory_reserve_bytes))
    budget.observe(free_mib * MIB)
    monitor.measured(0.0)
    assert monitor.wrote(MIB // 2, 1) is is_due


def test_unapplied_log_is_not_mistaken_for_the_output_of_a_compaction():
    budget = observed(500, 100)
    before = budget.reserve_bytes
    budget.observe(480 * MIB, unapplied_bytes=20 * MIB, is_compacting=True)
    assert budget.reserve_bytes == before + 20 * MIB
