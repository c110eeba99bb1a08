"""Writes a new member's data directory from a backup.

The directory gets the backup's snapshot with some state records replaced, a hard state, a log of
one entry, and finally the manifest, which marks it as complete. The caller supplies the new
contents as `FirstContent`, and must already have verified the backup.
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
from folkmoot.runtime import data_layout
from folkmoot.server.storage.backups.backup_file import Backup
from folkmoot.server.storage.disk.files import Files
from folkmoot.server.storage.log.segment import Segment
from folkmoot.server.storage.metadata.hard_state import HardStateFile
from folkmoot.server.storage.metadata.manifest import Manifest, SegmentEntry, replace_manifest
from folkmoot.server.storage.recovery import start_segment
from folkmoot.server.storage.snapshots.snapshot_blocks import encode_block, encode_records
from folkmoot.server.storage.snapshots.snapshot_file import SnapshotFileWriter, file_name

_SYNC_BYTES = 4 << 20


@lazy_attrs.frozen(kw_only=True)
class FirstContent:
    """The contents of a restored directory that do not come from the backup."""

    identity: Identity
    """The new member's identity. It has no cluster ID until the initial members agree on one."""
    epoch: int
    point: LogPoint
    records: Mapping[RecordKey, bytes]
    """State records that replace those with the same keys in the backup."""
    batch: Batch
    segment_bytes: int


def write_directory(
    files: Files, backup: Backup, content: FirstContent
) -> Generator[int, None, None]:
    """Restore a backup into an empty directory, yielding the bytes written so far."""
    identity = content.identity
    owner = identity.directory_id, int(identity.node_id)
    # Start above all file IDs in the backup, so that (node ID, file ID) stays unique.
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
            # Re-encode the file, so that the new directory depends only on its own keyring.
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
    files.sync_dir(data_layout.SNAPSHOT_DIR)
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
    """Copy the state file, substituting `content.records`.

    Yields (bytes so far, None) after each block, and finally (size, the file's manifest entry).
    """
    writer = SnapshotFileWriter(files, FileKind.STATE, file_id, 1, owner)
    missing = set(content.records)
    for block in backup.state_records():
        writer.append(encode_records(_replaced(block, content.records)))
        missing.difference_update(record[:2] for record in block)
        writer.flush(_SYNC_BYTES)
        yield writer.size_bytes, None
    if missing:
        raise StorageCorrupt(
            f"the backup lacks the state records {sorted(missing)}; use another one"
        )
    yield writer.size_bytes, writer.close(content.point.index)


def _replaced(
    block: Sequence[tuple[int, int, bytes]], records: Mapping[RecordKey, bytes]
) -> list[tuple[int, int, bytes]]:
    return [(kind, key, records.get((kind, key), data)) for kind, key, data in block]


def _copy(files: Files, backup: Backup, number: int, entry: SnapshotFileEntry) -> Iterator[int]:
    """Copy a file unchanged, including the origin in its header. Yield each chunk's size."""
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
    """Write a segment with the log's single entry, and return its manifest entry."""
    point = content.point
    entry = SegmentEntry(1, point.index + 1)
    segment = Segment(entry, 0, 0, point.term, *owner, content.segment_bytes, files.keyring)
    start_segment(files, segment)
    segment.stage(content.batch, point.index)
    segment.flush(files)
    files.sync(segment.name)
    files.release(segment.name)
    return entry
