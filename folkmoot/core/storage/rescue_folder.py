"""The folder `rescue`, which preserves the state of broken resources through compaction.

It has hard links to the snapshot and log from before each failure, and one manifest per snapshot,
named after its index. A manifest is written after its links are durable, and removed before them.
Recovery never reads the folder, and releases up to 0.6.0 ignore it.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from contextlib import suppress

import attrs

from folkmoot.core.errors import StorageCorrupt
from folkmoot.core.storage.files import Files, own_names
from folkmoot.core.storage.manifest import Manifest, SegmentEntry, decode_manifest, encode_manifest
from folkmoot.core.storage.segment import SUBDIR as LOG_SUBDIR
from folkmoot.core.storage.segment import segment_name
from folkmoot.core.storage.stored_snapshot import file_names

SUBDIR = "rescue"
_NEW_MANIFEST = "manifest.new"


def keep(files: Files, current: Manifest, fault_indexes: Collection[int], committed: int) -> None:
    """Make the folder hold exactly what is needed to replay up to these failures.

    `current` must not be replaced meanwhile. Segments after the entry `committed` are left out,
    because they may still be truncated.
    """
    if any(index > current.compaction.index for index in fault_indexes):
        _add(files, replay_manifest(current, committed + 1))
    kept = manifests(files)
    needed = {latest_before(kept, index) for index in fault_indexes}
    for index in _snapshot_indexes(files):
        if index not in needed:
            files.unlink(_manifest_name(index))
            files.sync_dir(SUBDIR)
    links = {link_name(name) for i in kept if i in needed for name in listed_files(kept[i])}
    for name in map(link_name, own_names(files, SUBDIR)):
        if name not in links:
            files.unlink(name)
    if kept:
        files.sync_dir(SUBDIR)


def size_bytes(files: Files) -> int:
    """Return the size of the linked files, including those that the server still uses."""
    return sum(files.size(link_name(name)) for name in own_names(files, SUBDIR))


def manifests(files: Files) -> dict[int, Manifest]:
    """Return the folder's undamaged manifests, by the index of their snapshot."""
    found = {}
    for index in _snapshot_indexes(files):
        name = _manifest_name(index)
        with suppress(StorageCorrupt):
            found[index] = decode_manifest(files.read(name), files.describe(name))
    return found


def latest_before(kept: Mapping[int, Manifest], index: int) -> int | None:
    """Return the index of the latest kept snapshot that ends before an entry, if there is one."""
    return max((one for one in kept if one < index), default=None)


def replay_manifest(whole: Manifest, last_index: int | None = None) -> Manifest:
    """Return a manifest of the snapshot and the segments after it, up to the one with an entry."""
    *sealed, last = (
        one
        for one in whole.segments
        if one.first_index > whole.compaction.index
        and (last_index is None or one.first_index <= last_index)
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


def _add(files: Files, manifest: Manifest) -> None:
    present = set(map(link_name, files.list(SUBDIR)))
    for name in listed_files(manifest):
        if link_name(name) in present and name.startswith(LOG_SUBDIR):
            files.unlink(link_name(name))  # in a copied directory, it has stopped growing
            present.remove(link_name(name))
        if link_name(name) not in present:
            files.link(name, link_name(name))
    files.sync_dir(SUBDIR)
    new = link_name(_NEW_MANIFEST)
    if new in present:
        files.unlink(new)
    files.create(new)
    files.write(new, 0, encode_manifest(manifest))
    files.sync(new)
    files.rename(new, _manifest_name(manifest.compaction.index))
    files.sync_dir(SUBDIR)


def _manifest_name(index: int) -> str:
    return f"{SUBDIR}/{index}.manifest"


def _snapshot_indexes(files: Files) -> list[int]:
    matches = (re.fullmatch(r"(0|[1-9]\d*)\.manifest", name) for name in files.list(SUBDIR))
    return [int(match[1]) for match in matches if match]
