"""The formats on disk: golden bytes, what a MANIFEST may say, and any bytes at all."""

from __future__ import annotations

from pathlib import Path

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from folkmoot.core.errors import StorageCorrupt, StorageError
from folkmoot.core.protocol.log_write import HardState, LogPoint
from folkmoot.core.protocol.snapshot_files import FileKind, SnapshotFileEntry
from folkmoot.server.storage.log.segment import (
    decode_record,
    encode_record,
    read_batch,
    segment_name,
)
from folkmoot.server.storage.metadata import hard_state, manifest
from folkmoot.server.storage.metadata.manifest import Manifest, SegmentEntry
from folkmoot.server.storage.recovery import highest_claim
from tests import ROOT
from tests.support.storage.faulty_files import FaultyFiles
from tests.support.storage.golden import (
    COMPACTED,
    as_text,
    from_text,
    golden_compacted_disk,
    golden_disk,
)
from tests.support.storage.harness import OWNER, Log, batch, batches
from tests.support.storage.history import contents

GOLDEN = ROOT / "tests/data/golden/storage"


DISKS = {"log": golden_disk, "compacted": golden_compacted_disk}
FILES = [(disk, name) for disk, made in DISKS.items() for name in sorted(made())]


def as_bytes(path: Path) -> bytes:
    return from_text(path.read_text())


def golden(disk: str) -> dict[str, bytes]:
    """Return the files of a disk as they are kept."""
    root = GOLDEN / disk
    return {
        str(path.relative_to(root).with_suffix("")): as_bytes(path) for path in root.rglob("*.hex")
    }


@pytest.mark.parametrize(("disk", "name"), FILES)
def test_the_format_is_as_it_was(disk: str, name: str, rewrite: bool) -> None:
    """A change here is a change of format: it needs a new version number and a way to read both."""
    path = GOLDEN / disk / f"{name}.hex"
    found = as_text(DISKS[disk]()[name])
    if rewrite:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(found)
    assert found == path.read_text()


def test_no_golden_file_is_left_over() -> None:
    assert set(FILES) == {(disk, name) for disk in DISKS for name in golden(disk)}


def test_bug_j6_the_golden_files_open() -> None:
    log = Log(FaultyFiles(golden("log")))
    assert log.all() == [batch(1, count=3), *batches(4, 5), *batches(6, 8, 3)]
    assert log.store.hard_state == HardState(3, None)
    assert log.store.identity == OWNER
    assert log.store.recovered.torn_tail is None


def test_bug_j6_the_golden_snapshot_opens() -> None:
    store = Log(FaultyFiles(golden("compacted"))).store
    assert (store.start, store.compaction) == (LogPoint(4, 1, 10), LogPoint(7, 1, 1010))
    assert [one.first_index for one in store.batches()] == [5, 8]
    source = store.snapshot.read_back()
    assert contents(source) == COMPACTED
    assert source.configuration == b"members"


@pytest.mark.parametrize(("version", "disk"), [(1, "log"), (2, "compacted")])
def test_bug_j6_a_manifest_of_an_earlier_version_is_read(version: int, disk: str) -> None:
    """The cluster's id stood in the files of a directory then, as it was known before them."""
    old = manifest.decode_manifest(as_bytes(GOLDEN / f"MANIFEST-version-{version}.hex"))
    present = manifest.decode_manifest(golden(disk)["MANIFEST"])
    assert old == attrs.evolve(present, cluster_id=present.directory_id, is_founded=True)
    assert old.identity.has_cluster


def test_a_manifest_of_an_earlier_version_is_replaced() -> None:
    """Data directories of 0.1 are opened: they have neither points nor snapshot files."""
    old = as_bytes(GOLDEN / "MANIFEST-version-1.hex")
    files = FaultyFiles(golden("log") | {"MANIFEST": old})
    log = Log(files)
    assert log.store.last_index == 8
    assert files.contents()["MANIFEST"] == old, "the start may still fail"
    log.store.write([])
    assert files.contents()["MANIFEST"][8] == 3, "0.1.0 would misread what is written from now on"
    assert Log(FaultyFiles(files.contents())).all() == log.all()


STATE = SnapshotFileEntry(FileKind.STATE, 9, 1, 20, 500, 1)
ITEMS = SnapshotFileEntry(FileKind.ITEMS, 7, 3, 20, 500, 1)
LOG = (SegmentEntry(1, 11, 20, 600, 9), SegmentEntry(2, 21, 30, 600, 9), SegmentEntry(3, 31))


@pytest.mark.parametrize(
    ("entries", "wrong"),
    [
        ((), "no segment"),
        ((SegmentEntry(1, 2),), "does not follow index 0"),
        ((SegmentEntry(1, 1, 5, 600, 9),), "is sealed"),
        ((SegmentEntry(1, 1, 5, 600, 9), SegmentEntry(1, 6)), "listed twice"),
        ((SegmentEntry(1, 1), SegmentEntry(2, 6)), "is not sealed"),
        ((SegmentEntry(1, 1, 5, 600, 9), SegmentEntry(2, 5)), "does not follow index 5"),
        ((SegmentEntry(1, 1, 5, 600, 9), SegmentEntry(2, 7)), "does not follow index 5"),
        ((SegmentEntry(1, 1, 0, 600, 9), SegmentEntry(2, 1)), "is not sealed"),
    ],
)
def test_a_manifest_checks_its_segments(entries: tuple[SegmentEntry, ...], wrong: str) -> None:
    made = Manifest(OWNER.directory_id, 7, b"", entries)
    assert wrong in made.check()
    with pytest.raises(AssertionError, match=wrong):
        manifest.encode_manifest(made)


@pytest.mark.parametrize(
    ("start", "index", "files", "wrong"),
    [
        (10, 20, (), "no files for index 20"),
        (10, 30, (STATE,), "is not the state of index 30"),
        (10, 20, (ITEMS, STATE), "is not the state of index 20"),
        (10, 25, (attrs.evolve(STATE, last_index=25),), "ends at 25, which is not the end"),
        (10, 5, (attrs.evolve(STATE, last_index=5),), "after 10, but the snapshot ends at 5"),
        (10, 0, (), "after 10, but the snapshot ends at 0"),
        (10, 20, (STATE, STATE), "items file"),
        (10, 20, (STATE, attrs.evolve(ITEMS, last_index=21)), "items file"),
        (10, 20, (STATE, attrs.evolve(ITEMS, first_index=0)), "items file"),
        (10, 20, (STATE, attrs.evolve(ITEMS, last_index=2)), "items file"),
        (10, 20, (STATE, ITEMS, attrs.evolve(ITEMS, file_id=8)), "after index 20"),
        (10, 20, (STATE, attrs.evolve(ITEMS, file_id=9)), "listed twice"),
    ],
)
def test_a_manifest_checks_its_snapshot(
    start: int, index: int, files: tuple[SnapshotFileEntry, ...], wrong: str
) -> None:
    made = Manifest(
        OWNER.directory_id, 7, b"", LOG, LogPoint(index, 1, 0), LogPoint(start, 1, 0), files
    )
    assert wrong in made.check()
    with pytest.raises(AssertionError):
        manifest.encode_manifest(made)


def test_a_manifest_without_a_snapshot_lists_no_snapshot_files() -> None:
    made = Manifest(OWNER.directory_id, 7, b"", (SegmentEntry(1, 1),), files=(STATE,))
    assert "without a snapshot" in made.check()


def test_a_manifest_that_is_right_comes_back() -> None:
    for index in (10, 20, 30):
        state, items = attrs.evolve(STATE, last_index=index), attrs.evolve(ITEMS, last_index=9)
        made = Manifest(
            OWNER.directory_id,
            7,
            b"b",
            LOG,
            LogPoint(index, 2, 5),
            LogPoint(10, 1, 4),
            (state, items),
            3,
            b"a restore's name",
        )
        assert manifest.decode_manifest(manifest.encode_manifest(made)) == made


@given(st.binary(max_size=300))
def test_any_bytes_are_decoded_or_refused(data: bytes) -> None:
    """Only the declared error, whatever the bytes are."""
    hard_state.decode_slot(data)
    record = decode_record(data, 0, 7)
    assert isinstance(record, str)
    assert isinstance(read_batch(data, 0, len(data)), str)
    assert highest_claim(data, 7) == (0, 0)
    with pytest.raises(StorageCorrupt):
        manifest.decode_manifest(data)


@given(st.binary(max_size=200), st.integers(0, 1 << 40), st.binary(max_size=50))
def test_a_frame_is_found_wherever_it_lies(body: bytes, durable: int, noise: bytes) -> None:
    frame, check = encode_record(99, 5, durable, body)
    assert decode_record(frame + body, 0, 99) == (len(body), 5, durable, check)
    assert isinstance(decode_record(frame + body, 0, 98), str)
    noise = noise.replace(b"c", b"d")  # "c" is how the tag 99 begins
    assert highest_claim(noise + frame + body, 99) == (durable, len(noise) if durable else 0)


@given(st.data())
def test_any_damage_to_a_manifest_is_refused(data: st.DataObject) -> None:
    state = attrs.evolve(STATE, last_index=10)
    made = Manifest(
        OWNER.directory_id, 7, b"boot", LOG, LogPoint(10, 2, 3), LogPoint(10, 2, 3), (state,)
    )
    whole = manifest.encode_manifest(made)
    at = data.draw(st.integers(0, len(whole) - 1))
    stop = data.draw(st.integers(at, len(whole)))
    damaged = whole[:at] + data.draw(st.binary(max_size=20)) + whole[stop:]
    if damaged != whole:
        with pytest.raises(StorageError):
            manifest.decode_manifest(damaged)


def test_segment_names_sort_as_their_ids_do() -> None:
    names = [segment_name(number) for number in (1, 9, 10, 99, 100, 12345)]
    assert names == sorted(names)
