"""One segment file: its last bytes, and damage that comes after it was opened."""

from __future__ import annotations

import pytest

from folkmoot.core.errors import StorageCorrupt
from folkmoot.server.storage.keyring import Key, Keyring
from folkmoot.server.storage.log.segment import (
    HEADER_BYTES,
    RECORD_BYTES,
    first_index_of,
    segment_name,
)
from folkmoot.server.storage.recovery import open_directory
from tests.support.storage.faulty_files import FaultyFiles
from tests.support.storage.harness import OWNER, SMALL, Log, Watched, batch, batches, open_log

FIRST = segment_name(1)
RECORD = RECORD_BYTES + len(batch(1).data)


def filled(files: FaultyFiles, left_bytes: int) -> Log:
    """Write two batches that leave so much of the first segment."""
    log, room = Log(files), SMALL.segment_bytes - HEADER_BYTES - 2 * RECORD
    log.commit([batch(1), batch(2, size_bytes=20 + room - left_bytes)], term=1)
    return log


def test_a_batch_that_just_fits_starts_no_new_segment() -> None:
    store = filled(Watched(), 0).store
    assert (store.size_bytes, store.counters.segments_started) == (SMALL.segment_bytes, 0)


@pytest.mark.parametrize("left_bytes", [RECORD_BYTES - 1, RECORD_BYTES])
def test_a_mark_is_written_and_read_where_it_just_fits(left_bytes: int) -> None:
    files = Watched()
    filled(files, left_bytes).store.close()
    store = open_log(files)
    assert store.recovered.torn_tail is None
    assert store.wants_mark is (left_bytes < RECORD_BYTES)


def test_a_header_tells_its_first_index_without_a_manifest() -> None:
    files = FaultyFiles({"short": bytes(10)})
    log = Log(files)
    log.commit(batches(1, 5), term=1)
    log.store.roll()
    assert (first_index_of(files, segment_name(2)), first_index_of(files, "short")) == (6, 0)


def test_a_segment_that_was_read_knows_its_last_entry() -> None:
    files = FaultyFiles()
    Log(files).commit(batches(1, 3, term=2), term=2)
    point = open_directory(files, SMALL, OWNER).segments[0].point
    assert (point.index, point.term, point.log_time) == (3, 2, batch(3).log_time)


def test_a_read_takes_all_that_just_fits() -> None:
    log = Log(FaultyFiles())
    log.commit(batches(1, 3), term=1)
    assert [len(log.store.read(1, 3 * RECORD - less)) for less in (0, 1)] == [3, 2]


@pytest.mark.parametrize("at", [0, RECORD - 1], ids=["frame", "batch"])
@pytest.mark.parametrize("is_cut", [False, True], ids=["read", "cut"])
def test_damage_that_comes_later_is_found_by_who_reads_the_record(at: int, is_cut: bool) -> None:
    files = FaultyFiles()
    log = Log(files)
    log.commit(batches(1, 3), term=1)
    files.flip_bit(FIRST, HEADER_BYTES + RECORD + at)
    with pytest.raises(StorageCorrupt, match=f"{FIRST} at offset {HEADER_BYTES + RECORD}: "):
        log.write(truncate_after=2) if is_cut else log.all()


@pytest.mark.parametrize("keys", [[], [Key(b"k" * 32)]], ids=["plain", "encrypted"])
def test_a_batch_is_legible_on_disk_only_without_a_key(keys) -> None:
    files = FaultyFiles(keyring=Keyring(keys))
    Log(files).commit([batch(1)], term=1)
    assert (bytes(batch(1).data) in files.contents()[FIRST]) == (not keys)
