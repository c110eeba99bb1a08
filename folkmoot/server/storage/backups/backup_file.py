"""The backup format, with its writer and reader. A backup is a snapshot in a single file.

    0      magic 8 | version u32 | table_bytes u32 | crc32 u32 of the 16 bytes before it
    20     an `ArchiveTable`, which lists the snapshot's files and their sizes
    ...    the contents of these files, in the order of the table
    ...    description: msgpack [made_at, made_by, sessions, resources, hashes]
             resource    [id, name, type, version, entries, size_bytes]
             hashes      the SHA-256 of each file
    end    description_bytes u32 | SHA-256 of everything before it

All integers are little-endian. The stored lengths reveal a truncated file, and the final hash
reveals any other damage. The checksums of the snapshot's records then locate that damage.

A backup is written under a temporary name, and renamed once it is complete and durable. A partial
backup therefore never appears under the final name.
"""

from __future__ import annotations

import hashlib
import struct
import zlib
from collections.abc import Generator, Iterator, Sequence
from typing import cast

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import RemoteProtocolError, StorageCorrupt, StorageError
from folkmoot.core.protocol.codec import pack, unpack
from folkmoot.core.protocol.snapshot_files import ArchiveTable, archive_id
from folkmoot.server.storage.disk.files import Files
from folkmoot.server.storage.snapshots.snapshot_file import (
    read_blocks,
    read_records,
    verified_bytes,
)
from folkmoot.server.storage.snapshots.stored_snapshot import StoredSnapshot

READ_BYTES = 1 << 20
_MAGIC = b"FMBACKUP"
_VERSION = 1
_HEAD = struct.Struct("<8sIII")
_CRC = struct.Struct("<I")
_SIZE = struct.Struct("<I")
_HASH_BYTES = 32
_TAIL_BYTES = _SIZE.size + _HASH_BYTES
_SYNC_BYTES = 16 << 20


@lazy_attrs.frozen
class BackupResource:
    """One resource of a backup, as it was when it was saved."""

    id: int
    name: str
    type_name: str
    version: int
    entries: int
    """The number of live log entries that hold its state, or 0 if it is stored as one record."""
    size_bytes: int


@lazy_attrs.frozen
class Description:
    """A backup's metadata, which is stored after its files."""

    made_at: str
    """When the backup was saved, by the clock of the saving host. Used only for display."""
    made_by: str
    sessions: int
    resources: tuple[BackupResource, ...]
    hashes: tuple[bytes, ...]
    """The SHA-256 of each file."""

    @property
    def entries(self) -> int:
        """Entries of all resources."""
        return sum(one.entries for one in self.resources)

    def encode(self) -> bytes:
        """Encode the description as msgpack."""
        resources = [list(attrs.astuple(one)) for one in self.resources]
        return pack([self.made_at, self.made_by, self.sessions, resources, list(self.hashes)])

    @classmethod
    def decode(cls, data: bytes) -> Description:
        """Decode a description. Raises ValueError if it is malformed."""
        try:
            made_at, made_by, sessions, resources, hashes = unpack(data)
            found = cls(
                made_at,
                made_by,
                sessions,
                tuple(BackupResource(*one) for one in resources),
                tuple(hashes),
            )
        except (TypeError, ValueError, RemoteProtocolError) as error:
            raise ValueError(f"the backup's description is malformed: {error}") from error
        kinds = {tuple(map(type, attrs.astuple(one))) for one in found.resources}
        if (
            [type(made_at), type(made_by), type(sessions)] != [str, str, int]
            or not kinds <= {(int, str, str, int, int, int)}
            or not set(map(type, hashes)) <= {bytes}
        ):
            raise ValueError("the backup's description has a field of the wrong type")
        return found


class BackupWriter:
    """Writes one backup, under the temporary name `partial` until it is complete.

    - The files must be appended in table order, each from start to end.
    """

    def __init__(self, files: Files, partial: str, table: bytes) -> None:
        """Create the file. Raises StorageError, or RemoteProtocolError if `table` is invalid."""
        self.table = ArchiveTable.decode(table)
        self.written_bytes = 0
        """The bytes of snapshot files written so far, excluding the backup's own metadata."""
        self._files = files
        self._partial = partial
        self._offset = 0
        self._unsynced = 0
        self._whole = hashlib.sha256()
        self._hashes = [hashlib.sha256() for _ in self.table.files]
        self._lengths = [0] * len(self.table.files)
        files.create(partial)
        head = _HEAD.pack(_MAGIC, _VERSION, len(table), 0)[: -_CRC.size]
        self._put(head + _CRC.pack(zlib.crc32(head)) + table)

    def append(self, file_number: int, data: bytes) -> None:
        """Append the next chunk of the snapshot file at position `file_number` in the table."""
        before = [one.entry.end for one in self.table.files[:file_number]]
        assert self._lengths[:file_number] == before, f"{file_number} of {self._lengths}, {before}"
        self._lengths[file_number] += len(data)
        end = self.table.files[file_number].entry.end
        assert self._lengths[file_number] <= end, f"{self._lengths[file_number]} of {end} bytes"
        self._hashes[file_number].update(data)
        self.written_bytes += len(data)
        self._put(data)

    def source(self) -> StoredSnapshot:
        """Return a reader of the snapshot just written. Reading it verifies every byte."""
        assert self.written_bytes == self.table.size_bytes, f"{self._lengths} of {self.table}"
        first = self._offset - self.table.size_bytes
        return _BackupFiles(self._files, self._partial, self.table, first).source()

    def finish(
        self,
        name: str,
        made_at: str,
        made_by: str,
        sessions: int,
        resources: Sequence[BackupResource],
    ) -> None:
        """Write the description and final hash, and durably rename the backup to `name`."""
        hashes = tuple(one.digest() for one in self._hashes)
        description = Description(made_at, made_by, sessions, tuple(resources), hashes).encode()
        self._put(description + _SIZE.pack(len(description)))
        self._put(self._whole.digest())
        self._files.sync(self._partial)
        self._files.rename(self._partial, name)
        self._files.sync_dir()

    def _put(self, data: bytes) -> None:
        self._files.write(self._partial, self._offset, data)
        self._offset += len(data)
        self._whole.update(data)
        self._unsynced += len(data)
        if self._unsynced >= _SYNC_BYTES:
            self._files.sync(self._partial)
            self._unsynced = 0


@lazy_attrs.define
class Backup:
    """A backup that is open for reading.

    - `open` has checked the header, table and length. Only `verify` checks every byte.
    """

    table: ArchiveTable
    id: bytes
    """The archive's ID. Backups with equal IDs contain the same snapshot."""
    size_bytes: int
    """The size of the whole backup file."""
    _files: Files = attrs.field(repr=False)
    _name: str
    _first: int
    """The offset of the first snapshot file in the backup."""
    _description_at: int

    @classmethod
    def open(cls, files: Files, name: str) -> Backup:
        """Read the header and table, and check the file's length against them.

        Raises StorageCorrupt, with an offset, if the file is not a complete backup. Raises
        StorageError for an unsupported format version.
        """
        where = files.describe(name)
        head = files.read(name, 0, _HEAD.size)
        if head[: len(_MAGIC)] != _MAGIC:
            raise _damaged(where, 0, f"it begins with {head[: len(_MAGIC)]!r}: not a backup file")
        if len(head) < _HEAD.size:
            raise _damaged(where, len(head), "it is truncated")
        _, version, table_bytes, crc = _HEAD.unpack(head)
        if crc != zlib.crc32(head[: -_CRC.size]):
            raise _damaged(where, 0, "its header is damaged")
        if version != _VERSION:
            raise StorageError(
                f"{where}: backup format version {version}, but this release reads {_VERSION}; "
                "use the release that saved it, or a newer one"
            )
        encoded = files.read(name, _HEAD.size, table_bytes)
        first = _HEAD.size + table_bytes
        if len(encoded) < table_bytes:
            raise _damaged(where, _HEAD.size + len(encoded), "it is truncated within its table")
        try:
            table = ArchiveTable.decode(encoded)
        except RemoteProtocolError as error:
            raise _damaged(where, _HEAD.size, str(error)) from error
        size_bytes = files.size(name)
        description_at = first + table.size_bytes
        _check_length(files, name, size_bytes, description_at)
        return cls(table, archive_id(encoded), size_bytes, files, name, first, description_at)

    def description(self) -> Description:
        """Read the backup's metadata. Raises StorageCorrupt."""
        end = self.size_bytes - _TAIL_BYTES
        data = self._files.read(self._name, self._description_at, end - self._description_at)
        try:
            found = Description.decode(data)
        except ValueError as error:
            where = self._files.describe(self._name)
            raise _damaged(where, self._description_at, str(error)) from error
        return found

    def verify(self) -> Generator[int, None, None]:
        """Check the hash over everything; yields how many bytes are read so far.

        Raises StorageCorrupt, which says where the damage is.
        """
        whole = hashlib.sha256()
        end = self.size_bytes - _HASH_BYTES
        for offset in range(0, end, READ_BYTES):
            data = self._files.read(self._name, offset, min(READ_BYTES, end - offset))
            whole.update(data)
            yield offset + len(data)
        if self._files.read(self._name, end, _HASH_BYTES) != whole.digest():
            raise self._find_damage()
        hashes = self.description().hashes
        if len(hashes) != len(self.table.files):
            where = self._files.describe(self._name)
            why = (
                f"it has hashes of {len(hashes)} files, but its table lists {len(self.table.files)}"
            )
            raise _damaged(where, self._description_at, why)

    def source(self) -> StoredSnapshot:
        """Return a reader of the backup's snapshot. Reading it verifies every record."""
        return self._parts().source()

    def read_file(self, file_number: int) -> Iterator[bytes]:
        """Yield the bytes of one of the files."""
        parts = self._parts()
        end = self.table.files[file_number].entry.end
        for offset in range(0, end, READ_BYTES):
            yield parts.read(_part(file_number), offset, min(READ_BYTES, end - offset))

    @property
    def has_encrypted_files(self) -> bool:
        """Whether any of the snapshot's files was encrypted on the server that supplied it."""
        return bool(self._files.keyring.file_keys)

    def blocks(self, file_number: int) -> Iterator[tuple[int, int, bytes]]:
        """Yield (kind, count, body) of each block of one of the files, decrypted."""
        entry = self.table.files[file_number].entry
        return read_blocks(self._parts().as_files(), _part(file_number), entry)

    def state_records(self) -> Iterator[list[tuple[int, int, bytes]]]:
        """Yield the state file's records, including those for liveness, block by block."""
        return self._parts().state_records()

    def _parts(self) -> _BackupFiles:
        return _BackupFiles(self._files, self._name, self.table, self._first)

    def _find_damage(self) -> StorageCorrupt:
        """Return an error that points to the first invalid record, or else to the description."""
        where, parts, offset = self._files.describe(self._name), self._parts(), self._first
        for number, one in enumerate(self.table.files):
            try:
                good = verified_bytes(parts.as_files(), _part(number), one.entry)
            except StorageError:
                good = 0
            if good < one.entry.end:
                which = f"file {number + 1} of {len(self.table.files)} in it"
                return _damaged(where, offset + good, f"{which} does not verify from here on")
            offset += one.entry.end
        why = "its description or final hash is damaged"
        return _damaged(where, self._description_at, why)


def _check_length(files: Files, name: str, size_bytes: int, description_at: int) -> None:
    """Check that the file's size agrees with its table and the stored description length."""
    where = files.describe(name)
    least = description_at + _TAIL_BYTES
    if size_bytes < least:
        why = f"it is truncated: the complete file has at least {least} bytes"
        raise _damaged(where, size_bytes, why)
    tail_at = size_bytes - _TAIL_BYTES
    declared: int = _SIZE.unpack(files.read(name, tail_at, _SIZE.size))[0]
    if description_at + declared != tail_at:
        found = f"its description has {tail_at - description_at} bytes, expected {declared}"
        raise _damaged(where, tail_at, f"{found}: the file is truncated or has trailing data")


class _BackupFiles:
    """Presents the snapshot files inside a backup through the reading methods of `Files`."""

    def __init__(self, files: Files, name: str, table: ArchiveTable, first: int) -> None:
        self.keyring = files.keyring
        self._files = files
        self._name = name
        self._table = table
        self._places: dict[str, tuple[int, int]] = {}
        for number, one in enumerate(table.files):
            self._places[_part(number)] = first, one.entry.end
            first += one.entry.end

    def describe(self, name: str) -> str:
        """Return the backup's path, with the inner file's name and offset."""
        return f"{self._files.describe(self._name)}, {name} (begins at {self._places[name][0]})"

    def size(self, name: str) -> int:
        """Return the size of an inner file."""
        return self._places[name][1]

    def read(self, name: str, offset: int = 0, size_bytes: int | None = None) -> bytes:
        """Read from an inner file, stopping at its end."""
        first, end = self._places[name]
        wanted = max(end - offset, 0)
        if size_bytes is not None:
            wanted = min(wanted, size_bytes)
        return self._files.read(self._name, first + offset, wanted)

    def as_files(self) -> Files:
        """Cast this object to `Files`, for code that only reads."""
        return cast("Files", self)

    def source(self) -> StoredSnapshot:
        """Return a reader of the snapshot that these files make up."""
        entries = [one.entry for one in self._table.files]
        return StoredSnapshot(self.as_files(), entries, list(self._places))

    def state_records(self) -> Iterator[list[tuple[int, int, bytes]]]:
        """Yield all records of the state file."""
        return read_records(self.as_files(), _part(0), self._table.files[0].entry)


def _part(number: int) -> str:
    return f"file {number + 1}"


def _damaged(where: str, offset: int, why: object) -> StorageCorrupt:
    return StorageCorrupt(f"{where} at offset {offset}: {why}")
