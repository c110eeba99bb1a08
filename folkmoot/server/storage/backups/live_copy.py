"""Copies a data directory into memory without locking or changing it, so its server can run."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import chain, islice
from typing import TypeVar

from folkmoot.core.config import StorageConfig
from folkmoot.core.errors import StorageError, UsageError
from folkmoot.core.protocol.batch import Batch
from folkmoot.core.protocol.log_write import Write
from folkmoot.runtime import data_layout
from folkmoot.server.storage.backups import rescue_folder
from folkmoot.server.storage.disk.files import Files
from folkmoot.server.storage.disk.memory import MemoryFiles
from folkmoot.server.storage.log.past_log import Part, batches_in
from folkmoot.server.storage.log.segment import Segment
from folkmoot.server.storage.log_store import LogStore
from folkmoot.server.storage.metadata import manifest
from folkmoot.server.storage.recovery import start_segment
from folkmoot.server.storage.snapshots.stored_snapshot import file_names

_WRITE_BATCHES = 1024
_ATTEMPTS = 10
"""An attempt fails if a compaction removes a file, or the log's writer overtakes the reader."""


T = TypeVar("T")


def open_copy(files: Files, config: StorageConfig, entry: int | None = None) -> LogStore:
    """Open a copy of the snapshot and the log after it.

    If the snapshot already includes `entry`, the copy is made from the rescue folder. Raises
    UsageError if that has no earlier snapshot.
    """
    return _with_retries(lambda: _open(files, config, entry))


def open_from(files: Files, config: StorageConfig, point: int) -> LogStore:
    """Open a copy of one of the `restore_points`, with all of the log after it."""
    return _with_retries(lambda: _open_whole(files, config, point + 1))


def restore_points(files: Files) -> list[int]:
    """Return the indexes of the snapshots from which the log is complete, oldest first."""

    def read() -> list[int]:
        current = current_manifest(files)
        return [*sorted(_read_past(files, current)[0]), current.compaction.index]

    return _with_retries(read)


def compacted_batches(files: Files, first_index: int) -> Iterator[Batch]:
    """Return the rescue folder's log, starting with the part that contains `first_index`."""

    def read() -> Iterator[Batch]:
        return _read_parts(files, _read_past(files, current_manifest(files))[1], first_index)

    return _with_retries(read)


def _with_retries(read: Callable[[], T]) -> T:
    for _ in range(_ATTEMPTS - 1):
        with suppress(StorageError):
            return read()
    return read()


def current_manifest(files: Files) -> manifest.Manifest:
    """Read MANIFEST without syncing anything."""
    return manifest.decode_manifest(
        files.read(data_layout.MANIFEST), files.describe(data_layout.MANIFEST)
    )


class _Copy(MemoryFiles):
    """Files in memory, whose errors name the originals."""

    def __init__(self, original: Files, sources: dict[str, str]) -> None:
        super().__init__(keyring=original.keyring)
        self._original, self._sources = original, sources
        for name, source in sources.items():
            self.create(name)
            self.write(name, 0, original.read(source))

    def describe(self, name: str) -> str:
        return self._original.describe(self._sources.get(name, name))


def _open(files: Files, config: StorageConfig, entry: int | None) -> LogStore:
    if entry is not None and entry <= current_manifest(files).compaction.index:
        for_faults = rescue_folder.manifests(files)
        if (index := rescue_folder.latest_before(for_faults, entry)) is not None:
            store = _open_listed(files, config, for_faults[index], rescue_folder.link_name)
            if entry <= store.last_index:
                return store
    return _open_whole(files, config, entry)


def _open_whole(files: Files, config: StorageConfig, entry: int | None) -> LogStore:
    """Open the latest snapshot before `entry` whose following log is complete."""
    current = rescue_folder.replay_manifest(current_manifest(files))
    if entry is None or entry > current.compaction.index:
        return _open_listed(files, config, current)
    points, parts = _read_past(files, current)
    if (index := rescue_folder.latest_before(points, entry)) is None:
        first = min(points, default=current.compaction.index) + 1
        raise UsageError(
            f"entry {entry} is not in the log after the snapshot, nor in "
            f"{files.describe(data_layout.RESCUE_DIR)}: the earliest entry here is {first}, so try "
            "another member, or use a backup"
        )
    compacted = _read_parts(files, parts, index + 1)
    recent = _open_listed(files, config, current).batches(current.compaction.index + 1)
    return _open_past(files, config, points[index], chain(compacted, recent))


def _open_listed(
    files: Files,
    config: StorageConfig,
    found: manifest.Manifest,
    source: Callable[[str], str] = str,
) -> LogStore:
    sources = {name: source(name) for name in rescue_folder.listed_files(found)}
    return LogStore(_copy(files, found, sources), config, None)


def _open_past(
    files: Files, config: StorageConfig, point: manifest.Manifest, log: Iterator[Batch]
) -> LogStore:
    """Open an earlier snapshot, and write the log that followed it into new segments."""
    copy = _copy(
        files, point, {one: rescue_folder.link_name(one) for one in file_names(point.files)}
    )
    owner = point.directory_id, point.node_id
    start_segment(
        copy, Segment(point.segments[0], 0, 0, 0, *owner, config.segment_bytes, copy.keyring)
    )
    store = LogStore(copy, config, None)
    while batches := list(islice(log, _WRITE_BATCHES)):
        store.commit([Write(store.sync() + 1, batches=batches)])
    return store


def _copy(files: Files, found: manifest.Manifest, sources: dict[str, str]) -> _Copy:
    # These are read last, so that they cover every entry that was copied.
    small = data_layout.NEEDED_FOR_REPLAY
    copy = _Copy(files, sources | {name: name for name in files.list() if name in small})
    manifest.replace_manifest(copy, found)
    return copy


def _read_past(
    files: Files, current: manifest.Manifest
) -> tuple[dict[int, manifest.Manifest], list[Part]]:
    """Read the restore points and their log twice, as a concurrent change can look like a gap."""
    past = rescue_folder.read_past(files, current)
    if past != rescue_folder.read_past(files, current_manifest(files)):
        raise StorageError(f"{files.describe('')} was compacted while it was read: try again")
    return past


def _read_parts(files: Files, parts: Iterable[Part], first_index: int) -> Iterator[Batch]:
    """Read the files at once, before the server can replace them, and decode them lazily."""
    names = {
        one: rescue_folder.link_name(one.name) for one in parts if one.last_index >= first_index
    }
    return chain.from_iterable(
        [
            batches_in(files, one, files.read(name), files.describe(name))
            for one, name in names.items()
        ]
    )
