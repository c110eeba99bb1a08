"""The MANIFEST file, which lists the files that make up the log and the snapshot.

The manifest is replaced as a whole: write MANIFEST.new, sync it, rename it, and sync the directory.
The rename commits each sealing, truncation, trimming or new snapshot. Ordinary appends do not
change the manifest. An unlisted data file in `log/` or `prefix/` is a leftover, which the next
start removes. A listed file that is missing means corruption.

    magic 8 | version u32 | size_bytes u32 (of all) | directory_id 16 | node_id u64 | epoch u64
    | restore_id 16 | compaction point | start point
    | bootstrap size u32 | snapshot files u32 | segments u32 | is_founded u32 | cluster_id 16
    | bootstrap | snapshot file ... | segment ... | crc32 u32
    point        index u64 | term u64 | log_time u64
    snapshot file  kind u32 | 4 zeros | id u64 | first_index u64 | last_index u64 | end u64
                 | chain u32 | 4 zeros
    segment      id u64 | first_index u64 | last_index u64 | end u64 | chain u32 | 4 zeros

The compaction point is the last entry that the snapshot covers. The start point is the last entry
before the first segment. It is usually earlier, because segments are retained for lagging
followers.

Segments are listed in log order. All but the last are sealed: `end`, `chain` and `last_index` give
their final offset, checksum and index, and any later bytes in the file are ignored. The last
segment is active, and recovery finds its end by reading it.

Two earlier versions are still read. Version 2 has no directory ID, and its files carry the cluster
ID instead. Version 1 also has no snapshot files, and a single point that is always 0.
"""

from __future__ import annotations

import shlex
import struct
import zlib

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import StorageCorrupt, StorageError
from folkmoot.core.protocol.identity import NEVER_RESTORED, NO_CLUSTER, Identity
from folkmoot.core.protocol.log_write import BEGINNING, LogPoint
from folkmoot.core.protocol.snapshot_files import FileKind, SnapshotFileEntry, check_files
from folkmoot.core.types import NodeId
from folkmoot.runtime import data_layout
from folkmoot.server.storage.disk.files import Files, write_and_rename

NAME = data_layout.MANIFEST
NEW_NAME = data_layout.NEW_MANIFEST
_MAGIC = b"FMMANIFE"
_VERSION = 3
_HEAD = struct.Struct("<8sII16sQQ16sQQQQQQIIII16s")
_HEAD_2 = struct.Struct("<8sII16sQQ16sQQQQQQIII4x")
_HEAD_1 = struct.Struct("<8sII16sQQQII")
_FILE = struct.Struct("<I4xQQQQI4x")
_SEGMENT = struct.Struct("<QQQQI4x")
_CHECK = struct.Struct("<I")


@lazy_attrs.frozen
class SegmentEntry:
    """One live segment. `last_index`, `end` and `chain` are 0 for the active one."""

    segment_id: int
    first_index: int
    last_index: int = 0
    end: int = 0
    chain: int = 0


@lazy_attrs.frozen
class Manifest:
    """The decoded contents of the MANIFEST file.

    Invariants:
    - There is at least one segment, and only the last one is active (its `end` is 0).
    - Segment IDs are unique, and the segments follow the start point without a gap.
    - The compaction point is either the start point or the end of a sealed segment.
    - If there is a snapshot, its first file is the state file for the compaction index. The others
      are items files, whose index ranges ascend without overlap up to at most that index.
    """

    directory_id: bytes
    """Stored in file headers with the node ID, to detect files from another directory."""
    node_id: int
    bootstrap: bytes
    segments: tuple[SegmentEntry, ...]
    compaction: LogPoint = BEGINNING
    start: LogPoint = BEGINNING
    files: tuple[SnapshotFileEntry, ...] = ()
    epoch: int = 0
    """How often this cluster's state was restored from a backup."""
    restore_id: bytes = NEVER_RESTORED
    """Identifies the restore from which this cluster was created."""
    cluster_id: bytes = NO_CLUSTER
    is_founded: bool = False
    """Whether all initial members have stored the cluster ID, so that this member may vote."""

    @property
    def identity(self) -> Identity:
        """The member and cluster that this directory belongs to."""
        owner = self.directory_id, NodeId(self.node_id), self.bootstrap
        return Identity(*owner, self.cluster_id, self.is_founded, self.restore_id)

    def without_retained_log(self) -> Manifest:
        """Return a copy whose log starts where the snapshot ends."""
        later = tuple(one for one in self.segments if one.first_index > self.compaction.index)
        return attrs.evolve(self, start=self.compaction, segments=later)

    def check(self) -> str:
        """Describe the first violated invariant, or return "" if the manifest is valid."""
        return self._check_segments() or self._check_files()

    def _check_segments(self) -> str:
        if not self.segments:
            return "no segment is listed"
        if len({entry.segment_id for entry in self.segments}) != len(self.segments):
            return "a segment is listed twice"
        last_index = self.start.index
        for entry in self.segments:
            if entry.first_index != last_index + 1:
                return f"segment {entry} does not follow index {last_index}"
            if entry is self.segments[-1]:
                break
            if not (entry.end and entry.first_index <= entry.last_index):
                return f"segment {entry} is not sealed"
            last_index = entry.last_index
        if self.segments[-1].end:
            return f"the last segment {self.segments[-1]} is sealed"
        index = self.compaction.index
        if index > self.start.index and index not in [one.last_index for one in self.segments[:-1]]:
            return f"the snapshot ends at {index}, which is not the end of a segment"
        return ""

    def _check_files(self) -> str:
        index = self.compaction.index
        if self.start.index > index:
            return f"the log starts after {self.start.index}, but the snapshot ends at {index}"
        return check_files(index, self.files)


def encode_manifest(manifest: Manifest) -> bytes:
    """Encode a manifest, including its checksum."""
    problem = manifest.check()
    assert not problem, problem
    m, bootstrap = manifest, manifest.bootstrap
    entries_bytes = len(m.files) * _FILE.size + len(m.segments) * _SEGMENT.size
    size_bytes = _HEAD.size + len(bootstrap) + entries_bytes + _CHECK.size
    body = b"".join(
        (
            _HEAD.pack(
                _MAGIC, _VERSION, size_bytes, m.directory_id, m.node_id, m.epoch, m.restore_id,
                *attrs.astuple(m.compaction), *attrs.astuple(m.start),
                len(bootstrap), len(m.files), len(m.segments), m.is_founded, m.cluster_id,
            ),
            bootstrap,
            *(_FILE.pack(*attrs.astuple(entry)) for entry in m.files),
            *(_SEGMENT.pack(*attrs.astuple(entry)) for entry in m.segments),
        )
    )  # fmt: skip
    return body + _CHECK.pack(zlib.crc32(body))


def decode_manifest(data: bytes, where: str = NAME) -> Manifest:
    """Verify and decode. Raises StorageCorrupt naming `where` and the offset."""
    if len(data) < _HEAD_1.size + _CHECK.size:
        raise _corrupt(where, 0, f"the file is too short ({len(data)} bytes)")
    magic, version, size_bytes = struct.unpack_from("<8sII", data)
    if magic != _MAGIC:
        raise _corrupt(where, 0, f"begins with {magic!r}, not with {_MAGIC!r}")
    crc = zlib.crc32(memoryview(data)[: -_CHECK.size])
    stored_crc = _CHECK.unpack_from(data, len(data) - _CHECK.size)[0]
    if crc != stored_crc:
        raise _corrupt(
            where, len(data) - _CHECK.size, f"checksum {crc:08x}, expected {stored_crc:08x}"
        )
    if size_bytes != len(data):
        raise _corrupt(where, 12, f"the file has {len(data)} bytes, but declares {size_bytes}")
    if version == 1:
        manifest = _decode_version_1(data, where)
    elif version in (2, _VERSION):
        manifest = _decode(data, where, _HEAD_2 if version == 2 else _HEAD)
    else:
        raise StorageError(
            f"{where}: format version {version}, but this release reads 1 to {_VERSION}; "
            "use the release that wrote this directory, or a newer one"
        )
    problem = manifest.check()
    if problem:
        raise _corrupt(where, _HEAD.size, problem)
    return manifest


def _decode(data: bytes, where: str, head: struct.Struct) -> Manifest:
    if len(data) < head.size + _CHECK.size:
        raise _corrupt(where, 0, f"the file is too short ({len(data)} bytes)")
    _, _, _, directory_id, node_id, epoch, restore_id, *rest = head.unpack_from(data)
    points, (bootstrap_bytes, file_count, segment_count, *cluster_fields) = rest[:6], rest[6:]
    is_founded, cluster_id = cluster_fields or (True, directory_id)
    files_at = head.size + bootstrap_bytes
    segments_at = files_at + file_count * _FILE.size
    expected = segments_at + segment_count * _SEGMENT.size + _CHECK.size
    if expected != len(data):
        raise _corrupt(where, 12, f"the file has {len(data)} bytes, expected {expected}")
    files = _FILE.iter_unpack(data[files_at:segments_at])
    segments = _SEGMENT.iter_unpack(data[segments_at : -_CHECK.size])
    try:
        entries = tuple(SnapshotFileEntry(FileKind(kind), *fields) for kind, *fields in files)
    except ValueError as error:
        raise _corrupt(where, files_at, str(error)) from error
    return Manifest(
        directory_id,
        node_id,
        data[head.size : files_at],
        tuple(SegmentEntry(*fields) for fields in segments),
        LogPoint(*points[:3]),
        LogPoint(*points[3:]),
        entries,
        epoch,
        restore_id,
        cluster_id,
        bool(is_founded),
    )


def _decode_version_1(data: bytes, where: str) -> Manifest:
    _, _, _, cluster_id, node_id, _, _, bootstrap_bytes, count = _HEAD_1.unpack_from(data)
    start = _HEAD_1.size + bootstrap_bytes
    expected = start + count * _SEGMENT.size + _CHECK.size
    if expected != len(data):
        raise _corrupt(where, 12, f"the file has {len(data)} bytes, expected {expected}")
    segments = _SEGMENT.iter_unpack(data[start : -_CHECK.size])
    entries = tuple(SegmentEntry(*fields) for fields in segments)
    bootstrap = data[_HEAD_1.size : start]
    return Manifest(cluster_id, node_id, bootstrap, entries, cluster_id=cluster_id, is_founded=True)


def _corrupt(where: str, offset: int, why: str) -> StorageCorrupt:
    return StorageCorrupt(
        f"{where} at offset {offset}: {why}; the list of data files is unusable: "
        "rebuild this member from the others, or restore a backup"
    )


def load_manifest(files: Files) -> Manifest:
    """Read and verify the manifest, and make the rename that installed it durable."""
    manifest = decode_manifest(files.read(NAME), files.describe(NAME))
    # A rename that is visible need not be durable yet: the writer may have been killed before it
    # synced.
    files.sync_dir()
    return manifest


def check_not_half_replaced(files: Files) -> None:
    """Raise StorageCorrupt, with the repair, if a rename has deleted the manifest and failed."""
    try:
        if NAME in files.list():
            return
        decode_manifest(files.read(NEW_NAME))
    except StorageError:
        return
    path, new_path = files.describe(NAME), files.describe(NEW_NAME)
    raise StorageCorrupt(
        f"{path} is missing, but its replacement {NEW_NAME} is valid. Stop any process that uses "
        f"the directory, and repair it with `{shlex.join(['mv', new_path, path])}`"
    )


def is_outdated(files: Files) -> bool:
    """Whether the manifest, which must already be verified, has an earlier format version."""
    version: int = struct.unpack_from("<8sI", files.read(NAME))[1]
    return version < _VERSION


def replace_manifest(files: Files, manifest: Manifest) -> None:
    """Replace the manifest durably. A crash leaves either the old one or the new one."""
    write_and_rename(files, NAME, encode_manifest(manifest), NEW_NAME)
