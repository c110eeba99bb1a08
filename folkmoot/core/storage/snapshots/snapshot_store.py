"""The snapshot of one member: its files, what of them lives, and who still needs old ones.

What it is: the owner of `prefix/`. It has the snapshot read back at a start (`StoredSnapshot`),
keeps what is known of each items file, and removes files that MANIFEST no longer lists once no
reader reads them. What it is not: it writes no snapshot (`compaction`), and MANIFEST is
`LogStore`'s.

Who drives it: `LogStore`. `pin`, `unpin` and `read` may be called from any thread.

A file may be under way to a follower or into a backup when a compaction replaces it. Who reads PINS
it; a replaced file goes when its last pin does (bugs E14), or at the next start.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence

from folkmoot.core.protocol.snapshot_files import FileKind, SnapshotFileEntry
from folkmoot.core.runtime import native
from folkmoot.core.storage import layout
from folkmoot.core.storage.disk.files import Files, own_names
from folkmoot.core.storage.metadata.manifest import Manifest
from folkmoot.core.storage.snapshots.snapshot_file import file_name, read_header
from folkmoot.core.storage.snapshots.stored_snapshot import ItemsFile, StoredSnapshot, file_names


class SnapshotStore:
    """The snapshot files of one directory.

    - `entries` are those that MANIFEST lists, the state file first; `items_files` stand for the
      others, and are there once the snapshot was read back, or made by a compaction.
    - A file is removed when it is neither listed nor pinned.
    """

    def __init__(self, files: Files, manifest: Manifest) -> None:
        self._files = files
        self._lock = native.Lock()
        self._pins: dict[str, int] = {}
        self._doomed: set[str] = set()
        self._begun: list[str] = []
        """Files of a compaction under way, which MANIFEST does not list yet."""
        self.temporary_bytes = 0
        """The output of the running compaction, or the files that it has just replaced."""
        self.entries = manifest.files
        self.key_ids: dict[SnapshotFileEntry, str] = {}
        """The key of each listed file, empty for a plain one. Replaced, never changed in place."""
        self._find_keys()
        self.items_files: list[ItemsFile] = []
        self.is_loaded = not self.entries
        highest = max((entry.file_id for entry in self.entries), default=0)
        self._ids = itertools.count(highest + 1)

    def new_id(self) -> int:
        """Return an id that no file has. Ids of files that were never listed may come again.

        Safe in any thread.
        """
        return next(self._ids)

    def begin_file(self, kind: FileKind) -> int:
        """Return the id of a file that a compaction is about to write."""
        file_id = self.new_id()
        self._begun.append(file_name(kind, file_id))
        return file_id

    def read_back(self) -> StoredSnapshot:
        """Return the listed snapshot as a source; `loaded` takes it when it was read to the end."""
        return StoredSnapshot(self._files, self.entries)

    def loaded(self, source: StoredSnapshot) -> None:
        """Take over what reading has found out about the files."""
        assert source.is_read, f"{file_names(self.entries)} were not read to the end"
        self.items_files = source.items_files
        self.is_loaded = True

    def replace(self, entries: Sequence[SnapshotFileEntry], items_files: list[ItemsFile]) -> None:
        """Go over to the files that MANIFEST lists now; the others go with the next `sweep`."""
        kept = set(file_names(entries))
        old = zip(file_names(self.entries), self.entries, strict=True)
        replaced = {name: entry.end for name, entry in old if name not in kept}
        with self._lock:
            self._doomed.update(replaced)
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

    def stale_among(self, items_files: Sequence[ItemsFile]) -> set[int]:
        """Return the positions of those that are stale. Safe in any thread."""
        stale = self.stale()
        return {at for at, one in enumerate(items_files) if one.entry in stale}

    def abandon(self) -> None:
        """Forget the files of a compaction under way; they go with the next `sweep`."""
        with self._lock:
            self._doomed.update(self._begun)
        self._begun.clear()

    def pin(self, entries: Sequence[SnapshotFileEntry]) -> None:
        """Keep these files until as many `unpin`s as pins have come."""
        with self._lock:
            for name in file_names(entries):
                self._pins[name] = self._pins.get(name, 0) + 1

    def pinned_among(self, files: Sequence[ItemsFile]) -> set[int]:
        """Return the positions of those that somebody reads."""
        with self._lock:
            return {at for at, one in enumerate(files) if one.name in self._pins}

    def unpin(self, entries: Sequence[SnapshotFileEntry]) -> None:
        """Let go of these files. Those that are not listed any more go with the next `sweep`."""
        with self._lock:
            for name in file_names(entries):
                self._pins[name] -= 1
                if not self._pins[name]:
                    del self._pins[name]

    def sweep(self) -> None:
        """Remove the files that are neither listed nor pinned."""
        with self._lock:
            free = sorted(self._doomed - set(self._pins))
            self._doomed.difference_update(free)
        # A disk that is full may have refused to make a file that a compaction had begun.
        present = {
            f"{layout.SNAPSHOT_DIR}/{name}" for name in own_names(self._files, layout.SNAPSHOT_DIR)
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
        """Bytes of the state file, which each compaction writes anew."""
        return self.entries[0].end if self.entries else 0

    def status(self) -> dict[str, int]:
        """Return what an operator wants to know: sizes in bytes."""
        return {
            "snapshot_files": len(self.entries),
            "snapshot_bytes": self.size_bytes,
            "live_entries": sum(one.live_count for one in self.items_files),
            "live_bytes": sum(one.live_bytes for one in self.items_files),
        }


def leftovers(files: Files, manifest: Manifest) -> tuple[list[str], list[str]]:
    """Return the files in `prefix/` that are not listed, and those listed that are missing."""
    listed = {file_name(entry.kind, entry.file_id) for entry in manifest.files}
    present = {f"{layout.SNAPSHOT_DIR}/{name}" for name in own_names(files, layout.SNAPSHOT_DIR)}
    return sorted(present - listed), sorted(listed - present)
