"""Opening a directory: making it, giving it up, clearing up, and making durable what is there."""

from __future__ import annotations

import itertools
from random import Random
from types import SimpleNamespace
from typing import Any

import attrs
import pytest

from folkmoot.core.config import StorageConfig
from folkmoot.core.errors import StorageCorrupt, StorageError
from folkmoot.core.protocol.log_write import HardState, LogPoint, Write
from folkmoot.core.protocol.snapshot_files import FileKind, SnapshotFileEntry
from folkmoot.core.types import NodeId
from folkmoot.runtime.data_layout import NEW_SEGMENT
from folkmoot.server.storage import recovery
from folkmoot.server.storage.log.segment import (
    HEADER_BYTES,
    RECORD_BYTES,
    encode_record,
    segment_name,
)
from folkmoot.server.storage.metadata import hard_state, manifest
from folkmoot.server.storage.metadata.hard_state import HardStateFile
from folkmoot.server.storage.metadata.manifest import SegmentEntry
from folkmoot.server.storage.recovery import discard_log, highest_claim, is_unused
from tests.support.storage.faulty_files import FaultyFiles, PowerCut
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
from tests.support.storage.transfers import Transfer, begun, install, receive

MEMBER = attrs.evolve(OWNER, cluster_id=b"c" * 16, is_founded=True)
NEWCOMER = attrs.evolve(MEMBER, directory_id=b"joined once more")
FIRST = segment_name(1)
RECORD = RECORD_BYTES + len(batch(1).data)


def joined() -> FaultyFiles:
    """The directory of a server that was taken in, and has got nothing yet."""
    files = FaultyFiles()
    open_log(files, identity=MEMBER).close()
    return files


# -- making a directory, and giving it up ----------------------------------------------------------


@pytest.mark.parametrize("wrong", [{"directory_id": b"short"}, {"node_id": 0}])
def test_a_directory_is_made_only_for_a_whole_identity(wrong: dict[str, Any]) -> None:
    with pytest.raises(StorageError, match="needs a 16-byte directory ID"):
        open_log(FaultyFiles(), identity=attrs.evolve(OWNER, **wrong))


@pytest.mark.heavy
@pytest.mark.parametrize("is_again", [False, True], ids=["new", "in the place of an unused one"])
def test_a_power_cut_while_a_directory_is_made_leaves_one_that_opens(is_again: bool) -> None:
    for step in itertools.count(1):
        for seed in range(12):
            files = joined() if is_again else FaultyFiles()
            files.cut_power_at = files.operations + step
            try:
                open_log(files, identity=NEWCOMER)
            except PowerCut:
                files.crash(Random(seed), survive=0.5)
            else:
                return
            assert open_log(files, identity=NEWCOMER).identity == NEWCOMER


@pytest.mark.heavy
@pytest.mark.parametrize("was_installing", [False, True])
def test_a_newcomer_that_was_given_up_begins_anew_under_its_new_id(was_installing: bool) -> None:
    """Whenever the power is cut. Its term would have had the directory refused."""
    again = attrs.evolve(MEMBER, node_id=NodeId(MEMBER.node_id + 1))
    for step in itertools.count(1):
        for seed in range(12):
            files = joined()
            HardStateFile.load(files).replace(HardState(3))
            if was_installing:
                files.create("prefix/0000000001.state")
                files.write("prefix/0000000001.state", 0, b"a record")
                files.sync("prefix/0000000001.state")
                files.sync_dir("prefix")
            files.cut_power_at = files.operations + step
            try:
                assert open_log(files, identity=again).hard_state == HardState()
            except PowerCut:
                files.crash(Random(seed), survive=0.5)
            else:
                return
            if manifest.NAME in files.list():
                left = manifest.load_manifest(files).identity
                assert left.has_cluster or not left.is_founded, "a member of no cluster"
            # As a server does: it asks under a new directory id where this one is unused.
            wanted = NEWCOMER if is_unused(files) else again
            assert open_log(files, identity=wanted).identity == wanted


def test_a_power_cut_while_an_abandoned_log_is_discarded_leaves_a_usable_directory() -> None:
    again = attrs.evolve(MEMBER, node_id=NodeId(MEMBER.node_id + 1))
    for step in itertools.count(1):
        for seed in range(4):
            files = joined()
            store = open_log(files, identity=MEMBER)
            store.write([Write(1, HardState(1), batches=[batch(1)])])
            store.close()
            files.cut_power_at = files.operations + step
            try:
                discard_log(files, StorageConfig(segment_bytes=4096), MEMBER)
                assert open_log(files, identity=again).last_index == 0
            except PowerCut:
                files.crash(Random(seed), survive=0.5)
            else:
                return
            wanted = NEWCOMER
            if not is_unused(files):  # as a server does
                found = manifest.load_manifest(files)
                wanted = again if recovery.has_no_log(files, found) else MEMBER
            assert open_log(files, identity=wanted).last_index == (wanted is MEMBER)


def test_a_discarded_log_restarts_in_the_next_segment_without_a_predecessor() -> None:
    files = joined()
    discard_log(files, SMALL, MEMBER)
    (only,) = recovery.open_directory(files, SMALL, MEMBER).segments
    assert (only.segment_id, only.link) == (2, (0, 0))


@pytest.mark.parametrize("is_open", [False, True], ids=["another identity", "in use"])
def test_the_log_of_another_process_is_not_discarded(is_open: bool) -> None:
    files = joined()
    before = files.contents()
    if is_open:
        files.lock()
    with pytest.raises(StorageError):
        discard_log(files, SMALL, MEMBER if is_open else NEWCOMER)
    assert files.contents() == before


def test_replacing_an_unused_directory_never_removes_a_segment_that_the_manifest_lists() -> None:
    for step in itertools.count(1):
        files = joined()
        files.cut_power_at = files.operations + step
        try:
            open_log(files, identity=NEWCOMER)
        except PowerCut:
            lose_power(files)
        else:
            return
        assert manifest.NAME not in files.list() or FIRST in files.contents()


def test_a_directory_with_a_log_is_never_given_to_another_id() -> None:
    files = joined()
    files.write(FIRST, HEADER_BYTES, b"a record")
    with pytest.raises(StorageError, match="belongs to node"):
        open_log(files, identity=attrs.evolve(MEMBER, node_id=NodeId(MEMBER.node_id + 1)))


@pytest.mark.parametrize("intact", [0, 1])
def test_one_slot_with_a_term_is_enough_to_miss_the_manifest(intact: int) -> None:
    files = joined()
    HardStateFile.load(files).replace(HardState(5))
    files.flip_bit(hard_state.NAME, (1 - intact) * hard_state.SLOT_BYTES)
    files.unlink(manifest.NAME)
    with pytest.raises(StorageCorrupt, match="MANIFEST is missing, but hard_state"):
        open_log(files)


def test_a_directory_is_unused_until_its_cluster_has_left_a_trace_in_it() -> None:
    blank = FaultyFiles()
    assert is_unused(blank)
    Log(blank).commit(term=1)
    assert is_unused(blank), "no cluster has begun with it"
    voted, written = joined(), joined()
    assert is_unused(voted)
    HardStateFile.load(voted).replace(HardState(1))
    written.write(FIRST, HEADER_BYTES, b"a record")
    assert (is_unused(voted), is_unused(written)) == (False, False)


@pytest.mark.parametrize(
    "changes",
    [
        {"segments": (SegmentEntry(1, 1, 5, 600, 1), SegmentEntry(2, 6))},
        {
            "segments": (SegmentEntry(1, 6),),
            "start": LogPoint(5, 1, 0),
            "compaction": LogPoint(5, 1, 0),
            "files": (SnapshotFileEntry(FileKind.STATE, 1, 5, 5, 600, 1),),
        },
    ],
    ids=["a sealed segment", "a snapshot"],
)
def test_a_directory_whose_manifest_lists_entries_is_in_use(changes: dict[str, Any]) -> None:
    files = joined()
    manifest.replace_manifest(files, attrs.evolve(manifest.load_manifest(files), **changes))
    assert not is_unused(files)


def test_only_an_unused_directory_makes_way_for_another_identity() -> None:
    files = joined()
    store = open_log(files, identity=MEMBER)
    assert not store.recovered.created, "it is its own"
    store.close()
    store = open_log(files, identity=NEWCOMER)
    assert (store.recovered.created, store.identity) == (True, NEWCOMER)
    store.close()
    HardStateFile.load(files).replace(HardState(1))
    store = open_log(files, identity=MEMBER)
    assert (store.identity, store.hard_state) == (NEWCOMER, HardState(1))


def test_bootstrap_settings_of_a_blank_directory_are_replaced_durably() -> None:
    files = FaultyFiles()
    open_log(files).close()
    open_log(files, identity=attrs.evolve(OWNER, bootstrap=b"another list"))
    lose_power(files)
    assert open_log(files, identity=None).identity.bootstrap == b"another list"


# -- clearing up -----------------------------------------------------------------------------------


@pytest.mark.parametrize("name", [manifest.NEW_NAME, segment_name(9), "prefix/0000000009.items"])
def test_leftover_files_are_removed_durably(name: str) -> None:
    files = FaultyFiles({**joined().contents(), name: bytes(10)})
    (said,) = open_log(files).recovered.repaired
    assert said.startswith(f"{name} removed")
    lose_power(files)
    assert name not in files.contents()


def test_files_of_an_interrupted_install_are_reported_as_moved_back() -> None:
    one = Transfer("lagging")
    receive(one.store.incoming, one.source, 700)
    one.files.fail("extend")
    with pytest.raises(StorageError):
        install(one.store, one.source, 1000)
    one.files.kill()
    said = [line for line in open_log(one.files).recovered.repaired if line.startswith("prefix/")]
    assert said
    assert all("moved back" in line for line in said)


def test_a_segment_that_a_truncation_has_dropped_is_left_over_despite_its_records() -> None:
    files = FaultyFiles()
    log = Log(files)
    log.commit(batches(1, 2), term=1)
    log.store.roll()
    log.commit(batches(3, 4))
    dropped = {segment_name(2): files.read(segment_name(2))}
    log.commit(truncate_after=2)
    store = open_log(FaultyFiles(files.contents() | dropped))
    assert (store.last_index, len(store.recovered.repaired)) == (2, 1)


def test_the_report_says_how_long_it_took(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recovery, "time", SimpleNamespace(perf_counter=iter([5.0, 7.0]).__next__))
    assert open_log(FaultyFiles()).recovered.elapsed_s == 2.0


# -- reading the segments --------------------------------------------------------------------------


def test_damage_in_a_sealed_segment_is_named_for_what_it_is() -> None:
    files = FaultyFiles()
    log = Log(files)
    log.commit(batches(1, 2), term=1)
    log.store.roll()
    short = FaultyFiles(files.contents())
    short.truncate(FIRST, HEADER_BYTES + RECORD)
    with pytest.raises(StorageCorrupt, match=f"offset {HEADER_BYTES + RECORD}: the file ends here"):
        open_log(short)
    files.flip_bit(FIRST, HEADER_BYTES + RECORD)
    with pytest.raises(StorageCorrupt, match=f"offset {HEADER_BYTES + RECORD}: tag "):
        open_log(FaultyFiles(files.contents()))


@pytest.mark.parametrize(("segment_bytes", "expected"), [(4096, 8192), (16384, 16384)])
def test_the_active_segment_grows_with_the_setting_and_never_shrinks(
    segment_bytes: int, expected: int
) -> None:
    files = Watched()
    open_log(files, StorageConfig(segment_bytes=8192)).close()
    log = Log(files, StorageConfig(segment_bytes=segment_bytes))
    assert files.size(FIRST) == expected
    log.commit(batches(1, (expected - HEADER_BYTES) // RECORD), term=1)
    assert log.store.counters.segments_started == 0


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("is_marked", [False, True])
def test_exactly_what_no_record_vouches_for_is_written_again(count: int, is_marked: bool) -> None:
    """Less would trust a cache that a failed sync has left; more would slow each start down."""
    files = Watched()
    log = Log(files)
    for index in range(1, count + 1):
        log.commit([batch(index)], term=1)
    if is_marked:
        log.store.mark()
    files.kill()
    files.written.clear()
    store = open_log(files)
    end = HEADER_BYTES + count * RECORD
    assert files.written == ([] if is_marked else [(end - RECORD, end)])
    assert store.wants_mark is not is_marked


def test_the_first_of_the_highest_claims_in_a_tail_is_found_wherever_it_lies() -> None:
    tag = 0x01010101  # so one more such byte before a frame looks like the beginning of one
    nine, five = (encode_record(tag, 0, durable, b"")[0] for durable in (9, 5))
    assert highest_claim(b"\x01" + nine, tag) == (9, 1)
    assert highest_claim(five + nine + five + nine, tag) == (9, RECORD_BYTES)


@pytest.mark.parametrize(("excess_bytes", "is_dropped"), [(0, False), (1, True)])
def test_a_start_drops_retained_log_that_is_too_large(excess_bytes, is_dropped, monkeypatch):
    files = FaultyFiles()
    compactor = begun(1, files, keys=1, record_bytes=30, kinds=("set",))
    compactor.write(20)
    while compactor.store._log.active.first_index != compactor.history.index:
        compactor.store.roll()  # until the snapshot's last entry has a segment to itself
        compactor.write()
    compactor.compact()
    compactor.store.close()
    *retained, active = manifest.load_manifest(files).segments
    retained_bytes = sum(one.end for one in retained)
    monkeypatch.setattr(recovery, "CHEAP_LOG_BYTES", retained_bytes - excess_bytes)
    open_log(files)
    expected = (active,) if is_dropped else (*retained, active)
    assert manifest.load_manifest(files).segments == expected


def test_a_segment_that_was_being_prepared_is_removed():
    files = joined()
    files.create(NEW_SEGMENT, 100)
    recovery.open_directory(files, SMALL, MEMBER)
    assert NEW_SEGMENT not in files.contents()
