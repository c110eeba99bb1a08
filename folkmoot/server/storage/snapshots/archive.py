"""Exposes a snapshot as a table of files and their bytes, for a follower or a backup.

An archive is not a copy: the snapshot's files are pinned in place until it is closed. They can be
read in any order, from any thread.

The table identifies each file by the node that created it, its ID on that node, its size and its
final checksum. The archive's ID is a hash of the table. Equal IDs therefore mean equal contents,
and a file that appears in two tables need not be sent twice.
"""

from __future__ import annotations

import attrs

from folkmoot.core.protocol.snapshot_files import ArchiveFile, ArchiveTable, archive_id
from folkmoot.server.storage.damage import Damage
from folkmoot.server.storage.disk.files import Files
from folkmoot.server.storage.log.segment import corrupt
from folkmoot.server.storage.metadata.manifest import Manifest
from folkmoot.server.storage.snapshots.snapshot_file import file_name, read_blocks, read_header
from folkmoot.server.storage.snapshots.snapshot_store import SnapshotStore


class Archive:
    """A snapshot that is open for reading.

    - Its files remain readable until `close`, even if a compaction replaces them.
    """

    def __init__(
        self, files: Files, store: SnapshotStore, manifest: Manifest, damage: Damage | None = None
    ) -> None:
        """Pin the manifest's snapshot, which must exist and not be replaced during this call.

        Each file that turns out to be corrupt is recorded in `damage`.
        """
        assert manifest.files, "an archive of a snapshot that does not exist"
        self._files = files
        self._store = store
        self._entries = manifest.files
        self._names = [file_name(entry.kind, entry.file_id) for entry in self._entries]
        self._damage = damage or Damage(files.describe(""))
        self._headers = []
        for name in self._names:
            with self._damage.reading(name):
                self._headers.append(read_header(files, name))
        store.pin(self._entries)
        keys, ciphers = files.keyring.keys, [header.cipher for header in self._headers]
        self.public_key = str(keys[-1].public) if keys else ""
        """The default public key for encrypting a backup, or "" if there is no keyring."""
        self.file_keys = [[one.stamp, one.key] for one in ciphers if one.stamp]
        """The stamp and derived key of each encrypted file. These keys decrypt no other files."""
        self.table = ArchiveTable(
            manifest.cluster_id,
            manifest.epoch,
            manifest.compaction,
            tuple(self._table_entry(at) for at in range(len(self._entries))),
        )
        self.encoded = self.table.encode()
        self.id = archive_id(self.encoded)
        self.is_open = True

    def read(self, file_number: int, offset: int, size_bytes: int) -> bytes:
        """Read up to `size_bytes` from the file at position `file_number` in the table.

        Verifying the bytes is left to the receiver. Raises StorageCorrupt if the file is truncated.
        """
        name, end = self._names[file_number], self._entries[file_number].end
        with self._damage.reading(name):
            data = self._files.read(name, offset, size_bytes)
            if len(data) != min(size_bytes, end - offset):
                why = f"the file ends here, but should have {end} bytes"
                raise corrupt(self._files.describe(name), offset + len(data), why)
        return data

    def check(self, file_number: int) -> None:
        """Verify a whole file. Raises StorageCorrupt."""
        name = self._names[file_number]
        with self._damage.reading(name):
            for _ in read_blocks(self._files, name, self._entries[file_number]):
                pass
        self._damage.clear(name)

    def close(self) -> None:
        """Unpin the files. Idempotent."""
        if self.is_open:
            self.is_open = False
            self._store.unpin(self._entries)

    def _table_entry(self, at: int) -> ArchiveFile:
        """Return a file's table entry, with the original node and file IDs from its header."""
        header = self._headers[at]
        return ArchiveFile(header.node_id, attrs.evolve(self._entries[at], file_id=header.file_id))
