"""The format of the snapshot files in `prefix/`, with a writer and readers.

    prefix/0000000007.items      entries that were live when the file was written, in index order
    prefix/0000000009.state      state records, and which entries of each items file are live

    0        header: magic 8 | version u32 | kind u32 | file_id u64 | first_index u64 | node_id u64
             | directory_id 16 | zeros | crc32 u32 of the 124 bytes before it
    128      record | record | ... to the end of the file

    record   a frame as in `log/segment.py`, with durable = 0, then a block (`snapshot_blocks.py`)

- A file is written sequentially and never changed. The manifest has its size and final checksum, so
  a truncated, extended or substituted file is detected.
- State records are sorted by (kind, id). After the kinds in `RecordKind` comes one `LIVENESS`
  record per items file, whose ID is that file's first index. It contains msgpack [one byte per
  entry compressed with zlib, parts as in a block]. Liveness is recorded as of the compaction index,
  and never recomputed.
- An encrypted file has version 2, a stamp (key ID and salt) after `directory_id`, and an envelope
  in place of each block (see `cipher.py`).

All integers are little-endian.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Callable, Iterator

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import StorageCorrupt, StorageError
from folkmoot.core.protocol.snapshot_files import FILE_HEADER_BYTES, FileKind, SnapshotFileEntry
from folkmoot.runtime import data_layout
from folkmoot.server.storage.cipher import PLAIN, STAMP_BYTES, Cipher
from folkmoot.server.storage.disk.files import Files
from folkmoot.server.storage.log.segment import RECORD_BYTES, corrupt, decode_record, encode_record
from folkmoot.server.storage.snapshots.snapshot_blocks import (
    CRC_FROM,
    ITEMS_BLOCK,
    RECORDS_BLOCK,
    ItemsBlock,
    Record,
    decode_block,
    decode_items,
    decode_records,
)

SUBDIR = data_layout.SNAPSHOT_DIR
HEADER_BYTES = FILE_HEADER_BYTES
LIVENESS = 5
"""The kind of the state record that marks the live entries of one items file."""
_READ_BYTES = 1 << 20
_MAGIC = b"FMPREFIX"
_VERSION = 1
_ENCRYPTED_VERSION = 2
_HEADER = struct.Struct("<8sIIQQQ16s")
_CRC = struct.Struct("<I")
_KINDS = frozenset(FileKind)

SpaceCheck = Callable[[int], None] | None
"""Called with the size of each write, and raises StorageFull to prevent it."""


def file_name(kind: FileKind, file_id: int) -> str:
    """Return a snapshot file's name."""
    return f"{SUBDIR}/{file_id:010d}.{'items' if kind is FileKind.ITEMS else 'state'}"


class SnapshotFileWriter:
    """Writes one snapshot file sequentially, block by block.

    - The file has no effect until the manifest lists it. `close` syncs its contents, and the caller
      must sync the directory.
    - Data is synced in portions, so that no long final sync delays the log's syncs.
    """

    def __init__(
        self,
        files: Files,
        kind: FileKind,
        file_id: int,
        first_index: int,
        owner: tuple[bytes, int],
        check_space: SpaceCheck = None,
    ) -> None:
        directory_id, node_id = owner
        version = _ENCRYPTED_VERSION if files.keyring.keys else _VERSION
        fields = _HEADER.pack(_MAGIC, version, kind, file_id, first_index, node_id, directory_id)
        self._cipher = files.keyring.new_cipher(fields)
        body = (fields + self._cipher.stamp).ljust(HEADER_BYTES - _CRC.size, b"\0")
        crc = zlib.crc32(body)
        self.name = file_name(kind, file_id)
        self.size_bytes = HEADER_BYTES
        self._files = files
        self._check_space = check_space
        self._kind = kind
        self._file_id = file_id
        self._first_index = first_index
        self._tag = self._chain = crc or 1
        self._parts = [body + _CRC.pack(crc)]
        self._written = 0
        self._unsynced = 0
        files.create(self.name)

    def append(self, block: bytes) -> None:
        """Buffer an encoded block for the next `flush`."""
        block = self._cipher.encrypt(self.size_bytes, block)
        frame, self._chain = encode_record(self._tag, self._chain, 0, block)
        self._parts += (frame, block)
        self.size_bytes += len(frame) + len(block)

    def flush(self, sync_bytes: int) -> int:
        """Write the buffer and return its size. Sync if more than `sync_bytes` are unsynced."""
        data = b"".join(self._parts)
        if data:
            if self._check_space is not None:
                self._check_space(len(data))
            self._files.write(self.name, self._written, data)
            self._parts.clear()
            self._written += len(data)
            self._unsynced += len(data)
        if self._unsynced > sync_bytes:
            self._files.sync(self.name)
            self._unsynced = 0
        return len(data)

    def close(self, last_index: int) -> SnapshotFileEntry:
        """Sync and close the file, and return its entry for the manifest."""
        self.flush(0)
        self._files.sync(self.name)
        self._files.release(self.name)
        return self.entry(last_index)

    def entry(self, last_index: int) -> SnapshotFileEntry:
        """Return a manifest entry for the blocks appended so far."""
        return SnapshotFileEntry(
            self._kind, self._file_id, self._first_index, last_index, self.size_bytes, self._chain
        )


@lazy_attrs.frozen
class FileHeader:
    """A snapshot file's header."""

    kind: FileKind
    file_id: int
    first_index: int
    node_id: int
    """The node that created the file. For a received file, that is another member."""
    directory_id: bytes
    tag: int
    cipher: Cipher


def read_header(files: Files, name: str) -> FileHeader:
    """Read and verify the header.

    Raises StorageCorrupt, KeyMissing, or StorageError for another version.
    """
    data, where = files.read(name, 0, HEADER_BYTES), files.describe(name)
    if len(data) < HEADER_BYTES:
        raise corrupt(where, 0, f"the header has only {len(data)} of {HEADER_BYTES} bytes")
    crc, stored_crc = zlib.crc32(data[: -_CRC.size]), _CRC.unpack(data[-_CRC.size :])[0]
    magic, version, kind, file_id, first_index, node_id, directory_id = _HEADER.unpack_from(data)
    if magic != _MAGIC or crc != stored_crc:
        raise corrupt(
            where, 0, f"its header does not verify ({magic!r}, {crc:08x}, {stored_crc:08x})"
        )
    if version not in (_VERSION, _ENCRYPTED_VERSION):
        raise StorageError(
            f"{where}: format version {version}, but this release reads 1 to {_ENCRYPTED_VERSION}; "
            "use the release that wrote this directory, or a newer one"
        )
    if kind not in _KINDS:
        raise corrupt(where, 0, f"the file kind {kind} is unknown")
    cipher = PLAIN
    if version == _ENCRYPTED_VERSION:
        stamp = data[_HEADER.size : _HEADER.size + STAMP_BYTES]
        cipher = files.keyring.cipher(data[: _HEADER.size], stamp, where)
    return FileHeader(FileKind(kind), file_id, first_index, node_id, directory_id, crc or 1, cipher)


class _Window:
    """A read-ahead buffer for reading a file sequentially."""

    def __init__(self, files: Files, name: str) -> None:
        self._files = files
        self._name = name
        self._start = 0
        self.data = b""

    def at(self, offset: int, size_bytes: int) -> int:
        """Buffer `size_bytes` from file offset `offset`, and return their position in `data`.

        Fewer bytes are available at the end of the file.
        """
        at = offset - self._start
        if at + size_bytes > len(self.data):
            self.data = self._files.read(self._name, offset, max(size_bytes, _READ_BYTES))
            self._start, at = offset, 0
        return at


def read_blocks(
    files: Files, name: str, entry: SnapshotFileEntry
) -> Iterator[tuple[int, int, bytes]]:
    """Verify each block and yield its (kind, count, body), then verify the final checksum.

    Raises StorageCorrupt with the file and offset. Reads about a mebibyte at a time.
    """
    where = files.describe(name)
    size_bytes = files.size(name)
    if size_bytes != entry.end:
        raise corrupt(
            where, min(size_bytes, entry.end), f"it has {size_bytes} bytes, not {entry.end}"
        )
    chain, offset = 0, 0
    for found in _walk(files, name, entry):
        if isinstance(found, str):
            raise corrupt(where, offset, found)
        offset, chain, block = found
        if block is not None:
            yield block
    if (chain, offset) != (entry.chain, entry.end):
        raise corrupt(where, offset, f"it ends with chain {chain:08x}, MANIFEST says {entry}")


def verified_bytes(files: Files, name: str, entry: SnapshotFileEntry) -> int:
    """Return the length of a file's valid prefix.

    Returns 0 for a complete file whose final checksum differs from the one in `entry`.
    """
    offset = chain = 0
    for found in _walk(files, name, entry):
        if isinstance(found, str):
            break
        offset, chain, _ = found
    return offset if offset < entry.end or chain == entry.chain else 0


def _walk(
    files: Files, name: str, entry: SnapshotFileEntry
) -> Iterator[tuple[int, int, tuple[int, int, bytes] | None] | str]:
    """Yield (end offset, checksum, block) for the header, whose block is None, and each record.

    Stops at `entry.end`, or after yielding a string that says why the next record is invalid.
    """
    header = read_header(files, name)
    if (header.kind, header.first_index) != (entry.kind, entry.first_index):
        yield f"it holds {header.kind.name} from index {header.first_index}, not {entry}"
        return
    window = _Window(files, name)
    chain, offset = header.tag, HEADER_BYTES
    yield offset, chain, None
    while offset < entry.end:
        at = window.at(offset, RECORD_BYTES + CRC_FROM)
        record = decode_record(window.data, at, header.tag)
        if isinstance(record, str):
            yield record
            return
        block_bytes, previous, _, check = record
        at = window.at(offset, RECORD_BYTES + block_bytes) + RECORD_BYTES
        plain = header.cipher.decrypt(offset, window.data[at : at + block_bytes])
        plain_bytes = block_bytes - header.cipher.overhead_bytes
        block = plain if isinstance(plain, str) else decode_block(plain, plain_bytes)
        if previous != chain:
            block = f"the checksum chain is broken: found {previous:08x}, expected {chain:08x}"
        if isinstance(block, str):
            yield block
            return
        chain = check
        offset += RECORD_BYTES + block_bytes
        yield offset, chain, block


def read_items(files: Files, name: str, entry: SnapshotFileEntry) -> Iterator[ItemsBlock]:
    """Yield the blocks of an items file, checking that they ascend within its index range."""
    last_index = entry.first_index - 1
    for kind, count, body in read_blocks(files, name, entry):
        try:
            if kind != ITEMS_BLOCK:
                raise ValueError(f"a block of kind {kind} does not belong in this file")
            block = decode_items(body, count)
            if not (count and last_index < block.indexes[0] <= block.indexes[-1]):
                raise ValueError(f"the block after index {last_index} is empty or out of order")
            last_index = block.indexes[-1]
            if last_index > entry.last_index:
                raise ValueError(f"entry {last_index} is out of range: MANIFEST says {entry}")
        except ValueError as error:
            raise _undecodable(files, name, error) from error
        yield block


def read_records(files: Files, name: str, entry: SnapshotFileEntry) -> Iterator[list[Record]]:
    """Yield the records of a state file, block by block, in order."""
    last = (0, 0)
    for kind, count, body in read_blocks(files, name, entry):
        try:
            if kind != RECORDS_BLOCK:
                raise ValueError(f"a block of kind {kind} does not belong in this file")
            records = decode_records(body, count)
            for record in records:
                if record[:2] <= last:
                    raise ValueError(f"record {record[:2]} is out of order after {last}")
                last = record[:2]
        except ValueError as error:
            raise _undecodable(files, name, error) from error
        yield records


def _undecodable(files: Files, name: str, why: ValueError) -> StorageCorrupt:
    return StorageCorrupt(
        f"{files.describe(name)}: a block does not decode: {why}; "
        "rebuild this member from the others, or restore a backup"
    )
