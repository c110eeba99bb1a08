"""Stores a snapshot as it arrives from another member, and resumes the transfer after a crash.

`core/snapshot/receiver.py` requests the data. The snapshot takes effect only when `LogStore`
installs it in the manifest. Use this module from one thread at a time.

    incoming/TABLE                            the archive's table, durable before the first file
    incoming/3-0000000017-9f3a22c1.part       file 17 of node 3, partly received
    incoming/3-0000000018-00c1d204.whole      file 18 of node 3, complete and durable

- A file is named by the node that created it, its ID there and its final checksum. If the table
  changes, because of a compaction or an election, files that both tables list are kept, and only
  the missing data is sent.
- After a crash, a partial file resumes from the end of its valid records.
- Installation moves the files to `prefix/` before the manifest lists them. If a crash comes in
  between, the next start moves them back.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import attrs

from folkmoot.core.errors import RemoteProtocolError, StorageCorrupt
from folkmoot.core.protocol.snapshot_files import (
    ArchiveFile,
    ArchiveTable,
    SnapshotFileEntry,
    archive_id,
)
from folkmoot.runtime import data_layout
from folkmoot.server.storage.disk.files import Files, own_names, remove_if_present, write_and_rename
from folkmoot.server.storage.keyring import KeyMissing
from folkmoot.server.storage.snapshots.snapshot_file import file_name, read_header, verified_bytes
from folkmoot.server.storage.snapshots.snapshot_store import SnapshotStore
from folkmoot.server.storage.snapshots.stored_snapshot import StoredSnapshot

SUBDIR = data_layout.INCOMING_DIR
_SYNC_BYTES = 4 << 20
_COPY_BYTES = 1 << 20


def _name(one: ArchiveFile) -> str:
    origin, file_id, chain = one.identity
    return f"{SUBDIR}/{origin}-{file_id:010d}-{chain:08x}"


def _part(one: ArchiveFile) -> str:
    return f"{_name(one)}.part"


def _whole(one: ArchiveFile) -> str:
    return f"{_name(one)}.whole"


class Incoming:
    """The received part of a snapshot archive.

    - The first `received[n]` bytes of file n have been written.
    - A `.whole` file is durable and has the size given in the table, but is verified only when it
      is read back. The snapshot is complete when all files are whole.
    """

    def __init__(self, files: Files, compaction_index: int) -> None:
        """Resume a previous run's transfer, if its snapshot is newer than `compaction_index`."""
        self._files = files
        self._unsynced = 0
        self.table: ArchiveTable | None = None
        self.id = b""
        self.received: list[int] = []
        self.source: StoredSnapshot | None = None
        """The reader of the complete snapshot, once `read_back` has been called."""
        encoded = _read_table(files)
        table = None if encoded is None else _decoded(encoded)
        if encoded is None or table is None or table.point.index <= compaction_index:
            # The table is obsolete, missing or corrupt. No acknowledged data depends on these
            # files.
            self.discard()
        else:
            self._switch_table(table, encoded, {})
            if files.keyring.keys:
                self._drop_stale(table)

    def _drop_stale(self, table: ArchiveTable) -> None:
        """Delete files without the current key, which would linger if no transfer resumes."""
        for number, one in enumerate(table.files):
            if not self.received[number]:
                continue
            name = _whole(one) if self.received[number] == one.entry.end else _part(one)
            try:
                key_id = read_header(self._files, name).cipher.key_id
            except (StorageCorrupt, KeyMissing):
                key_id = ""
            if key_id != self._files.keyring.current_id:
                self.drop(number)

    @property
    def received_bytes(self) -> int:
        """The number of bytes received so far."""
        return sum(self.received)

    @property
    def missing_bytes(self) -> int:
        """The number of bytes still to be received."""
        return 0 if self.table is None else self.table.size_bytes - self.received_bytes

    def begin(self, encoded: bytes) -> None:
        """Start receiving the archive with this table, reusing any of its data already received.

        Raises RemoteProtocolError, and changes nothing, if `encoded` is not a valid table.
        """
        table = ArchiveTable.decode(encoded)
        if archive_id(encoded) == self.id:
            return
        remove_if_present(self._files, data_layout.NEW_INCOMING_TABLE)
        # On a full disk, free the space now: there may be no later transfer to clean up.
        write_and_rename(
            self._files,
            data_layout.INCOMING_TABLE,
            encoded,
            data_layout.NEW_INCOMING_TABLE,
            remove_if_full=True,
        )
        known = {}
        if self.table is not None:
            known = dict(zip(map(_name, self.table.files), self.received, strict=True))
        # Reset first, so that the next call rescans the files if a full disk interrupts this one.
        self.table, self.id, self.received, self.source = None, b"", [], None
        self._switch_table(table, encoded, known)

    def gap(self) -> tuple[int, int, int] | None:
        """Return the next missing range as (file number, offset, size), or None if complete."""
        assert self.table is not None, "no archive is being received"
        for number, one in enumerate(self.table.files):
            if self.received[number] < one.entry.end:
                return number, self.received[number], one.entry.end - self.received[number]
        return None

    def write(self, file_number: int, offset: int, data: bytes) -> bool:
        """Append a chunk to a file. Return False if it is empty, out of order or too long."""
        assert self.table is not None, "no archive is being received"
        one = self.table.files[file_number]
        if offset != self.received[file_number] or offset + len(data) > one.entry.end or not data:
            return False
        name = _part(one)
        if not offset:
            remove_if_present(self._files, name)
            self._files.create(name)
            self._files.sync_dir(SUBDIR)
        self._files.write(name, offset, data)
        self.received[file_number] += len(data)
        self._unsynced += len(data)
        if self.received[file_number] == one.entry.end:
            self._complete(one)
        elif self._unsynced >= _SYNC_BYTES:
            self._files.sync(name)
            self._unsynced = 0
        return True

    def drop(self, file_number: int) -> None:
        """Delete the received data of one file."""
        assert self.table is not None, "no archive is being received"
        one = self.table.files[file_number]
        remove_if_present(self._files, _part(one))
        remove_if_present(self._files, _whole(one))
        self.received[file_number] = self._unsynced = 0

    def check(self) -> list[int]:
        """Verify the complete files, delete the damaged ones, and return their numbers."""
        assert self.table is not None, "no archive is being received"
        damaged = []
        for number, one in enumerate(self.table.files):
            if self.received[number] == one.entry.end and not self._is_intact(one):
                self.drop(number)
                damaged.append(number)
        self.source = None
        return damaged

    def _is_intact(self, one: ArchiveFile) -> bool:
        try:
            return verified_bytes(self._files, _whole(one), one.entry) == one.entry.end
        except StorageCorrupt:
            return False

    def read_back(self) -> StoredSnapshot:
        """Return the complete snapshot as a source. Reading it verifies every byte."""
        assert self.table is not None, "no archive is being received"
        assert self.gap() is None, f"read back with {self.gap()} missing"
        entries = [one.entry for one in self.table.files]
        self.source = StoredSnapshot(
            self._files, entries, [_whole(one) for one in self.table.files]
        )
        return self.source

    def move(self, store: SnapshotStore) -> list[SnapshotFileEntry]:
        """Move the files to the snapshot folder, and return their entries for the manifest."""
        assert self.table is not None, "no archive is being received"
        assert self.source is not None, "moved before it was read back"
        assert self.source.is_read, "moved before all of it was read back"
        entries = []
        for one in self.table.files:
            entry = attrs.evolve(one.entry, file_id=store.new_id())
            self._files.rename(_whole(one), file_name(entry.kind, entry.file_id))
            entries.append(entry)
        for items, entry in zip(self.source.items_files, entries[1:], strict=True):
            items.entry = entry
        self._files.sync_dir(data_layout.SNAPSHOT_DIR)
        self._files.sync_dir(SUBDIR)
        return entries

    def discard(self) -> None:
        """Delete the table and all received files."""
        for name in own_names(self._files, SUBDIR):
            self._files.unlink(f"{SUBDIR}/{name}")
        self.table, self.id, self.received, self.source = None, b"", [], None

    def discard_to(self, compaction_index: int) -> None:
        """Discard the transfer if the local snapshot, at `compaction_index`, makes it obsolete.

        This happens if a previous run began the transfer, and the member then caught up from the
        log. A snapshot that is being read back is left for its reader to discard.
        """
        is_obsolete = self.table is not None and self.table.point.index <= compaction_index
        if is_obsolete and self.source is None:
            self.discard()

    def _switch_table(self, table: ArchiveTable, encoded: bytes, known: Mapping[str, int]) -> None:
        """Switch to a durable table. `known` gives the sizes of files that need no rescan."""
        names = {_name(one) for one in table.files}
        for name in own_names(self._files, SUBDIR):
            path = f"{SUBDIR}/{name}"
            if path != data_layout.INCOMING_TABLE and path.rpartition(".")[0] not in names:
                self._files.unlink(path)
        present = {f"{SUBDIR}/{name}" for name in own_names(self._files, SUBDIR)}
        self.received = [self._present_bytes(one, present, known) for one in table.files]
        self.table, self.id, self.source = table, archive_id(encoded), None

    def _present_bytes(self, one: ArchiveFile, present: set[str], known: Mapping[str, int]) -> int:
        """Return how many bytes of a file have already been received."""
        if _name(one) in known:
            return known[_name(one)]
        if _whole(one) in present:
            if self._files.size(_whole(one)) == one.entry.end:
                return one.entry.end
            self._files.unlink(_whole(one))
        return self._verified(one) if _part(one) in present else 0

    def _verified(self, one: ArchiveFile) -> int:
        """Truncate a partial file after its valid records, sync it, and return its size."""
        name = _part(one)
        try:
            size_bytes = verified_bytes(self._files, name, one.entry)
        except (StorageCorrupt, KeyMissing):  # the file can be fetched again
            size_bytes = 0
        self._files.truncate(name, size_bytes)
        # Rewrite the data. After a failed sync it may exist only in cached pages that are marked
        # clean, which another sync would skip (bug F2).
        for offset in range(0, size_bytes, _COPY_BYTES):
            data = self._files.read(name, offset, min(_COPY_BYTES, size_bytes - offset))
            self._files.write(name, offset, data)
        if size_bytes == one.entry.end:
            self._complete(one)
        else:
            self._files.sync(name)
        return size_bytes

    def _complete(self, one: ArchiveFile) -> None:
        """Sync a fully received file, and rename it from `.part` to `.whole`.

        The rename is not synced. If a power cut undoes it, the next start verifies the file again.
        """
        self._files.sync(_part(one))
        self._unsynced = 0
        self._files.release(_part(one))
        self._files.rename(_part(one), _whole(one))


def take_back(files: Files, names: Sequence[str]) -> list[str]:
    """Move the files of an interrupted installation back to `incoming/`.

    `names` are the files in `prefix/` that the manifest does not list. Returns those that were
    moved.
    """
    encoded = _read_table(files) if names else None
    table = None if encoded is None else _decoded(encoded)
    if table is None:
        return []
    wanted = {(one.origin, one.entry.file_id): one for one in table.files}
    present = files.list(SUBDIR)
    taken = []
    for name in names:
        try:
            header = read_header(files, name)
        except (StorageCorrupt, KeyMissing):
            continue
        one = wanted.get((header.node_id, header.file_id))
        if one is None or _whole(one).rpartition("/")[2] in present:
            continue
        # A received file was synced and verified before it was moved, so it must match in full.
        if verified_bytes(files, name, one.entry) == one.entry.end == files.size(name):
            files.rename(name, _whole(one))
            taken.append(name)
    if taken:
        files.sync_dir(data_layout.SNAPSHOT_DIR)
        files.sync_dir(SUBDIR)
    return taken


def _read_table(files: Files) -> bytes | None:
    return files.read(data_layout.INCOMING_TABLE) if "TABLE" in files.list(SUBDIR) else None


def _decoded(encoded: bytes) -> ArchiveTable | None:
    try:
        return ArchiveTable.decode(encoded)
    except RemoteProtocolError:
        return None
