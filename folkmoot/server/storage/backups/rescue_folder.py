"""The folder `rescue`, which preserves earlier states through compaction.

It holds restore points. Each is a manifest, named after the index S of its snapshot, with hard
links to the files of that snapshot and to the log that follows it:

    S.manifest   is kept for a broken resource. It lists the segments up to the failure.
    S-KEY.past   is kept for a while, to undo a mistake. Its log is in the parts (`past_log.py`).

In this module, "the past" means the restore points of the second kind together with their log.

A manifest is written after its links are durable, and removed before them. A file that no restore
point needs is removed. Recovery never reads the folder.
"""

from __future__ import annotations

import math
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import takewhile

import attrs

from folkmoot.core.budget.disk import WEEK_MS, DiskSpace
from folkmoot.core.config import StorageConfig
from folkmoot.core.errors import StorageCorrupt, StorageError
from folkmoot.runtime import data_layout
from folkmoot.runtime.loggers import server as log
from folkmoot.server.storage.disk.files import Files, own_names, replace_file
from folkmoot.server.storage.log.past_log import Part, key_label, parts_up_to
from folkmoot.server.storage.log.segment import segment_name
from folkmoot.server.storage.metadata.manifest import (
    Manifest,
    SegmentEntry,
    decode_manifest,
    encode_manifest,
)
from folkmoot.server.storage.snapshots.stored_snapshot import file_names

SUBDIR = data_layout.RESCUE_DIR
SMALL_PARTS_MAX = 8
"""This many small parts in a row are concatenated."""
_SMALL_PARTS_PER_SEGMENT = 8
_SHRINK_STEPS = 8
"""The log between two restore points is limited to the past's space divided by this number, so that
dropping the oldest point on a small disk leaves later ones.
"""
_FOR_FAULT = re.compile(data_layout.FAULT_MANIFEST_PATTERN)
_FOR_PAST = re.compile(data_layout.PAST_MANIFEST_PATTERN)


class RescueFolder:
    """Maintains a server's folder. A StorageError from any method leaves the log usable.

    Each method takes the `current` manifest, whose snapshot must not be replaced meanwhile.
    """

    def __init__(self, files: Files, config: StorageConfig) -> None:
        self._files, self._config = files, config
        self._for_faults = manifests(files)
        self._for_past: dict[int, Manifest] = {}
        self._parts: list[Part] = []
        self._sizes: dict[str, int] = {}
        self._key: str | None = None
        """The encryption key label in the names of `.past` files, or None if none are kept."""
        self._has_warned = False
        self.fault_bytes = self._measure_faults()
        """The size of the files for broken resources, including those that are still in use."""
        self.past_bytes = 0
        """The size of the files for `.past` restore points, excluding the current snapshot's."""

    def keep_faults(self, current: Manifest, indexes: Collection[int], committed: int) -> None:
        """Keep what is needed to replay up to these failures, and nothing for other failures.

        Segments after the entry `committed` are left out, because they may still be truncated.
        """
        try:
            if any(index > current.compaction.index for index in indexes):
                self._add_for_fault(replay_manifest(current, committed + 1))
        finally:
            needed = {latest_before(self._for_faults, index) for index in indexes}
            self._for_faults = {i: one for i, one in self._for_faults.items() if i in needed}
            self._sweep(current)

    def keep_past(self, current: Manifest, *, is_wanted: bool) -> None:
        """Load and maintain the `.past` restore points, or delete them if not `is_wanted`.

        Files that lack the current key are removed, as are those before a gap in the log.
        """
        self._key = key_label(self._files.keyring.current_id) if is_wanted else None
        self._for_past, self._parts = {}, []
        if self._key is not None:
            names = [name for name in self._files.list(SUBDIR) if f"-{self._key}." in name]
            self._for_past, self._parts = read_past(self._files, current, names)
        self._sweep(current)

    def extend_past(self, current: Manifest, index: int, bytes_max: int) -> None:
        """Preserve the log up to `index`. Call this before installing the snapshot at that index.

        `bytes_max` is the space that the past may take. If there is none, all `.past` restore
        points are dropped instead.
        """
        if self._key is None or index == current.compaction.index:
            return
        key = key_label(self._files.keyring.current_id)
        follows = self._parts and self._parts[-1].last_index == current.compaction.index
        if key != self._key or not follows:
            self.keep_past(current, is_wanted=True)
        try:
            if bytes_max > 0:
                self._add_past(current, index, key, bytes_max)
            else:
                self._for_past, self._parts = {}, []
        finally:
            self._sweep(current)

    def shrink_past(self, current: Manifest, bytes_max: int) -> None:
        """Drop the oldest restore points until `past_bytes` is at most `bytes_max`."""
        if not self._for_past:
            return
        self._sweep(current)  # counts the snapshot files that a compaction has just replaced
        if self.past_bytes > bytes_max and not self._has_warned:
            self._has_warned = True
            log.warning(
                "this member drops its oldest restore points: they need %d bytes, but its disk "
                "can spare only %d. Free some space if `--before` must reach further back",
                self.past_bytes,
                max(bytes_max, 0),
            )
        while self._for_past and self.past_bytes > bytes_max:
            self._drop_before(min(self._for_past) + 1)
            self._sweep(current)

    def expire_past(self, current: Manifest, log_time: int) -> None:
        """Drop the restore points that only the states before `log_time` need."""
        points = (one.compaction for one in (*self._for_past.values(), current))
        self._drop_before(max((one.index for one in points if one.log_time < log_time), default=0))
        self._sweep(current)

    def _drop_before(self, index: int) -> None:
        """Forget the restore points before `index`, and the log that only they need."""
        self._for_past = {i: one for i, one in self._for_past.items() if i >= index}
        oldest = min(self._for_past, default=math.inf)
        self._parts = [part for part in self._parts if part.first_index > oldest]

    def _add_past(self, current: Manifest, index: int, key: str, bytes_max: int) -> None:
        start, reach_bytes = current.compaction.index, self._reach_bytes(current)
        spacing_bytes = min(reach_bytes / 2, bytes_max / _SHRINK_STEPS)
        # Each week has its own restore point, so that the earlier ones can expire.
        weeks = {one.compaction.log_time // WEEK_MS for one in self._for_past.values()}
        is_new_week = current.compaction.log_time // WEEK_MS not in weeks
        if is_new_week or self._log_bytes_after(max(self._for_past)) >= spacing_bytes:
            point = replay_manifest(current, start + 1)
            self._preserve((name, link_name(name), None) for name in file_names(point.files))
            self._write(self._past_name(start), encode_manifest(point))
            self._for_past[start] = point
        self._join_small_parts()
        sealed = [one for one in current.segments if start < one.last_index <= index]
        parts = {Part(one.first_index, one.last_index, key): one for one in sealed}
        self._preserve(
            (segment_name(one.segment_id), link_name(part.name), one.end)
            for part, one in parts.items()
        )
        self._parts += parts
        far_enough = [i for i in self._for_past if self._log_bytes_after(i) >= reach_bytes]
        self._drop_before(max(far_enough, default=0))

    def _reach_bytes(self, current: Manifest) -> int:
        """Return how many bytes of log the restore points should cover.

        This is the most log that would follow the snapshot if only size triggered compaction. The
        size threshold excludes record framing, which adds up to 50%.
        """
        states = (one.files[0].end for one in (current, *self._for_past.values()) if one.files)
        threshold = max([self._config.compaction_log_bytes, *states])
        return threshold * 3 // 2 + self._config.segment_bytes

    def _log_bytes_after(self, index: int) -> int:
        return sum(self._size(part.name) for part in self._parts if part.first_index > index)

    def _join_small_parts(self) -> None:
        """Concatenate the latest parts, but never across a restore point."""
        start, limit = max(self._for_past), self._config.segment_bytes // _SMALL_PARTS_PER_SEGMENT
        latest = (part for part in reversed(self._parts) if part.first_index > start)
        small = [*takewhile(lambda part: self._size(part.name) < limit, latest)][::-1]
        if len(small) >= SMALL_PARTS_MAX:
            joined = small[0]._replace(last_index=small[-1].last_index)
            data = b"".join(self._files.read(link_name(part.name)) for part in small)
            self._write(link_name(joined.name), data)
            self._parts[-len(small) :] = [joined]

    def _preserve(self, wanted: Iterable[tuple[str, str, int | None]]) -> None:
        """Durably hard-link immutable files, each given as (name, new name, length or None).

        A file is copied instead if it exceeds that length, or if the disk has no hard links.
        """
        files = self._files
        present = set(map(link_name, files.list(SUBDIR)))
        missing = [one for one in wanted if one[1] not in present]
        for name, new, end in missing:
            if end not in (None, files.size(name)) or not _try_link(files, name, new):
                self._write(new, files.read(name, 0, end))
            elif end is not None:
                files.sync(new)  # sealing cut the file, and a power cut must not undo that
                files.release(new)
        if missing:
            files.sync_dir(SUBDIR)

    def _add_for_fault(self, manifest: Manifest) -> None:
        files = self._files
        present = set(map(link_name, files.list(SUBDIR)))
        for name in listed_files(manifest):
            if link_name(name) in present and name.startswith(data_layout.LOG_DIR):
                # Copying a directory breaks hard links, so this file may be outdated.
                files.unlink(link_name(name))
                present.remove(link_name(name))
            if link_name(name) not in present:
                files.link(name, link_name(name))
        files.sync_dir(SUBDIR)
        index = manifest.compaction.index
        replace_file(
            files, _fault_name(index), encode_manifest(manifest), data_layout.NEW_RESCUE_FILE
        )
        self._for_faults[index] = manifest

    def _write(self, name: str, data: bytes) -> None:
        DiskSpace(self._config, self._files.free_bytes()).check_compaction(len(data))
        replace_file(self._files, name, data, data_layout.NEW_RESCUE_FILE)

    def _sweep(self, current: Manifest) -> None:
        """Remove the manifests and then the files that are no longer needed."""
        files, names = self._files, self._files.list(SUBDIR)
        past = {
            link_name(name) for one in self._for_past.values() for name in file_names(one.files)
        }
        past |= {link_name(part.name) for part in self._parts}
        points = {*map(_fault_name, self._for_faults), *map(self._past_name, self._for_past)}
        needed = past | points | self._fault_links()
        found = [one for one in names if _FOR_FAULT.fullmatch(one) or _FOR_PAST.fullmatch(one)]
        unfinished = [one for one in names if link_name(one) == data_layout.NEW_RESCUE_FILE]
        for group in found, [*own_names(files, SUBDIR), *unfinished]:
            unneeded = [name for name in map(link_name, group) if name not in needed]
            for name in unneeded:
                files.unlink(name)
            if unneeded:
                files.sync_dir(SUBDIR)
        self._sizes = {name: size for name, size in self._sizes.items() if name in past}
        in_use = set(map(link_name, file_names(current.files)))
        self.past_bytes = sum(map(self._size, past - in_use))
        self.fault_bytes = self._measure_faults()

    def _fault_links(self) -> set[str]:
        return {link_name(name) for one in self._for_faults.values() for name in listed_files(one)}

    def _measure_faults(self) -> int:
        if not self._for_faults:
            return 0
        present = map(link_name, self._files.list(SUBDIR))
        return sum(map(self._files.size, self._fault_links().intersection(present)))

    def _size(self, name: str) -> int:
        """Return the cached size of an immutable file of a `.past` restore point."""
        name = link_name(name)
        if name not in self._sizes:
            self._sizes[name] = self._files.size(name)
        return self._sizes[name]

    def _past_name(self, index: int) -> str:
        return f"{SUBDIR}/{index}-{self._key}.past"


def manifests(files: Files) -> dict[int, Manifest]:
    """Return the restore points of broken resources, by the index of their snapshot."""
    return _read_manifests(files, filter(_FOR_FAULT.fullmatch, files.list(SUBDIR)))


def read_past(
    files: Files, current: Manifest, names: Sequence[str] | None = None
) -> tuple[dict[int, Manifest], list[Part]]:
    """Return the restore points whose log reaches the current snapshot, and that log.

    `names` restricts the search to some of the folder's manifests and parts.
    """
    present = files.list(SUBDIR)
    names, links = present if names is None else names, set(map(link_name, present))
    parts = parts_up_to(names, current.compaction.index)
    starts = {part.first_index - 1 for part in parts}
    points = {
        index: one
        for index, one in _read_manifests(files, filter(_FOR_PAST.fullmatch, names)).items()
        if index in starts
        and (one.directory_id, one.cluster_id) == (current.directory_id, current.cluster_id)
        and links.issuperset(map(link_name, file_names(one.files)))
    }
    oldest = min(points, default=current.compaction.index)
    return points, [part for part in parts if part.first_index > oldest]


def latest_before(kept: Mapping[int, Manifest], index: int) -> int | None:
    """Return the index of the latest kept snapshot that ends before an entry, if there is one."""
    return max((one for one in kept if one < index), default=None)


def replay_manifest(whole: Manifest, last_index: int | None = None) -> Manifest:
    """Return a manifest of the snapshot and later segments, up to the one with `last_index`."""
    *sealed, last = (
        one
        for one in whole.without_retained_log().segments
        if last_index is None or one.first_index <= last_index
    )
    active = SegmentEntry(last.segment_id, last.first_index)
    return attrs.evolve(whole, start=whole.compaction, segments=(*sealed, active))


def listed_files(manifest: Manifest) -> list[str]:
    """Return the names of a manifest's snapshot files and segments in the data directory."""
    segments = (segment_name(one.segment_id) for one in manifest.segments)
    return [*file_names(manifest.files), *segments]


def link_name(name: str) -> str:
    """Return the name that a file has in this folder."""
    return f"{SUBDIR}/{name.rpartition('/')[2]}"


def _try_link(files: Files, name: str, new: str) -> bool:
    try:
        files.link(name, new)
    except StorageError:
        return False
    return True


def _fault_name(index: int) -> str:
    return f"{SUBDIR}/{index}.manifest"


def _read_manifests(files: Files, names: Iterable[str]) -> dict[int, Manifest]:
    """Read these manifests, skipping corrupt ones, and key them by snapshot index."""
    found = {}
    for name in map(link_name, names):
        with suppress(StorageCorrupt):
            manifest = decode_manifest(files.read(name), files.describe(name))
            found[manifest.compaction.index] = manifest
    return found
