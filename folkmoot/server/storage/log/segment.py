"""The format of a log segment, and `Segment`, which represents one such file in memory.

    log/0000000007.seg

    0        header: magic 8 | version u32 | header_bytes u32 | segment_id u64 | first_index u64
             | previous_id u64 | previous_chain u32 | 4 reserved | directory_id 16 | node_id u64
             | zeros | crc32 u32 of the 508 bytes before it
    512      record | record | record | ... | (mark) | zeros up to the preallocated size

    record   tag u32 | size_bytes u32 | previous u32 | durable u64 | check u32 | batch (size_bytes)
    mark     a record without a batch (size_bytes 0)

The fields before a record's batch are called its frame:
- `tag` is the header's checksum, so it depends on the segment's ID, first index, predecessor,
  directory and node. It is never 0. This distinguishes records from zero-filled blocks and from
  blocks of other files.
- `previous` is the `check` of the preceding record, or the tag for the first record. The checksums
  thus form a chain. The header's `previous_chain` is the last `check` of the preceding segment, so
  the chain covers the whole log.
- `durable` is the highest index that was known to be durable when the record was written. It is
  always below the record's first index. Recovery uses it to distinguish a torn tail from corruption
  (bug F1).
- `check` is the CRC-32 of the other four fields and of the batch's first 8 bytes, which hold the
  batch's own size and CRC-32. This avoids a second pass over the batch, and is as strong as one
  checksum of everything: every read verifies both checksums, each byte is covered by one of them,
  and either misses a random error with probability 2^-32.

The last batch has no later record to show that it was synced. A mark serves that purpose. It is
written after a sync, when the log is idle or closing, and the next record overwrites it.

The header is durable before the manifest lists the segment and before any record is written.
Records are never overwritten with other records: truncating the log seals the segment at the
truncation point, and appending continues in a new segment.

An encrypted segment has version 2, a stamp (key ID and salt) after `node_id`, and an envelope in
place of each batch (see `cipher.py`). Once reopened, it is never appended to under the same salt,
because that could reuse a nonce.
"""

from __future__ import annotations

import struct
import zlib
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence

from folkmoot.core.errors import StorageCorrupt, StorageError
from folkmoot.core.protocol.batch import Batch, decode_batch
from folkmoot.core.protocol.log_write import LogPoint
from folkmoot.runtime import data_layout
from folkmoot.server.storage.cipher import PLAIN, STAMP_BYTES, Cipher
from folkmoot.server.storage.disk.files import Files
from folkmoot.server.storage.keyring import Keyring
from folkmoot.server.storage.metadata.manifest import SegmentEntry

SUBDIR = data_layout.LOG_DIR
HEADER_BYTES = 512
SHORT_BYTES = 1 << 20
"""The minimum preallocation for a segment that will probably be sealed before it is full."""
_MAGIC = b"FMSEGMNT"
_VERSION = 1
_ENCRYPTED_VERSION = 2
_HEADER = struct.Struct("<8sIIQQQI4x16sQ")
_RECORD = struct.Struct("<IIIQ")
_CHECK = struct.Struct("<I")
RECORD_BYTES = _RECORD.size + _CHECK.size
_INNER_BYTES = 8  # the batch's size and crc32


def segment_name(segment_id: int) -> str:
    """Return a segment's path within the data directory."""
    return f"{SUBDIR}/{segment_id:010d}.seg"


def first_index_of(files: Files, name: str) -> int:
    """Return the first index in a segment's header, or 0 if the header is damaged."""
    head = files.read(name, 0, HEADER_BYTES)
    body, check = head[: HEADER_BYTES - _CHECK.size], head[HEADER_BYTES - _CHECK.size :]
    return int(_HEADER.unpack_from(body)[4]) if check == _CHECK.pack(zlib.crc32(body)) else 0


def corrupt(where: str, offset: int, why: str) -> StorageCorrupt:
    """Build the error for corruption at `offset` of the file `where`, including the remedy."""
    return StorageCorrupt(
        f"{where} at offset {offset}: {why}; stored data is damaged, and was left unchanged: "
        "rebuild this member from the others, or restore a backup"
    )


def encode_record(tag: int, previous: int, durable: int, data: bytes) -> tuple[bytes, int]:
    """Return the frame for a batch, and its checksum, which the next record must chain to."""
    head = _RECORD.pack(tag, len(data), previous, durable)
    check = zlib.crc32(head + data[:_INNER_BYTES])
    return head + _CHECK.pack(check), check


def decode_record(data: bytes, offset: int, tag: int) -> tuple[int, int, int, int] | str:
    """Verify the frame at `offset`, and return (size_bytes, previous, durable, check).

    If the frame is invalid, return the reason as a string. The batch itself is not verified.
    """
    if len(data) - offset < RECORD_BYTES:
        return f"a record's frame needs {RECORD_BYTES} bytes, but only {len(data) - offset} remain"
    found, size_bytes, previous, durable = _RECORD.unpack_from(data, offset)
    if found != tag:
        return f"tag {found:08x} is not this segment's {tag:08x}"
    body = offset + RECORD_BYTES
    inner = data[body : body + min(size_bytes, _INNER_BYTES)]
    check = zlib.crc32(data[offset : offset + _RECORD.size] + inner)
    stored_crc: int = _CHECK.unpack_from(data, offset + _RECORD.size)[0]
    if check != stored_crc:
        return f"the record's checksum is {check:08x}, expected {stored_crc:08x}"
    return size_bytes, previous, durable, check


def goes_beyond(data: bytes, tag: int) -> bool:
    """Whether the record at the start of `data` extends past the end of `data`."""
    if len(data) < RECORD_BYTES:
        return True
    found, size_bytes, *_ = _RECORD.unpack_from(data)
    can_be_checked = len(data) >= RECORD_BYTES + _INNER_BYTES
    if found != tag or (can_be_checked and isinstance(decode_record(data, 0, tag), str)):
        return False
    return bool(RECORD_BYTES + size_bytes > len(data))


class Segment:
    """One segment file: its position in the log, its batch offsets, and any unwritten batches.

    Invariants:
    - `firsts` and `offsets` hold each batch's first index and file offset, and strictly increase.
      They are not stored, but rebuilt from the records whenever the file is opened (bug F7).
    - All bytes in [512, `end`) are valid records. Staged records will be written at `end`.
    - `firsts`, `offsets`, `chain`, `last_index` and `last_term` include the staged records.
    - The writer moves `end` last. A reader in another thread takes `end` first, and uses only the
      records before it, so each of them has been written.
    - No batch is staged when the writer seals, truncates or reads the segment.
    """

    def __init__(
        self, entry: SegmentEntry, previous_id: int, previous_chain: int, last_term: int,
        directory_id: bytes, node_id: int, capacity: int, keys: Keyring | Cipher,
    ) -> None:  # fmt: skip
        """Pass a keyring as `keys` for a new segment, or the file's cipher for an existing one."""
        key_id = keys.current_id if isinstance(keys, Keyring) else keys.key_id
        fields = _HEADER.pack(
            _MAGIC, _ENCRYPTED_VERSION if key_id else _VERSION, HEADER_BYTES,
            entry.segment_id, entry.first_index, previous_id, previous_chain, directory_id, node_id,
        )  # fmt: skip
        self.cipher = keys.new_cipher(fields) if isinstance(keys, Keyring) else keys
        self.overhead_bytes = RECORD_BYTES + self.cipher.overhead_bytes
        """The size of a record in addition to its batch."""
        body = (fields + self.cipher.stamp).ljust(HEADER_BYTES - _CHECK.size, b"\0")
        crc = zlib.crc32(body)
        self.header = body + _CHECK.pack(crc)
        self.segment_id = entry.segment_id
        self.name = segment_name(entry.segment_id)
        self.first_index = entry.first_index
        self.owner = directory_id, node_id
        self.link = previous_id, previous_chain
        """The ID and final checksum of the segment that preceded this one at its creation."""
        self.tag = crc or 1
        self.capacity = capacity
        """The preallocated size of the file in bytes, including the header."""
        self.firsts = array("Q")
        self.offsets = array("Q")
        self.end = HEADER_BYTES
        self.chain = self.tag
        self.last_index = entry.first_index - 1
        self.last_term = last_term
        self.last_log_time = 0
        """Log time of the last batch; not known while the segment is empty."""
        self.marked = False
        """Whether a durability mark was written at `end`, or was skipped for lack of space."""
        self.known_durable_index = 0
        """The highest `durable` field that recovery found in this segment's records."""
        self._parts: list[bytes] = []
        self.staged_end = self.end
        """Where the next record goes, counting those that are staged."""

    @classmethod
    def load(cls, files: Files, entry: SegmentEntry, last_term: int, capacity: int) -> Segment:
        """Read a segment's header, but not its records. Raises StorageCorrupt or KeyMissing."""
        name = segment_name(entry.segment_id)
        data = files.read(name, 0, HEADER_BYTES)
        found = cls.decode(data, files.describe(name), files.keyring, entry)
        found.last_term, found.capacity = last_term, capacity
        return found

    @classmethod
    def decode(
        cls, data: bytes, where: str, keyring: Keyring, entry: SegmentEntry | None = None
    ) -> Segment:
        """Verify a header, and that it belongs to `entry` if that is given."""
        if len(data) < HEADER_BYTES:
            raise corrupt(where, 0, f"the header has only {len(data)} of {HEADER_BYTES} bytes")
        crc, stored_crc = zlib.crc32(data[: -_CHECK.size]), _CHECK.unpack(data[-_CHECK.size :])[0]
        if crc != stored_crc:
            raise corrupt(
                where, 0, f"the header's checksum is {crc:08x}, expected {stored_crc:08x}"
            )
        magic, version, _, segment_id, first_index, previous_id, chain, directory_id, node_id = (
            _HEADER.unpack_from(data)
        )
        if magic == _MAGIC and version not in (_VERSION, _ENCRYPTED_VERSION):
            raise StorageError(
                f"{where}: format version {version}, but this release reads 1 to "
                f"{_ENCRYPTED_VERSION}; use the release that wrote this directory, or a newer one"
            )
        entry = entry or SegmentEntry(segment_id, first_index)
        if (magic, segment_id, first_index) != (_MAGIC, entry.segment_id, entry.first_index):
            found = f"segment {segment_id} from index {first_index} ({magic!r})"
            raise corrupt(where, 0, f"{found} where the manifest lists {entry}")
        cipher = PLAIN
        if version == _ENCRYPTED_VERSION:
            stamp = data[_HEADER.size : _HEADER.size + STAMP_BYTES]
            cipher = keyring.cipher(data[: _HEADER.size], stamp, where)
        return cls(entry, previous_id, chain, 0, directory_id, node_id, HEADER_BYTES, cipher)

    def end_of_records(self, data: bytes, offset: int) -> int:
        """Return where this segment's records end in `data`, given where they begin."""
        while not isinstance(record := decode_record(data, offset, self.tag), str):
            offset += RECORD_BYTES + record[0]
        return offset

    @property
    def point(self) -> LogPoint:
        """The index, term and log time of the last entry."""
        return LogPoint(self.last_index, self.last_term, self.last_log_time)

    def entry(self, *, sealed: bool) -> SegmentEntry:
        """Return this segment's entry for the manifest."""
        if not sealed:
            return SegmentEntry(self.segment_id, self.first_index)
        return SegmentEntry(
            self.segment_id, self.first_index, self.last_index, self.end, self.chain
        )

    def stage(self, batch: Batch, durable: int) -> None:
        """Append a batch in memory, for the next `flush` to write."""
        assert durable < batch.first_index, f"durable {durable} at batch {batch.first_index}"
        data, offset = batch.data, self.staged_end
        if self.cipher is not PLAIN:  # saves a call in the hot path
            data = self.cipher.encrypt(offset, data)
        frame, self.chain = encode_record(self.tag, self.chain, durable, data)
        self._parts += (frame, data)
        self.firsts.append(batch.first_index)
        self.offsets.append(offset)
        self.staged_end = offset + RECORD_BYTES + len(data)
        self.last_index = batch.last_index
        self.last_term = batch.term
        self.last_log_time = batch.log_time
        assert self.staged_end <= self.capacity, f"{self.staged_end} of {self.capacity} bytes"

    def flush(self, files: Files) -> int:
        """Write all staged batches at once, publish them to readers, and return the byte count."""
        if not self._parts:
            return 0
        data, size_bytes = b"".join(self._parts), self.staged_end - self.end
        assert len(data) == size_bytes, f"{len(data)} bytes for {self.end}..{self.staged_end}"
        files.write(self.name, self.end, data)
        self._parts = []
        self.marked = False
        self.end = self.staged_end
        return size_bytes

    def mark(self, files: Files) -> None:
        """Write a mark that all earlier records are durable, if it fits. It is not synced."""
        assert not self._parts, f"{len(self._parts)} parts are staged"
        if self.end + RECORD_BYTES <= self.capacity:
            frame, _ = encode_record(self.tag, self.chain, self.last_index, b"")
            files.write(self.name, self.end, frame)
        self.marked = True

    def place(self, batch: Batch, offset: int, check: int) -> None:
        """Add a batch that recovery has verified at `offset` to the in-memory index."""
        assert offset == self.end == self.staged_end, f"{offset} {self.end} {self.staged_end}"
        self.firsts.append(batch.first_index)
        self.offsets.append(offset)
        self.end = self.staged_end = offset + self.overhead_bytes + len(batch.data)
        self.chain = check
        self.last_index = batch.last_index
        self.last_term = batch.term
        self.last_log_time = batch.log_time

    def cut_after(self, files: Files, index: int) -> Segment:
        """Return a copy that ends at `index`, which must end a batch other than the last."""
        assert not self._parts, f"{len(self._parts)} parts are staged"
        count = bisect_right(self.firsts, index)
        assert 0 < count < len(self.firsts), f"cut after {index}, {self.entry(sealed=True)}"
        start, stop = self.offsets[count - 1], self.offsets[count]
        data = files.read(self.name, start, stop - start)
        where = files.describe(self.name)
        found = decode_record(data, 0, self.tag)
        if isinstance(found, str):
            raise corrupt(where, start, found)
        batch = read_batch(data, 0, found[0], self.cipher, start)
        if isinstance(batch, str):
            raise corrupt(where, start, batch)
        assert batch.last_index == index, f"cut after {index} inside a batch to {batch.last_index}"
        cut = Segment.load(files, self.entry(sealed=False), batch.term, self.capacity)
        cut.offsets, cut.firsts = self.offsets[:count], self.firsts[:count]
        cut.end = cut.staged_end = stop
        cut.chain, cut.last_index, cut.last_log_time = found[3], index, batch.log_time
        return cut

    def span(self, first_index: int, bytes_max: int) -> tuple[int, int]:
        """Return a byte range of whole batches, starting with the one that holds `first_index`.

        The range is limited to about `bytes_max`, but includes at least one batch if any ends at or
        after `first_index`. Safe in any thread.
        """
        end = self.end
        count = bisect_left(self.offsets, end)
        at = max(bisect_right(self.firsts, first_index, 0, count) - 1, 0)
        if at >= count:
            return end, end
        start = self.offsets[at]
        beyond = bisect_right(self.offsets, start + bytes_max, at, count)
        if beyond == count and end - start <= bytes_max:
            return start, end
        last = max(beyond - 1, at + 1)
        return start, self.offsets[last] if last < count else end

    def offset_from(self, index: int) -> int:
        """Return the offset of the first batch that begins at or after `index`, or the end."""
        at = bisect_left(self.firsts, index)
        return self.offsets[at] if at < len(self.firsts) else self.end


def read_batch(
    data: bytes, offset: int, size_bytes: int, cipher: Cipher = PLAIN, start: int = 0
) -> Batch | str:
    """Decode the batch of the record at `offset` in `data`, or return why it is invalid.

    `start` is the file offset at which `data` begins.
    """
    body = offset + RECORD_BYTES
    if size_bytes > len(data) - body:
        return f"a batch needs {size_bytes} bytes, but only {len(data) - body} remain"
    plain = cipher.decrypt(start + offset, data[body : body + size_bytes])
    if isinstance(plain, str):
        return plain
    try:
        batch = decode_batch(plain)
    except StorageCorrupt as error:
        return str(error)
    if len(batch.data) != len(plain):
        return f"the batch has {len(batch.data)} bytes, but its record declares {size_bytes}"
    return batch


def read_records(
    data: bytes, segment: Segment, start: int, where: str, previous: int | None = None
) -> Iterator[Batch]:
    """Yield the batches in `data`, which consists of whole records from file offset `start`.

    Raises StorageCorrupt if a frame, a batch or the checksum chain is invalid.
    """
    offset = 0
    while offset < len(data):
        found = decode_record(data, offset, segment.tag)
        if isinstance(found, str):
            raise corrupt(where, start + offset, found)
        size_bytes, before, _, check = found
        if previous is not None and before != previous:
            why = f"the checksum chain is broken: found {before:08x}, expected {previous:08x}"
            raise corrupt(where, start + offset, why)
        batch = read_batch(data, offset, size_bytes, segment.cipher, start)
        if isinstance(batch, str):
            raise corrupt(where, start + offset, batch)
        yield batch
        previous = check
        offset += RECORD_BYTES + size_bytes


def read_batches(
    files: Files, segments: Sequence[Segment], first_index: int, bytes_max: int
) -> list[Batch]:
    """Read about `bytes_max` of batches, starting with the one that holds `first_index`.

    That batch is returned even if it is larger. Any thread may call this, provided that the list
    `segments` does not change during the call.
    """
    found: list[Batch] = []
    for one in _from_index(segments, first_index):
        start, end = one.span(first_index, bytes_max)
        if found and end - start > bytes_max:
            break
        bytes_max -= end - start
        if start < end:
            data = files.read(one.name, start, end - start)
            found += read_records(data, one, start, files.describe(one.name))
        if end < one.end:
            break  # a small batch from the next segment might still fit, but would leave a gap
    return found


def _from_index(segments: Sequence[Segment], first_index: int) -> Sequence[Segment]:
    """Return the segments that hold batches which end at or after `first_index`."""
    at = len(segments)
    while at and segments[at - 1].last_index >= first_index:
        at -= 1
    return segments[at:]
