"""Which files are rewritten: on a model of a disk, as nothing but sizes counts."""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from unittest import mock

import attrs
import pytest

from folkmoot.core.budget.disk import DiskSpace
from folkmoot.core.config import StorageConfig
from folkmoot.core.protocol.space_shortage import CLEAR_FACTOR
from folkmoot.server.storage.snapshots.compaction_plan import LEAST_DEAD_SHARE, to_rewrite
from folkmoot.server.storage.snapshots.snapshot_blocks import ENTRY_BYTES, ItemsBlock
from folkmoot.server.storage.snapshots.stored_snapshot import ItemsFile

CONFIG = StorageConfig()
FILE_BYTES = CONFIG.segment_bytes


@attrs.frozen
class File:
    live_bytes: int
    total_bytes: int = FILE_BYTES
    maybe_dead_bytes: int = 0

    @property
    def size_bytes(self) -> int:
        return self.total_bytes

    @property
    def copy_bytes(self) -> int:
        return self.live_bytes


@attrs.define
class Disk:
    """A disk with a snapshot, on which compactions are done for as long as one makes room."""

    size_bytes: int
    files: list[File]
    least_free_bytes: int = 1 << 60

    @property
    def free_bytes(self) -> int:
        return self.size_bytes - sum(one.size_bytes for one in self.files)

    def compact(self) -> bool:
        """Copy first, then remove; returns whether there was anything to do."""
        plan = to_rewrite(self.files, CONFIG, allowance(self.free_bytes), merges=False)
        copies = [File(self.files[at].live_bytes, self.files[at].live_bytes) for at in plan]
        copied_bytes = sum(one.size_bytes for one in copies)
        self.least_free_bytes = min(self.least_free_bytes, self.free_bytes - copied_bytes)
        self.files = [one for at, one in enumerate(self.files) if at not in plan] + copies
        return bool(plan)


def allowance(free_bytes, log_bytes=0):
    return DiskSpace(CONFIG, free_bytes).rewrite_allowance(log_bytes=log_bytes)


def filled(size_bytes: int, dead_shares: Sequence[float]) -> Disk:
    """A disk that became low, and then these parts of its files died, again and again."""
    count = (size_bytes - CONFIG.reserve_bytes) // FILE_BYTES + 1
    shares = [dead_shares[at % len(dead_shares)] for at in range(count)]
    return Disk(size_bytes, [File(int(FILE_BYTES * (1 - share))) for share in shares])


def plan(files: Sequence[File], free_bytes: int = 1 << 50, *, merges: bool = False) -> set[int]:
    return to_rewrite(files, CONFIG, allowance(free_bytes), merges=merges)


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.parametrize("dead_share", [0.25, 0.5, 0.75])
@pytest.mark.parametrize("size_bytes", [700 << 20, 16 << 30, 256 << 30])
def test_scattered_deletes_become_room_on_a_disk_of_any_size(
    size_bytes: int, dead_share: float
) -> None:
    """Reproduces a disk that stayed low until nearly all was deleted: all files with dead weight
    were rewritten at once, for which there was no room.
    """
    disk = filled(size_bytes, [dead_share])
    assert disk.free_bytes < CONFIG.reserve_bytes
    rounds = 0
    while disk.compact():
        rounds += 1
        assert rounds < 40
    assert disk.free_bytes >= CLEAR_FACTOR * CONFIG.reserve_bytes
    assert disk.least_free_bytes >= CONFIG.log_room_bytes, "the log needs that"
    if dead_share >= CONFIG.compaction_dead_share:
        live_bytes = sum(one.live_bytes for one in disk.files)
        assert sum(one.size_bytes for one in disk.files) == live_bytes, "nothing dead is left"


def test_the_emptiest_files_come_first() -> None:
    disk = filled(700 << 20, [0.5, 0.3, 0.9, 0.6])
    emptiest = {at for at in range(len(disk.files)) if at % 4 == 2}
    others = plan(disk.files, disk.free_bytes) - emptiest
    assert plan(disk.files, disk.free_bytes) > emptiest
    assert {at % 4 for at in others} == {3}, "and the next emptiest, as far as there is room"


def test_no_more_is_rewritten_than_is_needed_where_little_is_dead() -> None:
    disk = filled(16 << 30, [0.2])
    while disk.compact():
        pass
    rewritten = sum(one.size_bytes < FILE_BYTES for one in disk.files)
    assert 0 < rewritten < len(disk.files) / 10


def test_with_enough_room_only_files_with_the_usual_dead_weight_are_rewritten() -> None:
    files = [File(int(FILE_BYTES * (1 - share))) for share in (0.0, 0.39, 0.41, 1.0)]
    assert plan(files) == {2, 3}


def test_files_with_little_dead_data_are_not_rewritten_even_on_a_low_disk() -> None:
    files = [File(int(FILE_BYTES * (1 - share))) for share in (0.0, LEAST_DEAD_SHARE / 2)]
    assert plan(files, CONFIG.reserve_bytes - 1) == set()


def test_a_file_in_which_nothing_lives_needs_no_room() -> None:
    assert plan([File(0), File(FILE_BYTES // 2)], 0) == {0}


def test_small_neighbours_become_one_where_there_is_room() -> None:
    small, large = File(100_000, 100_000), File(FILE_BYTES)
    files = [small, large, small, small, small, small, large, small, small, small]
    assert plan(files, merges=True) == {2, 3, 4, 5, 7, 8, 9}
    assert plan(files) == set()
    assert plan(files, CONFIG.log_room_bytes + 1_000_000, merges=True) == set()


@pytest.mark.parametrize("size_bytes", [1000, 100_000])
def test_on_a_low_disk_an_entry_that_has_lost_one_of_many_items_is_trimmed(size_bytes: int) -> None:
    """Reproduces a disk that stayed full of deleted documents, each set with 49 small keys."""
    one, ones = ItemsFile(mock.Mock(end=size_bytes)), array("Q", [1])
    one.add(ItemsBlock(ones, [0], ones, ones, [bytes(size_bytes)], {0: b"\1" * 50}))
    assert not to_rewrite([one], CONFIG, allowance(CONFIG.reserve_bytes), merges=False)
    one.supersede(1, 0)
    assert to_rewrite([one], CONFIG, allowance(CONFIG.reserve_bytes), merges=False) == {0}
    assert not to_rewrite([one], CONFIG, allowance(1 << 40), merges=False), "not worth it with room"
    for ordinal in range(1, 50):
        assert one.maybe_dead_bytes == one.live_bytes
        one.supersede(1, ordinal)
    assert one.maybe_dead_bytes == 0


def test_a_plan_fits_where_the_one_item_that_lives_is_the_large_one() -> None:
    """Reproduces compactions that filled the disk, were given up, and began again for ever."""
    files, ones = [ItemsFile(mock.Mock(end=1 << 20)) for _ in range(30)], array("Q", [1])
    for one in files:
        one.add(ItemsBlock(ones, [0], ones, ones, [bytes(1 << 20)], {0: b"\1" * 20}))
        for ordinal in range(1, 20):
            one.supersede(1, ordinal)
    free_bytes = CONFIG.log_room_bytes + (20 << 20)
    assert len(to_rewrite(files, CONFIG, allowance(free_bytes), merges=False)) == 10


def test_the_emptiest_file_is_tried_if_no_rewrite_is_sure_to_fit() -> None:
    """Reproduces a disk that stayed low though 19 of each 20 equal values were deleted."""
    files, ones = [ItemsFile(mock.Mock(end=1 << 20)) for _ in range(2)], array("Q", [1])
    for one, living in zip(files, (2, 1), strict=True):
        one.add(ItemsBlock(ones, [0], ones, ones, [bytes(1 << 20)], {0: b"\1" * 20}))
        for ordinal in range(living, 20):
            one.supersede(1, ordinal)
    free_bytes = CONFIG.log_room_bytes + 500_000
    assert to_rewrite(files, CONFIG, allowance(free_bytes), merges=False) == {1}
    assert not to_rewrite(files, CONFIG, allowance(free_bytes), merges=True), (
        "the log must not wait"
    )
    assert not to_rewrite(files, CONFIG, allowance(free_bytes, 490_000), merges=False), (
        "it cannot fit"
    )


def test_on_a_low_disk_files_that_are_being_read_are_left() -> None:
    """Reproduces a server that stopped: during a backup, each rewrite only used up room."""
    files, low_bytes = [File(100_000)] * 5, CONFIG.reserve_bytes
    for merges in (False, True):
        assert to_rewrite(
            files, CONFIG, allowance(low_bytes), merges=merges, pinned={0, 1, 2, 3}
        ) == {4}
    assert len(to_rewrite(files, CONFIG, allowance(1 << 40), merges=False, pinned={0, 1})) == 5


def test_a_copy_needs_room_for_what_stands_around_small_entries() -> None:
    operations = [bytes(100_000), *[b"x"] * 1000]
    one = ItemsFile(mock.Mock(end=101_000 + 1001 * ENTRY_BYTES))
    indexes = array("Q", range(1, 1002))
    one.add(ItemsBlock(indexes, [0] * 1001, indexes, indexes, operations, {}))
    one.supersede_all([1])
    assert one.copy_bytes == 1000 * (1 + ENTRY_BYTES)
    one.supersede_all(indexes[1:])
    assert one.copy_bytes == 0


def test_the_doubt_is_there_after_a_restart() -> None:
    ones = array("Q", [1])
    block = ItemsBlock(ones, [0], ones, ones, [bytes(100_000)], {0: b"\1" * 50})
    before, after = (ItemsFile(mock.Mock(end=100_000)) for _ in range(2))
    before.add(block)
    before.supersede(1, 0)
    after.restore_liveness(before.liveness())
    after.take(block)
    assert after.maybe_dead_bytes == before.maybe_dead_bytes > 0
