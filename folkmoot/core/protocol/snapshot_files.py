"""Descriptions of the files that make up a snapshot.

Pure: no I/O, no clock, no randomness. MANIFEST lists these files locally
(server/storage/metadata/manifest.py). For a follower or a backup, they form an *archive*
(server/storage/snapshots/archive.py), whose contents an `ArchiveTable` lists.

The table identifies each file by the node that created it, its file ID on that node, its size and
its chained checksum. An archive's ID is a hash of its table, so equal IDs imply equal contents. A
file that appears in two tables need not be transferred twice.
"""

from __future__ import annotations

import enum
import hashlib
from collections.abc import Sequence
from typing import Any

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import RemoteProtocolError
from folkmoot.core.protocol.codec import pack, unpack
from folkmoot.core.protocol.log_write import LogPoint

FILE_HEADER_BYTES = 128
"""The size of a snapshot file's header (server/storage/snapshots/snapshot_file.py)."""
FILES_MAX = 1 << 16
"""More files than this in one table are refused when it is decoded."""
_NUMBER_MAX = (1 << 64) - 1
_CHAIN_MAX = (1 << 32) - 1


class FileKind(enum.IntEnum):
    """The contents of a snapshot file. The numbers are on disk."""

    ITEMS = 1
    STATE = 2


@lazy_attrs.frozen
class SnapshotFileEntry:
    """One snapshot file, which holds the live data of entries `first_index`..`last_index`."""

    kind: FileKind
    file_id: int
    first_index: int
    last_index: int
    end: int
    """The file's size in bytes. `chain` is its chained checksum at that offset."""
    chain: int


def check_files(index: int, files: Sequence[SnapshotFileEntry]) -> str:
    """Return why `files` is not a valid snapshot at `index`, or "" if it is.

    The state file must come first, and end at `index`. Items files follow in index order, without
    overlapping or passing `index`. An index of 0 means that there is no snapshot.
    """
    if not index:
        return f"snapshot files {files} are listed without a snapshot" if files else ""
    if not files:
        return f"no files for index {index}"
    state, *items = files
    if state.kind is not FileKind.STATE or state.last_index != index:
        return f"the first snapshot file {state} is not the state of index {index}"
    last_index = 0
    for entry in items:
        if entry.kind is not FileKind.ITEMS or not (
            last_index < entry.first_index <= entry.last_index <= index
        ):
            return f"{entry} is not a valid items file after index {last_index}"
        last_index = entry.last_index
    if len({entry.file_id for entry in files}) != len(files):
        return "a snapshot file is listed twice"
    return ""


@lazy_attrs.frozen
class ArchiveFile:
    """A snapshot file, identified in the same way on every member."""

    origin: int
    """The ID of the node that created the file."""
    entry: SnapshotFileEntry
    """The file's description, with the `file_id` that it has on the `origin` node."""

    @property
    def identity(self) -> tuple[int, int, int]:
        """A unique key for the file: its origin, its file ID there, and its chained checksum.

        The checksum is needed because file IDs can repeat after a restore from a backup.
        """
        return self.origin, self.entry.file_id, self.entry.chain

    def encode(self) -> list[int]:
        """Return plain data."""
        return [self.origin, *map(int, attrs.astuple(self.entry))]

    @classmethod
    def decode(cls, fields: Sequence[int]) -> ArchiveFile:
        """Rebuild from `encode`'s data. Raises ValueError or TypeError."""
        origin, kind, file_id, first_index, last_index, end, chain = _numbers(fields)
        if end <= FILE_HEADER_BYTES or chain > _CHAIN_MAX:
            raise ValueError(f"{fields} does not describe a file")
        entry = SnapshotFileEntry(FileKind(kind), file_id, first_index, last_index, end, chain)
        return cls(origin, entry)


@lazy_attrs.frozen
class ArchiveTable:
    """An archive's table of contents.

    - The state file is first, then the items files in order of index: as in MANIFEST.
    """

    cluster_id: bytes
    epoch: int
    point: LogPoint
    files: tuple[ArchiveFile, ...]

    @property
    def size_bytes(self) -> int:
        """The total size of all files."""
        return sum(one.entry.end for one in self.files)

    def encode(self) -> bytes:
        """Return the encoded table, which `archive_id` hashes."""
        point = list(attrs.astuple(self.point))
        return pack([self.cluster_id, self.epoch, point, [one.encode() for one in self.files]])

    @classmethod
    def decode(cls, data: bytes) -> ArchiveTable:
        """Decode and validate a table. Raises RemoteProtocolError if it is invalid."""
        fields: Any = unpack(data)
        try:
            cluster_id, epoch, point, files = fields
            if type(cluster_id) is not bytes or len(cluster_id) != 16 or len(files) > FILES_MAX:
                raise ValueError(
                    f"invalid cluster id {cluster_id!r:.40}, or too many files ({len(files)})"
                )
            epoch, index, term, log_time = _numbers([epoch, *point])
            table = cls(
                cluster_id,
                epoch,
                LogPoint(index, term, log_time),
                tuple(ArchiveFile.decode(one) for one in files),
            )
            problem = table.check()
        except (TypeError, ValueError) as error:
            raise RemoteProtocolError(
                f"a snapshot's table of {len(data)} bytes is malformed: {error}"
            ) from error
        if problem:
            raise RemoteProtocolError(f"a snapshot's table is invalid: {problem}")
        return table

    def check(self) -> str:
        """Return why these files are not a valid snapshot, or "" if they are."""
        if not self.files:
            return f"no files for index {self.point.index}"
        if len({one.identity for one in self.files}) != len(self.files):
            return "a file is listed twice"
        entries = tuple(
            attrs.evolve(one.entry, file_id=at) for at, one in enumerate(self.files, start=1)
        )
        return check_files(self.point.index, entries)


def _numbers(fields: Sequence[object]) -> list[int]:
    """Return `fields` if all are unsigned 64-bit integers. Raises ValueError or TypeError."""
    numbers = [field for field in fields if type(field) is int and 0 <= field <= _NUMBER_MAX]
    if len(numbers) != len(fields):
        raise ValueError(f"{fields!r:.80} are not all unsigned 64-bit integers")
    return numbers


def archive_id(table: bytes) -> bytes:
    """Return the id of the archive with this encoded table: 16 bytes."""
    return hashlib.sha256(table).digest()[:16]
