"""A member's data directory, made from a backup.

What it is: the files of the backup's snapshot, its state file written anew with some other records,
a hard state, a log of one entry, and MANIFEST. What it is not: it decides nothing (`core/
new_cluster.py` does), and verifies nothing: the backup has been read to the end before.

The directory counts from MANIFEST on, which comes last. The caller builds it under another
name, and renames it when it is complete.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator, Mapping, Sequence

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import StorageCorrupt
from folkmoot.core.protocol.batch import Batch
from folkmoot.core.protocol.identity import Identity
from folkmoot.core.protocol.log_write import HardState, LogPoint
from folkmoot.core.protocol.snapshot_data import RecordKey
from folkmoot.core.protocol.snapshot_files import FileKind, SnapshotFileEntry
from folkmoot.core.storage import layout
from folkmoot.core.storage.backups.backup_file import Backup
from folkmoot.core.storage.disk.files import Files
from folkmoot.core.storage.log.segment import Segment
from folkmoot.core.storage.metadata.hard_state import HardStateFile
from folkmoot.core.storage.metadata.manifest import Manifest, SegmentEntry, replace_manifest
from folkmoot.core.storage.recovery import start_segment
from folkmoot.core.storage.snapshots.snapshot_blocks import encode_block, encode_records
from folkmoot.core.storage.snapshots.snapshot_file import SnapshotFileWriter, file_name

_SYNC_BYTES = 4 << 20


@lazy_attrs.frozen(kw_only=True)
class FirstContent:
    """The files of the directory that do not come from the backup."""

    identity: Identity
    """Of this member, whose cluster has no id yet: its first members agree on one when they start.
    """
    epoch: int
    point: LogPoint
    records: Mapping[RecordKey, bytes]
    """These take the place of the backup's."""
    batch: Batch
    segment_bytes: int


def write_directory(
    files: Files, backup: Backup, content: FirstContent
) -> Generator[int, None, None]:
    """Write all of it into an empty directory; yields how many bytes are written so far."""
    identity = content.identity
    owner = identity.directory_id, int(identity.node_id)
    # Above every number in the backup, so that none comes twice among files that one node made.
    first_id = max(one.entry.file_id for one in backup.table.files) + 1
    entries: list[SnapshotFileEntry] = []
    written = 0
    for size_bytes, entry in _write_state(files, backup, content, first_id, owner):
        yield size_bytes
        if entry is not None:
            entries.append(entry)
            written = entry.end
    for number in range(1, len(backup.table.files)):
        entry = attrs.evolve(backup.table.files[number].entry, file_id=first_id + number)
        if files.keyring.keys or backup.has_encrypted_files:
            # The new directory needs its own key and no other.
            writer = SnapshotFileWriter(files, entry.kind, entry.file_id, entry.first_index, owner)
            for block in backup.blocks(number):
                writer.append(encode_block(*block))
                written += writer.flush(_SYNC_BYTES)
                yield written
            entry = writer.close(entry.last_index)
        else:
            for size_bytes in _copy(files, backup, number, entry):
                written += size_bytes
                yield written
        entries.append(entry)
    files.sync_dir(layout.SNAPSHOT_DIR)
    state = HardStateFile.create(files, *owner)
    state.replace(HardState(content.batch.term))
    segment = _write_log(files, content, owner)
    files.sync_dir()
    manifest = Manifest(
        *owner,
        identity.bootstrap,
        (segment,),
        compaction=content.point,
        start=content.point,
        files=tuple(entries),
        epoch=content.epoch,
        restore_id=identity.restore_id,
    )
    replace_manifest(files, manifest)


def _write_state(
    files: Files, backup: Backup, content: FirstContent, file_id: int, owner: tuple[bytes, int]
) -> Iterator[tuple[int, SnapshotFileEntry | None]]:
    """Write the state file anew; yields (bytes so far, None), and at the end what it is."""
    writer = SnapshotFileWriter(files, FileKind.STATE, file_id, 1, owner)
    missing = set(content.records)
    for block in backup.state_records():
        writer.append(encode_records(_replaced(block, content.records)))
        missing.difference_update(record[:2] for record in block)
        writer.flush(_SYNC_BYTES)
        yield writer.size_bytes, None
    if missing:
        raise StorageCorrupt(f"a backup without the records {sorted(missing)}")
    yield writer.size_bytes, writer.close(content.point.index)


def _replaced(
    block: Sequence[tuple[int, int, bytes]], records: Mapping[RecordKey, bytes]
) -> list[tuple[int, int, bytes]]:
    return [(kind, key, records.get((kind, key), data)) for kind, key, data in block]


def _copy(files: Files, backup: Backup, number: int, entry: SnapshotFileEntry) -> Iterator[int]:
    """Copy one file as it is: its header still says who made it. Yields the bytes of each step."""
    name, offset, unsynced = file_name(entry.kind, entry.file_id), 0, 0
    files.create(name)
    for data in backup.read_file(number):
        files.write(name, offset, data)
        offset += len(data)
        unsynced += len(data)
        if unsynced >= _SYNC_BYTES:
            files.sync(name)
            unsynced = 0
        yield len(data)
    files.sync(name)
    files.release(name)


def _write_log(files: Files, content: FirstContent, owner: tuple[bytes, int]) -> SegmentEntry:
    """Write the log of one entry; return what MANIFEST says of it."""
    point = content.point
    entry = SegmentEntry(1, point.index + 1)
    segment = Segment(entry, 0, 0, point.term, *owner, content.segment_bytes, files.keyring)
    start_segment(files, segment)
    segment.stage(content.batch, point.index)
    segment.flush(files)
    files.sync(segment.name)
    files.release(segment.name)
    return entry
