"""When a server compacts, what of its log it keeps, and for whom."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any
from unittest import mock

import attrs
import pytest

from folkmoot.core.budget.disk import DiskBudget, DiskUsage
from folkmoot.core.config import StorageConfig
from folkmoot.core.protocol.snapshot_data import Frozen, RecordKind
from folkmoot.core.protocol.space_shortage import Shortage
from folkmoot.core.snapshot import compaction_policy as compacting
from folkmoot.core.snapshot.compaction_policy import RETRY_S, ROOM_S, CompactionPolicy
from folkmoot.core.snapshot.jobs import Job, Roll, Sweep, Trim
from folkmoot.core.snapshot.log_trimming import TRIM_S, LogTrimmer
from folkmoot.core.snapshot.receiver import PAUSE_S
from folkmoot.core.snapshot.sender import REST_S
from tests.support.core.scratch import Client, Log

CONFIG = StorageConfig(
    segment_bytes=4096,
    reserve_bytes=0,
    compaction_log_bytes=1024,
    log_keep_bytes=100,
    log_keep_bytes_max=500,
)


class FakeRaft:
    """As much of consensus as compacting asks for."""

    def __init__(self) -> None:
        self.levels: dict[str, int] = {}
        self.start_index = 0
        self.reachable: int | None = None
        self.compacted: list[int] = []

    @property
    def log(self) -> FakeRaft:
        return self

    def configuration_at(self, index: int) -> FakeRaft:
        self.index = index
        return self

    def encode(self) -> dict[str, Any]:
        return {}

    def reachable_match(self, now: float) -> int | None:
        return self.reachable

    def compact(self, index: int, now: float) -> None:
        self.compacted.append(index)
        self.start_index = index


class FakeStorage:
    """Boundaries, and everything that was asked for."""

    def __init__(self) -> None:
        self.boundaries: list[int] = []
        self.jobs: list[Job] = []
        self.frozen: list[Frozen] = []
        self.asked: list[tuple[int, int, int | None]] = []
        self.target: int | None = None
        self.is_unclean = False
        self.then: Callable[[int | None], None] = lambda _: None

    def boundary_from(self, index: int) -> int | None:
        return next((one for one in self.boundaries if one >= index), None)

    def trim_target(self, keep_bytes: int, keep_bytes_max: int, needed: int | None) -> int | None:
        self.asked.append((keep_bytes, keep_bytes_max, needed))
        return self.target

    def stale_index(self) -> int:
        return 0

    def unerased_files(self, index: int) -> int:
        return 0

    def wants_cleaning(self, *, minimize: bool = False, erase_index: int = 0) -> bool:
        return self.is_unclean

    def compact(self, frozen: Frozen, then: Callable[[int | None], None]) -> None:
        self.frozen.append(frozen)
        self.then = then

    def post(self, job: Job, then: Callable[[Any], None]) -> None:
        self.jobs.append(job)
        if isinstance(job, Roll):
            self.rolled = then


@attrs.define
class Bench:
    """One `CompactionPolicy` with everything around it."""

    log: Log = attrs.field(factory=Log)
    raft: Any = attrs.field(factory=FakeRaft)
    storage: Any = attrs.field(factory=FakeStorage)
    config: StorageConfig = CONFIG
    now: float = 10.0

    def __attrs_post_init__(self) -> None:
        self.budget = DiskBudget(1, self.config)
        self.policy = CompactionPolicy(
            self.config, self.raft, self.log.mux, self.storage, self.budget, lambda: self.now
        )
        self.trimmer = LogTrimmer(self.raft, self.storage, self.budget, self.policy)
        self.client: Client = self.log.client()

    budget: DiskBudget = attrs.field(init=False)
    policy: CompactionPolicy = attrs.field(init=False)
    trimmer: LogTrimmer = attrs.field(init=False)
    client: Client = attrs.field(init=False)

    @property
    def index(self) -> int:
        return self.log.mux.index

    def apply(self, size_bytes: int) -> None:
        """Look, as the loop does between two batches, then apply one of that size."""
        if self.policy.is_due:
            self.policy.maybe_start()
        self.log.tick()
        self.policy.applied(size_bytes)

    def turn(self, now: float = 10.0, *, low_bytes: int | None = None, sending: Any = None) -> None:
        """Do what the loop does at the end of a turn."""
        self.now = now
        if self.policy.is_due:
            self.policy.maybe_start()
        if self.policy.is_slicing:
            self.policy.slice()
        if low_bytes is not None or self.budget.shortage is not None:
            self.measure(1 << 30 if low_bytes is None else low_bytes)
            self.budget.shortage = None if low_bytes is None else Shortage(1, low_bytes, 0)
        if now >= self.trimmer.deadline():
            self.trimmer.trim(now, sending=sending)
        self.policy.tick(now)

    def deadline(self, now: float) -> float:
        return max(min(self.policy.deadline(now), self.trimmer.deadline()), now)

    def measure(self, free_bytes: int, state_bytes: int = 0) -> None:
        self.budget.observe(DiskUsage(free_bytes, 1 << 30, state_bytes=state_bytes))

    def freeze(self) -> Frozen:
        """Bring it to a boundary with enough applied, and to hand over."""
        self.apply(5000)
        self.storage.boundaries.append(self.index)
        self.turn()
        frozen: Frozen = self.storage.frozen[-1]
        assert frozen.index == self.index
        return frozen


# -- when ------------------------------------------------------------------------------------------


@pytest.fixture
def bench() -> Bench:
    return Bench()


def test_the_state_is_frozen_at_a_boundary_once_enough_was_applied(bench: Bench) -> None:
    bench.apply(1000)
    bench.storage.boundaries = [bench.index]
    bench.turn()
    assert not bench.policy.is_due
    bench.apply(24)
    bench.storage.boundaries.append(bench.index + 2)
    bench.turn()
    assert bench.policy.is_due
    assert not bench.storage.frozen, "no boundary here"
    bench.apply(1)
    bench.apply(1)
    assert not bench.storage.frozen
    bench.apply(1)  # looks before it applies, where the segment ends
    bench.turn()
    (frozen,) = bench.storage.frozen
    assert frozen.index == bench.index - 1
    assert frozen.records[RecordKind.CONFIGURATION, 0] is not None
    assert bench.raft.index == frozen.index, "the members as of the index"


def test_only_one_compaction_runs_at_a_time(bench: Bench) -> None:
    bench.freeze()
    bench.apply(5000)
    bench.storage.boundaries.append(bench.index)
    bench.turn()
    assert len(bench.storage.frozen) == 1
    bench.storage.then(10)
    bench.turn()
    assert len(bench.storage.frozen) == 2


def test_the_next_waits_for_as_much_log_as_the_last_wrote_of_records(bench: Bench) -> None:
    frozen = bench.freeze()
    bench.storage.then(50_000)
    assert bench.policy.index == frozen.index
    bench.apply(49_999)
    assert not bench.policy.is_due
    bench.apply(1)
    assert bench.policy.is_due
    bench.storage.boundaries.append(bench.index)
    bench.turn()
    bench.storage.then(3)
    bench.apply(1024)
    assert bench.policy.is_due, "and never for less than is configured"


def test_a_turn_serialises_a_slice(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compacting, "SLICE_BYTES", 1)
    bench = Bench()
    for number in range(5):
        bench.client.open(f"scratch {number}")
    bench.apply(5000)
    bench.storage.boundaries.append(bench.index)
    turns = 0
    while not bench.storage.frozen:
        bench.turn()
        turns += 1
    assert turns == 6, "a session and five resources"
    assert not bench.policy.is_slicing


# -- because somebody wants it ---------------------------------------------------------------------


def test_a_requested_compaction_seals_the_active_segment_once(bench: Bench) -> None:
    bench.apply(1)
    assert not bench.policy.request(bench.index)
    bench.turn()
    bench.turn()
    assert bench.storage.jobs == [Roll()], "once"
    bench.storage.boundaries.append(bench.index + 1)  # by then there is more in the log
    bench.storage.rolled(True)
    bench.turn()
    assert not bench.storage.frozen
    assert bench.storage.jobs == [Roll()]
    bench.apply(1)
    bench.turn()
    assert bench.storage.frozen[0].index == bench.index
    bench.storage.then(1)
    assert bench.policy.request(bench.index - 1)
    assert not bench.policy.is_due


# -- a full disk, and a compaction that was stopped ------------------------------------------------


def test_after_a_full_disk_it_is_tried_again_at_the_same_index_without_a_new_segment(
    bench: Bench,
) -> None:
    frozen = bench.freeze()
    bench.storage.jobs.clear()
    bench.storage.then(None)
    assert bench.policy.is_short_of_room
    bench.turn(10.0)
    assert bench.deadline(10.0) == 10.0 + RETRY_S
    bench.turn(10.0 + RETRY_S - 0.1)
    assert len(bench.storage.frozen) == 1
    for attempt in (1, 2, 3):
        bench.turn(10.0 + attempt * RETRY_S)
        again = bench.storage.frozen[-1]
        assert len(bench.storage.frozen) == 1 + attempt
        assert again.index == frozen.index
        assert not again.ledger.retained, "the storage has kept it"
        assert not again.records
        assert not bench.policy.is_short_of_room
        bench.storage.then(None)
        bench.turn(10.0 + attempt * RETRY_S)
    assert not bench.policy.request(bench.index + 1)
    bench.turn(10.0 + 3 * RETRY_S)
    assert len(bench.storage.frozen) == 4, "what is wanted does not make it try without a pause"
    bench.apply(1)
    bench.turn(10.0 + 3 * RETRY_S)
    assert bench.storage.jobs == [], "a new segment could be the end of the disk"
    bench.turn(10.0 + 4 * RETRY_S)
    bench.storage.then(7)
    assert bench.policy.index == frozen.index
    bench.turn(40.0)
    assert bench.storage.jobs[:1] == [Roll()]


def test_a_requested_compaction_backs_off_while_the_disk_is_full(
    bench: Bench,
) -> None:
    """Reproduces a server that froze and compacted in each turn, for a backup that waited."""
    frozen = bench.freeze()
    bench.policy.request(frozen.index)
    bench.storage.then(None)
    for at in range(10):
        bench.turn(10.0 + at * 0.1)
    assert bench.policy.is_short_of_room
    assert len(bench.storage.frozen) == 1
    bench.turn(10.0 + RETRY_S)
    assert len(bench.storage.frozen) == 2


def test_a_freeze_takes_the_place_of_another_try(bench: Bench) -> None:
    bench.freeze()
    bench.storage.then(None)
    bench.turn(10.0)
    bench.apply(5000)
    bench.storage.boundaries.append(bench.index)
    bench.turn(12.0)
    assert bench.storage.frozen[-1].index == bench.index
    bench.turn(60.0)
    assert len(bench.storage.frozen) == 2
    bench.storage.then(1)
    bench.turn(99.0)
    assert len(bench.storage.frozen) == 2


def test_nothing_is_begun_and_nothing_is_due_while_it_is_stopped(bench: Bench) -> None:
    bench.freeze()
    bench.policy.stop()
    bench.storage.then(None)
    bench.apply(5000)
    bench.storage.boundaries.append(bench.index)
    for now in (10.0, 20.0, 30.0):
        bench.turn(now)
        assert bench.deadline(now) == math.inf, "or the loop would turn round and round"
    assert len(bench.storage.frozen) == 1
    bench.policy.resume()
    bench.turn(40.0)
    assert len(bench.storage.frozen) == 2


def test_another_servers_state_begins_anew(bench: Bench) -> None:
    bench.freeze()
    bench.policy.stop()
    bench.storage.then(None)
    bench.apply(5000)
    other = Log()
    for _ in range(50):
        other.tick()
    bench.policy.replaced(other.mux)
    assert bench.policy.index == 50
    bench.log = other
    for now in (10.0, 20.0, 30.0):
        bench.turn(now)
    assert len(bench.storage.frozen) == 1, "what was frozen of the old state is of no use"
    frozen = bench.freeze()
    assert frozen.index == 51


# -- giving log up ---------------------------------------------------------------------------------


def compacted() -> Bench:
    bench = Bench()
    bench.freeze()
    bench.storage.then(1)
    bench.storage.jobs.clear()
    return bench


def test_log_is_given_up_by_consensus_first() -> None:
    bench = compacted()
    bench.storage.target = bench.policy.index
    bench.turn(10.0)
    assert bench.raft.compacted == [bench.policy.index]
    assert bench.storage.jobs == [Trim(bench.policy.index), Sweep()]


def test_trimming_is_tried_once_a_second_while_there_is_log_to_trim() -> None:
    bench = compacted()
    assert bench.deadline(10.0) == 10.0, "at once"
    bench.turn(10.0)
    bench.turn(10.0 + TRIM_S / 2)
    assert len(bench.storage.asked) == 1
    assert bench.deadline(10.0) == 10.0 + TRIM_S
    bench.turn(10.0 + TRIM_S)
    assert len(bench.storage.asked) == 2
    bench.raft.start_index = bench.policy.index
    assert bench.deadline(20.0) == math.inf
    bench.turn(20.0)
    assert len(bench.storage.asked) == 2


@pytest.mark.parametrize(
    ("reachable", "sending", "low", "expected"),
    [
        (None, None, None, (100, 500, None)),
        (70, None, None, (100, 500, 70)),
        (70, 60, None, (100, 500, 60)),
        (50, 60, None, (100, 500, 50)),
        (None, 60, None, (100, 500, 60)),
        (None, None, 200, (50, 50, None)),
        (70, 60, 1000, (100, 250, 60)),
        (70, None, 9000, (100, 500, 70)),
    ],
)
def test_log_retention_depends_on_followers_transfers_and_free_space(
    reachable: int | None,
    sending: int | None,
    low: int | None,
    expected: tuple[int, int, int | None],
) -> None:
    bench = compacted()
    bench.raft.reachable = reachable
    bench.turn(10.0, low_bytes=low, sending=sending)
    assert bench.storage.asked[0] == expected


def test_no_less_is_kept_at_most_than_always() -> None:
    config = attrs.evolve(CONFIG, log_keep_bytes=900)
    bench = Bench(config=config)
    bench.freeze()
    bench.storage.then(1)
    bench.turn(20.0)
    assert bench.storage.asked[-1] == (900, 900, None)


# -- room ------------------------------------------------------------------------------------------


def test_while_the_disk_is_low_what_was_deleted_becomes_room(bench: Bench) -> None:
    bench.apply(CONFIG.segment_bytes // 8)  # below the threshold
    bench.turn(10.0, low_bytes=None)
    assert bench.storage.jobs == []
    bench.turn(11.0, low_bytes=20_000)
    assert bench.policy.is_due
    bench.turn(11.1, low_bytes=20_000)
    assert bench.storage.jobs == [Roll()], "the log ends in a segment that is not sealed"
    bench.storage.boundaries.append(bench.index)
    bench.storage.rolled(True)
    bench.turn(11.2, low_bytes=20_000)
    assert [frozen.index for frozen in bench.storage.frozen] == [bench.index]
    bench.storage.then(1)
    bench.apply(10)
    bench.turn(11.1 + ROOM_S, low_bytes=20_000)
    assert not bench.policy.is_due, "nothing has died since"
    bench.log.mux._changes.ledger.superseded.append(1)
    bench.turn(11.2 + ROOM_S, low_bytes=20_000)
    assert not bench.policy.is_due, "it was only just looked"
    bench.turn(11.1 + 2 * ROOM_S, low_bytes=20_000)
    assert bench.policy.is_due


@pytest.mark.parametrize("how", ["changed", "deleted", "session ended", "session goes on"])
def test_while_the_disk_is_low_what_was_freed_in_records_becomes_room(
    bench: Bench, how: str
) -> None:
    """Reproduces lists that were deleted and stayed on the disk, so that no write was taken."""
    changes, session = bench.log.mux._changes, next(iter(bench.log.mux.sessions))
    resource = mock.Mock(id=1, touched=0, tallies=None)
    bench.freeze()
    bench.storage.then(1)
    bench.turn(11.0, low_bytes=20_000)
    bench.apply(10)
    {
        "changed": lambda: changes.touch_resource(resource),
        "deleted": lambda: changes.remove_resource(resource),
        "session ended": lambda: changes.remove_session(session),
        "session goes on": lambda: changes.touch_session(session),
    }[how]()
    bench.turn(11.0 + ROOM_S, low_bytes=20_000)
    assert bench.policy.is_due is (how in ("changed", "deleted"))


def test_a_compaction_that_found_no_room_gives_way_to_one_that_has_less_to_keep(
    bench: Bench,
) -> None:
    left = bench.freeze()
    bench.storage.then(None)
    bench.turn(11.0, low_bytes=20_000)  # nothing was applied since: it waits for its next try
    assert bench.policy.is_short_of_room
    bench.apply(10)
    bench.log.mux._changes.ledger.superseded.append(1)
    bench.turn(11.0 + ROOM_S, low_bytes=20_000)
    assert not bench.policy.is_short_of_room
    bench.turn(11.1 + ROOM_S, low_bytes=20_000)
    assert Roll() in bench.storage.jobs
    bench.storage.boundaries.append(bench.index)
    bench.storage.rolled(True)
    bench.turn(11.2 + ROOM_S, low_bytes=20_000)
    assert bench.storage.frozen[-1].index == bench.index > left.index


def test_a_filling_disk_is_compacted_before_the_log_is_as_large_as_the_records() -> None:
    bench = Bench(config=attrs.evolve(CONFIG, reserve_bytes=40_000))
    bench.freeze()
    bench.storage.then(100_000)
    bench.apply(5000)
    for free_bytes, is_due in ((140_001, False), (140_000, True)):
        bench.measure(free_bytes, state_bytes=100_000)
        bench.turn()
        assert bench.policy.is_due is is_due


def test_a_full_member_compacts_without_waiting_for_the_end_of_its_segment() -> None:
    bench = Bench(config=attrs.evolve(CONFIG, reserve_bytes=40_000))
    bench.measure(12_000)
    assert bench.budget.is_full
    bench.policy.tick(10.0)
    bench.apply(CONFIG.segment_bytes // 8)
    bench.policy.tick(10.1)
    bench.policy.maybe_start()
    assert bench.storage.jobs == [Roll()]


def test_events_that_were_read_since_become_room(bench: Bench) -> None:
    """Reproduces a disk that stayed low after watchers had lagged."""
    kept = bench.log.mux.sessions.kept
    bench.apply(10)
    kept.size_bytes += 100_000
    bench.freeze()
    bench.storage.then(100_000)
    bench.apply(10)
    bench.turn(11.0 + ROOM_S, low_bytes=20_000)
    assert not bench.policy.is_due
    kept.size_bytes -= 100_000
    bench.turn(11.0 + 2 * ROOM_S, low_bytes=20_000)
    assert bench.policy.is_due


def test_a_disk_with_no_room_for_segments_is_spared_new_ones(bench: Bench) -> None:
    bench.apply(10)
    bench.turn(10.0, low_bytes=2 * CONFIG.segment_bytes - 1)
    bench.turn(10.1, low_bytes=2 * CONFIG.segment_bytes - 1)
    assert not bench.policy.is_due
    assert bench.storage.jobs == []


def test_a_compaction_short_of_space_continues_in_passes_at_the_same_index(bench: Bench) -> None:
    frozen = bench.freeze()
    bench.storage.is_unclean = True
    for count in (2, 3, 4):
        bench.storage.then(1)
        bench.turn(10.0 + count)
        again = bench.storage.frozen[-1]
        assert len(bench.storage.frozen) == count
        assert again.index == frozen.index
        assert not again.ledger.retained, "it is in the snapshot by now"
        assert not again.records
    bench.storage.is_unclean = False
    bench.storage.then(1)
    bench.turn(20.0)
    bench.storage.is_unclean = True
    bench.turn(30.0)
    assert len(bench.storage.frozen) == 4, "with enough room the next compaction will do"
    bench.turn(40.0, low_bytes=20_000)
    assert len(bench.storage.frozen) == 5
    assert bench.storage.frozen[-1].index == frozen.index


def test_new_deletions_are_frozen_before_more_files_are_rewritten(bench: Bench) -> None:
    """Or entries would be copied that are dead by now."""
    bench.freeze()
    bench.turn(11.0, low_bytes=20_000)
    bench.apply(10)
    bench.log.mux._changes.ledger.superseded.append(1)
    bench.storage.is_unclean = True
    bench.storage.then(1)
    bench.turn(11.0 + ROOM_S, low_bytes=20_000)
    assert bench.policy.is_due
    assert len(bench.storage.frozen) == 1


def test_another_servers_snapshot_is_rewritten_at_its_own_index(bench: Bench) -> None:
    bench.freeze()
    bench.storage.then(1)
    bench.storage.is_unclean = True
    bench.apply(10)
    bench.policy.stop()
    bench.policy.replaced(bench.log.mux)
    bench.turn(20.0, low_bytes=20_000)
    assert [one.index for one in bench.storage.frozen] == [bench.index - 1, bench.index]


def test_a_roll_for_which_there_is_no_room_is_tried_again_later(bench: Bench) -> None:
    bench.apply(1)
    bench.policy.request(bench.index)
    bench.turn(10.0)
    bench.storage.rolled(False)
    bench.turn(10.5)
    assert (bench.policy.is_short_of_room, bench.storage.jobs) == (True, [Roll()])
    assert bench.deadline(10.5) == 11.0
    bench.turn(11.0)
    bench.turn(11.0)
    assert (bench.policy.is_short_of_room, bench.storage.jobs) == (False, [Roll(), Roll()])


def test_extra_log_is_retained_until_the_receiver_of_a_snapshot_has_caught_up() -> None:
    bench = compacted()
    bench.measure(CONFIG.log_room_bytes + 9000)
    steps = (0, None), (None, 0), (0, None), (bench.index, None), (0, None)
    for now, (reachable, sending) in enumerate(steps, 10):
        bench.raft.reachable = reachable
        bench.turn(now, sending=sending)
    assert [most for _, most, _ in bench.storage.asked] == [500, 9000, 9000, 500, 500]


def test_a_low_disk_compacts_a_received_snapshot_although_nothing_has_died(bench: Bench) -> None:
    bench.freeze()
    bench.storage.then(1)
    bench.apply(10)
    bench.turn(11.0, low_bytes=20_000)
    bench.policy.stop()
    bench.policy.replaced(bench.log.mux)
    bench.apply(CONFIG.segment_bytes // 8)
    assert not bench.policy.is_due
    bench.turn(11.0 + ROOM_S, low_bytes=20_000)
    assert bench.policy.is_due


def test_a_compaction_that_did_not_fit_leaves_the_space_to_the_next_offer(bench: Bench) -> None:
    bench.freeze()
    bench.raft.last_index = bench.index
    bench.policy.reclaim(10.0)
    bench.storage.then(None)
    bench.turn(11.0)
    bench.turn(11.0 + PAUSE_S + REST_S)
    assert len(bench.storage.frozen) == 1
    bench.turn(60.0)
    assert len(bench.storage.frozen) == 2
