"""Copies a data directory into memory without locking or changing it, so its server can run."""

from __future__ import annotations

from contextlib import suppress

from folkmoot.core.config import StorageConfig
from folkmoot.core.errors import StorageError, UsageError
from folkmoot.core.storage import applied_file, hard_state, known_faults, manifest, rescue_folder
from folkmoot.core.storage.files import Files
from folkmoot.core.storage.log_store import LogStore
from folkmoot.core.storage.memory import MemoryFiles

_ATTEMPTS = 5
"""An attempt fails if a compaction removes a file, or the log's writer overtakes the reader."""


def open_copy(files: Files, config: StorageConfig, entry: int | None = None) -> LogStore:
    """Open a copy of the snapshot and the log after it.

    If the snapshot already includes `entry`, the copy is made from the rescue folder. Raises
    UsageError if that has no earlier snapshot.
    """
    for _ in range(_ATTEMPTS - 1):
        with suppress(StorageError):
            return _open(files, config, entry)
    return _open(files, config, entry)


def current_manifest(files: Files) -> manifest.Manifest:
    """Read MANIFEST without syncing anything."""
    return manifest.decode_manifest(files.read(manifest.NAME), files.describe(manifest.NAME))


class _Copy(MemoryFiles):
    """Files in memory, whose errors name the originals."""

    def __init__(self, original: Files, sources: dict[str, str]) -> None:
        super().__init__(keyring=original.keyring)
        self._original, self._sources = original, sources
        for name, source in sources.items():
            self.create(name)
            self.write(name, 0, original.read(source))
            self.sync(name)

    def describe(self, name: str) -> str:
        return self._original.describe(self._sources.get(name, name))


def _open(files: Files, config: StorageConfig, entry: int | None) -> LogStore:
    found = rescue_folder.replay_manifest(current_manifest(files))
    sources = {name: name for name in rescue_folder.listed_files(found)}
    if entry is not None and entry <= found.compaction.index:
        found = _rescue_manifest(files, entry, found.compaction.index)
        sources = {one: rescue_folder.link_name(one) for one in rescue_folder.listed_files(found)}
    # These are read last, so that they cover every entry that was copied.
    small = hard_state.NAME, known_faults.NAME, applied_file.NAME
    copy = _Copy(files, sources | {name: name for name in files.list() if name in small})
    manifest.replace_manifest(copy, found)
    return LogStore(copy, config, None)


def _rescue_manifest(files: Files, entry: int, compacted: int) -> manifest.Manifest:
    kept = rescue_folder.manifests(files)
    index = rescue_folder.latest_before(kept, entry)
    if index is None:
        raise UsageError(
            f"entry {entry} is not in the log after the snapshot, which ends at entry {compacted}, "
            f"nor in {files.describe(rescue_folder.SUBDIR)}: try another member, or use a backup"
        )
    return kept[index]
