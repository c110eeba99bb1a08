"""Tracks a member's current snapshot files, and deletes replaced ones.

A compaction may replace a file while it is being sent to a follower or saved in a backup. Readers
therefore pin their files. A replaced file is deleted by the first `sweep` after its last pin is
released (bug E14), or at the next start. `pin` and `unpin` are safe in any thread.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence

from folkmoot.core.diagnostics.status import SnapshotFilesStatus
from folkmoot.core.protocol.snapshot_files import FileKind, SnapshotFileEntry
from folkmoot.runtime import data_layout, native
from folkmoot.server.storage.disk.files import Files, own_names
from folkmoot.server.storage.metadata.manifest import Manifest
from folkmoot.server.storage.snapshots.snapshot_file import file_name, read_header
from folkmoot.server.storage.snapshots.stored_snapshot import ItemsFile, StoredSnapshot, file_names


class SnapshotStore:
    """The snapshot files of one data directory.

    - `entries` are the files that the manifest lists, with the state file first. `items_files`
      describes the others, once the snapshot has been loaded or replaced.
    - A file is deleted only when it is neither listed nor pinned.
    """

    def __init__(self, files: Files, manifest: Manifest) -> None:
        self._files = files
        self._lock = native.Lock()
        self._pins: dict[str, int] = {}
        self._obsolete: set[str] = set()
        self._begun: list[str] = []
        """The files of the running compaction, which the manifest does not list yet."""
        self.temporary_bytes = 0
        """The size of the running compaction's output, or of the files it has just replaced."""
        self.entries = manifest.files
        self.key_ids: dict[SnapshotFileEntry, str] = {}
        """Each listed file's key ID, or "" if unencrypted. The dict is replaced, never mutated."""
        self._find_keys()
        self.items_files: list[ItemsFile] = []
        self.is_loaded = not self.entries
        highest = max((entry.file_id for entry in self.entries), default=0)
        self._ids = itertools.count(highest + 1)

    def new_id(self) -> int:
        """Return an unused file ID. Safe in any thread.

        The ID of a file that the manifest never listed may be reused after a restart.
        """
        return next(self._ids)

    def begin_file(self, kind: FileKind) -> int:
        """Return the id of a file that a compaction is about to write."""
        file_id = self.new_id()
        self._begun.append(file_name(kind, file_id))
        return file_id

    def read_back(self) -> StoredSnapshot:
        """Return a reader of the current snapshot. Pass it to `loaded` once it is exhausted."""
        return StoredSnapshot(self._files, self.entries)

    def loaded(self, source: StoredSnapshot) -> None:
        """Adopt the per-file liveness that `source` collected while it was read."""
        assert source.is_read, f"{file_names(self.entries)} were not read to the end"
        self.items_files = source.items_files
        self.is_loaded = True

    def replace(self, entries: Sequence[SnapshotFileEntry], items_files: list[ItemsFile]) -> None:
        """Switch to the files that the manifest now lists, and leave the old ones for `sweep`."""
        kept = set(file_names(entries))
        old = zip(file_names(self.entries), self.entries, strict=True)
        replaced = {name: entry.end for name, entry in old if name not in kept}
        with self._lock:
            self._obsolete.update(replaced)
            self.temporary_bytes = sum(replaced[name] for name in replaced.keys() - self._pins)
        self.entries, self.items_files, self.is_loaded = tuple(entries), items_files, True
        self._begun.clear()
        self._find_keys()

    def _find_keys(self) -> None:
        found = {entry: self.key_ids.get(entry, "") for entry in self.entries}
        if self._files.keyring.keys:
            for entry, name in zip(self.entries, file_names(self.entries), strict=True):
                if entry not in self.key_ids:
                    found[entry] = read_header(self._files, name).cipher.key_id
        self.key_ids = found

    def stale(self) -> set[SnapshotFileEntry]:
        """Return the listed files that lack the current key. Safe in any thread."""
        current_id = self._files.keyring.current_id
        return {entry for entry, key_id in self.key_ids.items() if key_id != current_id}

    def stale_among(self, items_files: Sequence[ItemsFile], erase_index: int) -> set[int]:
        """Return the positions of the files to rewrite however little space that frees.

        They lack the current key, or may hold data that was deleted at or before `erase_index`.
        Safe in any thread.
        """
        stale = self.stale()
        return {
            at
            for at, one in enumerate(items_files)
            if one.entry in stale or one.clean_index < erase_index
        }

    def unerased_files(self, index: int) -> int:
        """Count the files that may hold data deleted at or before `index`. Safe in any thread."""
        return sum(one.clean_index < index for one in self.items_files)

    def abandon(self) -> None:
        """Leave the files of the running compaction for the next `sweep` to delete."""
        with self._lock:
            self._obsolete.update(self._begun)
        self._begun.clear()

    def pin(self, entries: Sequence[SnapshotFileEntry]) -> None:
        """Protect these files from deletion until a matching `unpin`. Pins are counted."""
        with self._lock:
            for name in file_names(entries):
                self._pins[name] = self._pins.get(name, 0) + 1

    def pinned_among(self, files: Sequence[ItemsFile]) -> set[int]:
        """Return the positions of the files that a reader has pinned."""
        with self._lock:
            return {at for at, one in enumerate(files) if one.name in self._pins}

    def unpin(self, entries: Sequence[SnapshotFileEntry]) -> None:
        """Release one pin on each file. `sweep` deletes replaced files that have no pins left."""
        with self._lock:
            for name in file_names(entries):
                self._pins[name] -= 1
                if not self._pins[name]:
                    del self._pins[name]

    def sweep(self) -> None:
        """Remove the files that are neither listed nor pinned."""
        with self._lock:
            free = sorted(self._obsolete - set(self._pins))
            self._obsolete.difference_update(free)
        # On a full disk, a compaction may have registered a file and then failed to create it.
        present = {
            f"{data_layout.SNAPSHOT_DIR}/{name}"
            for name in own_names(self._files, data_layout.SNAPSHOT_DIR)
        }
        for name in free:
            if name in present:
                self._files.unlink(name)
        if not self._begun:
            self.temporary_bytes = 0

    @property
    def size_bytes(self) -> int:
        """Bytes of all listed files."""
        return sum(entry.end for entry in self.entries)

    @property
    def state_bytes(self) -> int:
        """The size of the state file, which every compaction rewrites."""
        return self.entries[0].end if self.entries else 0

    def status(self) -> SnapshotFilesStatus:
        """Return the snapshot's part of the status report."""
        return {
            "snapshot_files": len(self.entries),
            "snapshot_bytes": self.size_bytes,
            "live_entries": sum(one.live_count for one in self.items_files),
            "live_bytes": sum(one.live_bytes for one in self.items_files),
        }


def leftovers(files: Files, manifest: Manifest) -> tuple[list[str], list[str]]:
    """Return the files in `prefix/` that are not listed, and those listed that are missing."""
    listed = {file_name(entry.kind, entry.file_id) for entry in manifest.files}
    present = {
        f"{data_layout.SNAPSHOT_DIR}/{name}" for name in own_names(files, data_layout.SNAPSHOT_DIR)
    }
    return sorted(present - listed), sorted(listed - present)
