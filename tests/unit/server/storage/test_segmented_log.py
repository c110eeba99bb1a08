"""Sealing, truncating and trimming: what is durable when, what it costs, and the exact limits."""

from __future__ import annotations

import attrs
import pytest

from folkmoot.core.config import StorageConfig
from folkmoot.core.protocol.log_write import HardState, Write
from folkmoot.server.storage.keyring import Key, Keyring
from folkmoot.server.storage.log.segment import HEADER_BYTES, RECORD_BYTES, SUBDIR, segment_name
from folkmoot.server.storage.log.segmented_log import Counters, NextSegment, SegmentedLog
from folkmoot.server.storage.recovery import open_directory
from tests.support.storage.faulty_files import FaultyFiles
from tests.support.storage.harness import (
    OWNER,
    SMALL,
    Log,
    Watched,
    batch,
    batches,
    lose_power,
    open_log,
)

RECORD = RECORD_BYTES + len(batch(1).data)
MIB = 1 << 20


def segmented(files: FaultyFiles, counters: Counters) -> SegmentedLog:
    opened = open_directory(files, SMALL, OWNER)
    return SegmentedLog(files, SMALL, opened.manifest, opened.segments, counters)


def compacted_to_third_of_four() -> SegmentedLog:
    """Return a log of four segments with one batch each, of which a snapshot covers three."""
    log = segmented(FaultyFiles(), Counters())
    for index in range(1, 5):
        log.roll()
        log.append([batch(index)], HardState(1))
        log.flush()
    log.manifest = attrs.evolve(log.manifest, compaction=log.segments[2].point)
    return log


def test_a_seal_makes_all_durable_and_gives_the_handle_back() -> None:
    files = Watched()
    log = Log(files)
    log.write(batches(1, 2), term=1)
    log.store.roll()
    assert (log.store.durable_index, files.released) == (2, [segment_name(1)])
    lose_power(files)
    assert open_log(files).last_index == 2


def test_a_batch_larger_than_a_segment_gets_its_room_first() -> None:
    files = Watched()
    log = Log(files)
    log.commit([batch(1, size_bytes=5000), batch(2, size_bytes=6000)], term=1)
    assert len(log.all()) == 2


def test_a_truncation_syncs_the_entries_before_it_in_the_same_group() -> None:
    files = FaultyFiles()
    store = open_log(files)
    store.write([Write(1, HardState(1), None, batches(1, 3)), Write(2, None, 2, [])])
    lose_power(files)
    assert [*open_log(files).batches()] == batches(1, 2)


@pytest.mark.parametrize("index", [0, 2])
def test_a_truncation_between_segments_removes_the_later_ones_for_good(index: int) -> None:
    files = FaultyFiles()
    log = Log(files)
    log.commit(batches(1, 2), term=1)
    log.store.roll()
    log.write(batches(3, 4))
    log.commit(truncate_after=index)
    assert log.store.counters.log_syncs == 1, "what is dropped is not synced, nor what is empty"
    lose_power(files)
    assert len(files.list(SUBDIR)) == 1 + bool(index)


def test_restarting_the_log_does_not_sync_the_discarded_entries() -> None:
    counters = Counters()
    log = segmented(FaultyFiles(), counters)
    log.append(batches(1, 2), HardState(1))
    log.flush()
    log.restart(log.manifest)
    log.sync()
    assert (log.last_index, counters.log_syncs) == (0, 0)


def test_the_counters_say_what_was_done() -> None:
    log = Log(FaultyFiles())
    log.commit(term=1)
    assert log.store.counters == Counters(hard_state_changes=1)
    log.commit(batches(1, 3))
    log.commit(truncate_after=2)
    assert log.store.counters == Counters(
        log_syncs=1,
        hard_state_changes=1,
        log_writes=1,
        bytes_written=3 * RECORD,
        segments_started=1,
        truncations=1,
    )


def test_the_last_segment_without_the_current_key_says_what_is_stale() -> None:
    files = FaultyFiles()
    log = Log(files)
    log.commit(batches(1, 2), term=1)
    log.store.roll()
    log.commit(batches(3, 4))
    assert log.store.stale_index() == 0
    assert open_log(FaultyFiles(files.contents(), Keyring([Key(b"k" * 32)]))).stale_index() == 4


ONE = HEADER_BYTES + RECORD
"""A segment with one batch."""


@pytest.mark.parametrize(
    ("keep_bytes", "keep_bytes_max", "needed", "expected"),
    [
        (ONE, MIB, None, 3),
        (ONE + 1, MIB, None, 2),
        (0, MIB, 2, 2),
        (0, MIB, 0, None),
        (0, 2 * ONE, 0, 2),
        (0, 2 * ONE + 1, 0, 1),
    ],
)
def test_a_trim_keeps_just_what_is_asked_for(
    keep_bytes: int, keep_bytes_max: int, needed: int | None, expected: int | None
) -> None:
    log = compacted_to_third_of_four()
    assert log.trim_target(keep_bytes, keep_bytes_max, needed) == expected


def test_the_next_segment_is_made_in_steps_that_each_last() -> None:
    files = FaultyFiles()
    coming = NextSegment(files, 2, 5 * MIB // 2)
    for name in (segment_name(2), segment_name(3)):
        for size_bytes in (MIB, 2 * MIB, 5 * MIB // 2):
            assert not coming.is_ready
            coming.step()
            lose_power(files)
            assert files.size(name) == size_bytes
        assert coming.is_ready
        coming.advance()


def test_a_next_segment_that_is_half_made_is_used() -> None:
    files = Watched()
    log = Log(files, StorageConfig(segment_bytes=2 * MIB))
    log.commit([batch(1)], term=1)
    log.store.prepare()
    log.store.roll()
    assert files.size(segment_name(2)) == 2 * MIB


def test_preallocation_stops_and_frees_its_space_when_the_disk_is_full() -> None:
    files = FaultyFiles()
    files.capacity_bytes = 3 * MIB // 2
    coming = NextSegment(files, 2, 2 * MIB)
    coming.step()
    assert (coming.allocated_bytes, coming.is_wanted) == (MIB, True)
    coming.step()
    assert (coming.allocated_bytes, coming.is_wanted, files.list(SUBDIR)) == (0, False, [])


@pytest.mark.parametrize(("log_time", "expected"), [(10, None), (11, 1), (21, 2), (99, 3)])
def test_a_trim_drops_each_sealed_segment_that_has_expired(log_time, expected):
    log = compacted_to_third_of_four()
    log.expire(log_time)
    assert log.trim_target(MIB, MIB, None) == expected
