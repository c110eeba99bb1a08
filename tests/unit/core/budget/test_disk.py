"""How the disk budget shares the space between new data, compaction and retained log."""

import pytest

from folkmoot.core.budget.disk import DiskBudget, DiskSpace, DiskUsage
from folkmoot.core.budget.host import majority_capacity
from folkmoot.core.budget.majority import better_leaders, limiting_report
from folkmoot.core.config import StorageConfig
from folkmoot.core.protocol.space_shortage import Shortage, SpaceReport

MIB = 1 << 20
CONFIG = StorageConfig()


def observed(free_mib, log_mib=0, state_mib=0, snapshot_mib=0, config=CONFIG, **named):
    free_bytes = int(free_mib * MIB)
    usage = DiskUsage(
        free_bytes,
        DiskSpace(config, free_bytes).log_capacity(0, 0),
        uncompacted_bytes=int(log_mib * MIB),
        state_bytes=int(state_mib * MIB),
        snapshot_bytes=int(snapshot_mib * MIB),
    )
    budget = DiskBudget(1, config)
    budget.observe(usage, **named)
    return budget


@pytest.mark.parametrize(
    ("sizes", "reserve_mib"),
    [
        ({"log_mib": 14, "state_mib": 32}, 128),
        ({"state_mib": 100}, 196),
        ({"log_mib": 114}, 196),
        ({"log_mib": 14, "unwritten_bytes": 100 * MIB}, 196),
        ({"unacked_bytes": 100 * MIB}, 196),
    ],
)
def test_the_reserve_grows_with_the_next_compaction(sizes, reserve_mib):
    assert observed(1000, **sizes).reserve_bytes == reserve_mib * MIB


def test_a_reserve_that_has_grown_takes_no_more_to_end_a_shortage():
    budget, threshold = DiskBudget(1, CONFIG), 196 * MIB
    usages = [
        DiskUsage(free, free, state_bytes=100 * MIB)
        for free in (threshold - 1, threshold + 32 * MIB - 1, threshold + 32 * MIB)
    ]
    assert [bool(budget.observe(usage)) for usage in usages] == [True, False, True]


@pytest.mark.parametrize("reserve_mib", [32, 64, 128, 4096])
@pytest.mark.parametrize("compaction_log_mib", [6, 1000])
@pytest.mark.parametrize(("log_mib", "state_mib"), [(0, 0), (14, 32), (500, 0), (0, 500)])
def test_a_disk_is_low_before_it_is_full(reserve_mib, compaction_log_mib, log_mib, state_mib):
    config = StorageConfig(
        reserve_bytes=reserve_mib * MIB, compaction_log_bytes=compaction_log_mib * MIB
    )
    sizes = log_mib, state_mib, 5000, config
    threshold_mib = observed(0, *sizes).reserve_bytes / MIB
    assert observed(threshold_mib, *sizes).allowance_bytes >= MIB


@pytest.mark.parametrize("free_mib", [40, 100, 1000])
def test_the_allowance_leaves_space_to_compact_it(free_mib):
    log_mib = 5 + observed(free_mib, 5, 3).allowance_bytes / MIB
    after = observed(free_mib + 5 - log_mib, log_mib, 3)
    assert after.is_full
    assert after.free_bytes >= CONFIG.log_room_bytes + (log_mib + 3) * MIB + CONFIG.segment_bytes


def test_a_member_is_full_until_the_refused_append_fits():
    allowance_bytes = observed(1000).allowance_bytes
    assert not observed(1000, refused_bytes=allowance_bytes).is_full
    assert observed(1000, refused_bytes=allowance_bytes + 1).shortage.is_spent


@pytest.mark.parametrize("live_mib", [0, 1000, 100_000])
@pytest.mark.parametrize("is_saved_whole", [False, True])
def test_three_times_the_data_plus_a_gibibyte_suffices(live_mib, is_saved_whole):
    """The worst case: the most dead entries or log, and the most log retained for a follower."""
    snapshot_mib = live_mib if is_saved_whole else 1.7 * live_mib
    state_mib = live_mib if is_saved_whole else 0
    for log_mib in range(0, max(state_mib, 14) + 1, max(state_mib // 100, 1)):
        free_mib = 3 * live_mib + 1024 - snapshot_mib - 256 - log_mib - 16
        budget = observed(free_mib, log_mib, state_mib, snapshot_mib)
        assert budget.shortage is None
        if budget.must_compact_early(log_mib * MIB):
            break


def test_throttled_commands_leave_space_for_a_compaction_that_takes_ten_minutes():
    log_mib = 0.0
    for _ in range(600):
        log_mib += observed(127 - log_mib, log_mib).shortage.command_bytes_per_s / MIB
    assert (127 - log_mib) * MIB > CONFIG.log_room_bytes + log_mib * MIB - CONFIG.segment_bytes * 2


def test_commands_are_slowed_as_the_space_shrinks():
    rates = [observed(free).shortage.command_bytes_per_s for free in (112, 48, 0)]
    assert rates == [6 * MIB, 2 * MIB, 8 << 10]


@pytest.mark.parametrize(
    ("free_mib", "most_mib"), [(10_144, 10_000), (400, 256), (244, 100), (100, 25), (20, 0)]
)
def test_retained_log_gives_way_before_writes_do(free_mib, most_mib):
    budget = observed(free_mib)
    assert budget.log_retention(for_snapshot=True)[1] == most_mib * MIB
    assert budget.log_retention(for_snapshot=False)[1] == min(most_mib, 256) * MIB


def test_without_a_reserve_only_the_log_itself_needs_space():
    config = StorageConfig(reserve_bytes=0)
    assert observed(9, 100, 100, config=config).shortage is None
    assert observed(7, config=config).is_full


def reports(*allowances):
    """Members from 1, of which those with an allowance below 10 are low."""
    return {
        n: SpaceReport(n, size, size, Shortage(n, size, 10) if size < 10 else None)
        for n, size in enumerate(allowances, 1)
        if size is not None
    }


@pytest.mark.parametrize(
    ("allowances", "lagging", "quorums", "limiting"),
    [
        ((50, 40, 1), (), [{1, 2, 3}], 2),
        ((50, 2, 1), (), [{1, 2, 3}], 2),
        ((3, 40, 50), (), [{1, 2, 3}], 1),
        ((50, None, 1), (), [{1, 2, 3}], 3),
        ((50, 40, 1), (2,), [{1, 2, 3}], 3),
        ((50, 40, 1, 2, 30), (), [{1, 2, 3, 4, 5}], 5),
        ((50, 1, 40), (), [{1, 2}], 2),
        ((50, 40, 60, 1, 2), (), [{1, 2, 3}, {3, 4, 5}], 5),
    ],
)
def test_the_roomiest_majority_sets_the_limit(allowances, lagging, quorums, limiting):
    assert limiting_report(1, reports(*allowances), set(lagging), quorums).node_id == limiting


@pytest.mark.parametrize(
    ("allowances", "better"),
    [((1, 40, 50), {2, 3}), ((1, 8, 9), {2, 3}), ((1, 40, 3), set()), ((10, 40, 50), set())],
)
def test_only_a_majority_with_clearly_more_space_takes_over(allowances, better):
    known = reports(*allowances)
    assert better_leaders(known[1], known, [{1, 2, 3}], margin_bytes=5) == better


def test_the_capacity_is_that_of_a_majority():
    assert majority_capacity([5, 1, 9], 3) == 5
    assert majority_capacity([1, 9], 3) == 1
    assert majority_capacity([9], 3) is None
