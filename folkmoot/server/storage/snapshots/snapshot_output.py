"""Writes the output of a compaction: items files with the live entries, and the state file.

`compaction.py` chooses the entries. State records come from `core/state`, and are opaque here.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Mapping, Sequence

from folkmoot.core.protocol.snapshot_data import Frozen, RecordKey
from folkmoot.core.protocol.snapshot_files import FileKind, SnapshotFileEntry
from folkmoot.server.storage.disk.files import Files
from folkmoot.server.storage.snapshots.snapshot_blocks import (
    BLOCK_BYTES,
    ENTRY_BYTES,
    RECORD_HEAD_BYTES,
    ItemsBlock,
    Record,
    encode_items,
    encode_records,
    fits_behind,
)
from folkmoot.server.storage.snapshots.snapshot_file import (
    LIVENESS,
    SnapshotFileWriter,
    SpaceCheck,
    file_name,
    read_records,
)
from folkmoot.server.storage.snapshots.snapshot_store import SnapshotStore
from folkmoot.server.storage.snapshots.stored_snapshot import ItemsFile

_SYNC_BYTES = 1 << 20
"""Output is synced in portions of about this size, to limit how long it delays the log's syncs."""


class ItemsOutput:
    """Writes entries to a sequence of items files.

    - Entries arrive in index order, so the files' index ranges ascend without overlap.
    - The files in `files` are complete and synced, but their directory is not. After `cut`, they
      contain every entry added so far.
    """

    def __init__(
        self,
        files: Files,
        store: SnapshotStore,
        owner: tuple[bytes, int],
        file_bytes: int,
        check_space: SpaceCheck = None,
    ) -> None:
        self.files: list[ItemsFile] = []
        self.written_bytes = 0
        """Bytes of finished blocks so far."""
        self._disk = files
        self._store = store
        self._owner = owner
        self._check_space = check_space
        self._file_bytes = file_bytes
        self._block = ItemsBlock.empty()
        self._block_bytes = 0
        self._writer: SnapshotFileWriter | None = None
        self._open_file: ItemsFile
        self._last_index = 0

    def extend(self, more: ItemsBlock) -> None:
        """Add the entries of a block."""
        if not more:
            return
        if not fits_behind(self._block, more.indexes[-1], more.times[-1]):
            self._end_block()
        self._block.extend(more)
        self._block_bytes += sum(map(len, more.operations)) + ENTRY_BYTES * len(more)
        if self._block_bytes >= BLOCK_BYTES:
            self._end_block()

    def flush(self) -> None:
        """Write the finished blocks, and close the file if it has reached its target size."""
        if self._writer is not None:
            self._writer.flush(_SYNC_BYTES)
            if self._writer.size_bytes >= self._file_bytes:
                self._end_file(self._last_index)

    def cut(self, last_index: int) -> None:
        """Close any open file with a range ending at `last_index`. The next starts after it."""
        self._end_block()
        if self._writer is not None:
            self._end_file(last_index)
        self._last_index = last_index

    def _end_block(self) -> None:
        block = self._block
        if not block:
            return
        if self._writer is None:
            first_index = self._last_index + 1
            self._writer = SnapshotFileWriter(
                self._disk,
                FileKind.ITEMS,
                self._store.begin_file(FileKind.ITEMS),
                first_index,
                self._owner,
                self._check_space,
            )
            self._open_file = ItemsFile(self._writer.entry(0))
        data = encode_items(block)
        self._writer.append(data)
        self._open_file.add(block)
        self._last_index = block.indexes[-1]
        self.written_bytes += len(data)
        self._block, self._block_bytes = ItemsBlock.empty(), 0

    def _end_file(self, last_index: int) -> None:
        assert self._writer is not None, f"no file to end at {last_index}"
        self._open_file.entry = self._writer.close(last_index)
        self.files.append(self._open_file)
        self._writer = None


_RUN_COUNT = 1024
"""The number of changed records that are sorted in one step."""


def write_state(
    files: Files,
    store: SnapshotStore,
    frozen: Frozen,
    items_files: Sequence[ItemsFile],
    owner: tuple[bytes, int],
    check_space: SpaceCheck = None,
) -> Iterator[tuple[int, SnapshotFileEntry | None]]:
    """Write the state file: the snapshot's records, and the liveness of its items files.

    Records are sorted by (kind, id), so one pass merges the changes with the previous state file.
    Yields (bytes so far, None) after each step, and finally (size, the file's manifest entry).
    """
    file_id = store.begin_file(FileKind.STATE)
    writer = SnapshotFileWriter(files, FileKind.STATE, file_id, 1, owner, check_space)
    block: list[Record] = []
    size_bytes = 0
    for record in _all_records(_old_records(files, store), frozen.records, items_files):
        if record is not None:
            block.append(record)
            size_bytes += RECORD_HEAD_BYTES + len(record[2])
        if size_bytes >= BLOCK_BYTES:
            writer.append(encode_records(block))
            block, size_bytes = [], 0
            writer.flush(_SYNC_BYTES)
            yield writer.size_bytes, None
        elif record is None:
            yield writer.size_bytes, None
    if block:
        writer.append(encode_records(block))
    yield writer.size_bytes, writer.close(frozen.index)


def _all_records(
    old: Iterator[list[Record]],
    changes: Mapping[RecordKey, bytes | None],
    items_files: Sequence[ItemsFile],
) -> Iterator[Record | None]:
    """Yield the merged records in order, and None wherever the caller should end a step."""
    runs: list[list[RecordKey]] = []
    keys = list(changes)
    for start in range(0, len(keys), _RUN_COUNT):
        chunk = keys[start : start + _RUN_COUNT]
        runs.append(sorted(key for key in chunk if changes[key] is not None))
        yield None
    new = _new_records(heapq.merge(*runs), changes)
    one = next(new, None)
    for block in old:
        for record in block:
            while one is not None and one[:2] < record[:2]:
                yield one
                one = next(new, None)
            if record[:2] not in changes:
                yield record
        yield None
    while one is not None:
        yield one
        one = next(new, None)
    for items in items_files:
        yield LIVENESS, items.entry.first_index, items.liveness()
        yield None


def _new_records(
    keys: Iterator[RecordKey], changes: Mapping[RecordKey, bytes | None]
) -> Iterator[Record]:
    for key in keys:
        data = changes[key]
        assert data is not None, f"record {key} was deleted"
        yield (*key, data)


def _old_records(files: Files, store: SnapshotStore) -> Iterator[list[Record]]:
    """Yield the records of the previous state file, except its liveness records."""
    if not store.entries:
        return
    state = store.entries[0]
    for block in read_records(files, file_name(state.kind, state.file_id), state):
        yield [record for record in block if record[0] < LIVENESS]
