"""Encodes a snapshot's entries and records as the blocks that snapshot files contain.

Pure: no I/O, no clock, no randomness. Decoding untrusted bytes raises only ValueError, and uses
memory in proportion to their size.

    block    size_bytes u32 | crc32 u32 (of the rest) | kind u8 | 3 zeros | count u32 | body
    ITEMS    base_index u64 | base_time u64 | offsets u32[count] | times u32[count]
             | sessions u64[count] | resources u64[count] | sizes u32[count]
             | parts_bytes u32 | parts | operations
    RECORDS  record ...: kind u8 | 7 zeros | id u64 | size_bytes u32 | bytes

- The columns come first, so liveness can be determined without decoding operations. An entry's
  index is base_index + offset, and its log time is base_time + time.
- An operation is msgpack [resource, name, arguments, optional fence]. It is stored as the client
  sent it, unless its machine has restated or trimmed it.
- `parts` is msgpack [[position, mask], ...] for the entries that own several items. A mask has one
  byte per item, which is 1 if the item was live when the block was written.

All integers are little-endian.
"""

from __future__ import annotations

import struct
import sys
import zlib
from array import array
from collections.abc import Sequence
from itertools import compress
from typing import Any

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import RemoteProtocolError
from folkmoot.core.protocol.codec import pack, unpack

BLOCK_BYTES = 64 << 10
"""The target size of a block, which is written or read in one step."""
ENTRY_BYTES = 28
"""The size of one entry's columns, excluding its operation."""
RECORD_HEAD_BYTES = 20
"""The size of a record's header."""
ITEMS_BLOCK = 1
RECORDS_BLOCK = 2
CRC_FROM = 8
_BLOCK = struct.Struct("<IIB3xI")
_ITEMS = struct.Struct("<QQ")
_SIZE = struct.Struct("<I")
_RECORD = struct.Struct("<B7xQI")
_COLUMN_MAX = (1 << 32) - 1
_IS_BIG_ENDIAN = sys.byteorder == "big"

Record = tuple[int, int, bytes]
"""(kind, id, bytes)"""


@lazy_attrs.define(eq=False)
class ItemsBlock:
    """Entries in order of index, as parallel columns."""

    indexes: array[int]
    times: list[int]
    sessions: array[int]
    resources: array[int]
    operations: list[bytes]
    parts: dict[int, bytes]
    """For each entry with several items, by position: one byte per item, 1 if it is live."""

    def __len__(self) -> int:
        return len(self.indexes)

    @classmethod
    def empty(cls) -> ItemsBlock:
        """Create an empty block."""
        return cls(array("Q"), [], array("Q"), array("Q"), [], {})

    def extend(self, more: ItemsBlock) -> None:
        """Add another block's entries."""
        count = len(self)
        for at, mask in more.parts.items():
            self.parts[count + at] = mask
        self.indexes.extend(more.indexes)
        self.times.extend(more.times)
        self.sessions.extend(more.sessions)
        self.resources.extend(more.resources)
        self.operations.extend(more.operations)

    def select(self, chosen: Sequence[int]) -> ItemsBlock:
        """Return a block of the entries whose position in `chosen` is nonzero."""
        places = {at: place for place, at in enumerate(compress(range(len(self)), chosen))}
        return ItemsBlock(
            array("Q", compress(self.indexes, chosen)),
            list(compress(self.times, chosen)),
            array("Q", compress(self.sessions, chosen)),
            array("Q", compress(self.resources, chosen)),
            list(compress(self.operations, chosen)),
            {places[at]: mask for at, mask in self.parts.items() if at in places},
        )


def encode_items(block: ItemsBlock) -> bytes:
    """Encode entries, at least one, whose indexes and times span less than 2^32."""
    base_index, base_time = block.indexes[0], block.times[0]
    parts = pack([[position, mask] for position, mask in sorted(block.parts.items())])
    body = b"".join(
        (
            _ITEMS.pack(base_index, base_time),
            _column("I", [index - base_index for index in block.indexes]),
            _column("I", [time - base_time for time in block.times]),
            _column("Q", block.sessions),
            _column("Q", block.resources),
            _column("I", [len(operation) for operation in block.operations]),
            _SIZE.pack(len(parts)),
            parts,
            *block.operations,
        )
    )
    return encode_block(ITEMS_BLOCK, len(block), body)


def fits_behind(block: ItemsBlock, index: int, time: int) -> bool:
    """Whether an entry's index and time fit in 32 bits, relative to the block's first entry."""
    if not block.indexes:
        return True
    return index - block.indexes[0] <= _COLUMN_MAX and time - block.times[0] <= _COLUMN_MAX


def decode_items(body: bytes, count: int) -> ItemsBlock:
    """Decode the body of an ITEMS block. Raises ValueError if it is malformed."""
    try:
        return _decode_items(body, count)
    except (TypeError, OverflowError, struct.error, RemoteProtocolError) as error:
        raise ValueError(f"a block of {count} entries is malformed: {error}") from error


def _decode_items(body: bytes, count: int) -> ItemsBlock:
    base_index, base_time = _ITEMS.unpack_from(body)
    at = _ITEMS.size
    columns: list[array[int]] = []
    for code in "IIQQI":
        column = array(code)
        column.frombytes(body[at : at + count * column.itemsize])
        if len(column) != count:
            raise ValueError(f"a column has {len(column)} entries, but its block has {count}")
        if _IS_BIG_ENDIAN:
            column.byteswap()
        columns.append(column)
        at += count * column.itemsize
    offsets, times, sessions, resources, sizes = columns
    parts_bytes = _SIZE.unpack_from(body, at)[0]
    at += _SIZE.size
    parts = decode_parts(unpack(body[at : at + parts_bytes]), count)
    at += parts_bytes
    operations: list[bytes] = []
    for size_bytes in sizes:
        operations.append(body[at : at + size_bytes])
        at += size_bytes
    if at != len(body):
        raise ValueError(f"the operations end at byte {at}, but the block ends at {len(body)}")
    indexes = array("Q", [base_index + offset for offset in offsets])
    return ItemsBlock(
        indexes, [base_time + time for time in times], sessions, resources, operations, parts
    )


def decode_parts(found: Any, count: int) -> dict[int, bytes]:
    """Validate [position, mask] pairs and return a dict. Raises ValueError or TypeError."""
    parts: dict[int, bytes] = {}
    last = -1
    for position, mask in found:
        if type(position) is not int or not last < position < count:
            raise ValueError(f"item mask position {position!r} is not in {last + 1} to {count - 1}")
        if type(mask) is not bytes or 1 not in mask or mask.translate(None, b"\0\1"):
            raise ValueError(f"the item mask at position {position} is invalid: {mask!r:.40}")
        parts[position] = mask
        last = position
    return parts


def encode_records(records: Sequence[Record]) -> bytes:
    """Encode records as one block."""
    parts: list[bytes] = []
    for kind, key, data in records:
        parts += (_RECORD.pack(kind, key, len(data)), data)
    return encode_block(RECORDS_BLOCK, len(records), b"".join(parts))


def decode_records(body: bytes, count: int) -> list[Record]:
    """Decode the body of a RECORDS block. Raises ValueError if it is malformed."""
    records = []
    at = 0
    for _ in range(count):
        if len(body) - at < _RECORD.size:
            raise ValueError(f"{count} records do not fit in a block of {len(body)} bytes")
        kind, key, size_bytes = _RECORD.unpack_from(body, at)
        at += _RECORD.size + size_bytes
        records.append((kind, key, body[at - size_bytes : at]))
    if at != len(body):
        raise ValueError(f"the records end at byte {at}, but the block ends at {len(body)}")
    return records


def _column(code: str, values: Sequence[int]) -> bytes:
    column = array(code, values)
    if _IS_BIG_ENDIAN:
        column.byteswap()
    return column.tobytes()


def encode_block(kind: int, count: int, body: bytes) -> bytes:
    """Put size, checksum, kind and count before a body."""
    size_bytes = _BLOCK.size + len(body)
    tail = _BLOCK.pack(size_bytes, 0, kind, count)[CRC_FROM:] + body
    return struct.pack("<II", size_bytes, zlib.crc32(tail)) + tail


def decode_block(data: bytes, size_bytes: int) -> tuple[int, int, bytes] | str:
    """Verify a block and return (kind, count, body), or why it does not verify."""
    if len(data) < size_bytes or size_bytes < _BLOCK.size:
        return f"a block is too short: {size_bytes} bytes declared, {len(data)} present"
    declared, crc, kind, count = _BLOCK.unpack_from(data)
    found = zlib.crc32(memoryview(data)[CRC_FROM:])
    if (declared, crc) != (size_bytes, found):
        return (
            f"a block has {size_bytes} bytes and checksum {found:08x}, "
            f"but declares {declared} and {crc:08x}"
        )
    return kind, count, data[_BLOCK.size :]
