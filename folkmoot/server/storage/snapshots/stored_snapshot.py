"""Reads a snapshot from disk, and tracks which of its entries are live.

A server reads a `StoredSnapshot` at startup and after receiving a snapshot. Reading also builds an
`ItemsFile` summary of each items file, so that a compaction need not read the files that it keeps.

Every byte is verified. Inconsistent contents raise StorageCorrupt even if all checksums match,
because files also come from other members and from backups.
"""

from __future__ import annotations

import math
import zlib
from array import array
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from itertools import compress
from operator import le

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import RemoteProtocolError, StorageCorrupt
from folkmoot.core.protocol.codec import pack, unpack
from folkmoot.core.protocol.snapshot_data import ONE, Items, RecordKind
from folkmoot.core.protocol.snapshot_files import SnapshotFileEntry
from folkmoot.server.storage.disk.files import Files
from folkmoot.server.storage.snapshots.snapshot_blocks import (
    ENTRY_BYTES,
    ItemsBlock,
    Record,
    decode_parts,
)
from folkmoot.server.storage.snapshots.snapshot_file import (
    HEADER_BYTES,
    LIVENESS,
    file_name,
    read_items,
    read_records,
)


@lazy_attrs.define(eq=False)
class ItemsFile:
    """An in-memory summary of one items file, with its liveness as of the compaction index.

    - `indexes`, `sizes` and `alive` have one element per entry, in file order.
    - `parts` maps the position of each live multi-item entry to a mask with one byte per item. At
      least one of those items is live.
    - `live_count` and `live_bytes` cover the live entries, and `total_bytes` covers all. An entry
      that has lost some of its items counts proportionally in `live_bytes`.
    """

    entry: SnapshotFileEntry
    indexes: array[int] = attrs.field(factory=lambda: array("Q"), repr=False)
    sizes: array[int] = attrs.field(factory=lambda: array("I"), repr=False)
    """Bytes of each entry's operation."""
    alive: bytearray = attrs.field(factory=bytearray, repr=False)
    parts: dict[int, bytes] = attrs.field(factory=dict, repr=False)
    written: dict[int, int] = attrs.field(factory=dict, repr=False)
    """For each entry in `parts`, how many of its items were live when the file was written."""
    total_bytes: int = 0
    live_count: int = 0
    live_bytes: int = 0
    maybe_dead_bytes: int = 0
    """The part of `live_bytes` that may be dead, since an entry may have lost its largest items."""
    dead_bytes: int = 0
    """The size of the entries that have no live item."""
    clean_index: float = math.inf
    """The file holds no item that was superseded at or before this log index."""

    @property
    def name(self) -> str:
        """The file's name."""
        return file_name(self.entry.kind, self.entry.file_id)

    @property
    def size_bytes(self) -> int:
        """Bytes of the file."""
        return self.entry.end

    @property
    def copy_bytes(self) -> int:
        """An upper bound on the size after rewriting. Partly dead entries count in full."""
        if not self.live_count:
            return 0
        dead_count = len(self.indexes) - self.live_count
        return self.size_bytes - self.dead_bytes - ENTRY_BYTES * dead_count

    def copy(self, after: int) -> ItemsFile:
        """Return a copy in which to mark the items that were superseded after an index."""
        return attrs.evolve(
            self,
            clean_index=min(self.clean_index, after),
            alive=bytearray(self.alive),
            parts=dict(self.parts),
            written=dict(self.written),
        )

    def add(self, block: ItemsBlock) -> None:
        """Account for a newly written block, all of whose entries are live."""
        position = len(self.indexes)
        for at, mask in block.parts.items():
            self.parts[position + at] = mask
            self.written[position + at] = mask.count(1)
        self.indexes.extend(block.indexes)
        sizes = [len(operation) for operation in block.operations]
        self.sizes.extend(sizes)
        self.alive.extend(b"\1" * len(sizes))
        size_bytes = sum(sizes)
        self.total_bytes += size_bytes
        self.live_bytes += size_bytes
        self.live_count += len(sizes)

    def supersede_all(self, indexes: Sequence[int]) -> int:
        """Mark item 0 of each of these entries as dead. This is the hot path of marking.

        Returns how many of the items were already dead or did not exist.
        """
        own, alive, sizes, parts = self.indexes, self.alive, self.sizes, self.parts
        dead_bytes = dead_count = already_dead = 0
        end = len(own)
        for index in indexes:
            position = bisect_left(own, index)
            if parts and position in parts:
                already_dead += not self.supersede(index, 0)
                continue
            if position == end or own[position] != index or not alive[position]:
                already_dead += 1
                continue
            alive[position] = 0
            dead_bytes += sizes[position]
            dead_count += 1
        self.live_bytes -= dead_bytes
        self.dead_bytes += dead_bytes
        self.live_count -= dead_count
        return already_dead

    def supersede(self, index: int, ordinal: int) -> bool:
        """Mark an item as dead, and its entry too if no live item remains.

        Returns False if the item was not live.
        """
        position = bisect_left(self.indexes, index)
        if self.indexes[position : position + 1] != array("Q", [index]) or not self.alive[position]:
            return False
        mask = self.parts.get(position, b"\1")
        if not 0 <= ordinal < len(mask) or not mask[ordinal]:
            return False
        if position in self.parts:
            left = mask[:ordinal] + b"\0" + mask[ordinal + 1 :]
            if b"\1" in left:  # much faster than `any`
                before = self._live_bytes_of(position)
                self.maybe_dead_bytes -= self._maybe_dead_bytes_of(position)
                self.parts[position] = left
                self.live_bytes -= before - self._live_bytes_of(position)
                self.maybe_dead_bytes += self._maybe_dead_bytes_of(position)
                return True
        self.kill(position)
        return True

    def kill(self, position: int) -> None:
        """Mark the entry at `position` as dead, with all of its items."""
        assert self.alive[position], f"entry {self.indexes[position]} died twice"
        self.live_bytes -= self._live_bytes_of(position)
        self.dead_bytes += self.sizes[position]
        self.live_count -= 1
        self.alive[position] = 0
        if position in self.parts:
            self.maybe_dead_bytes -= self._maybe_dead_bytes_of(position)
            del self.parts[position], self.written[position]

    def _live_bytes_of(self, position: int) -> int:
        """Estimate a live entry's size without its dead items, assuming items of equal size."""
        mask = self.parts.get(position)
        size_bytes = self.sizes[position]
        return size_bytes if mask is None else size_bytes * mask.count(1) // self.written[position]

    def _maybe_dead_bytes_of(self, position: int) -> int:
        """Return an entry's part in `maybe_dead_bytes`."""
        count, written = self.parts.get(position, b"").count(1), self.written[position]
        return self.sizes[position] * count // written if count < written else 0

    def take(self, block: ItemsBlock) -> None:
        """Account for a block that was read from disk. Call `restore_liveness` first."""
        position, count = len(self.indexes), len(block)
        alive = self.alive[position : position + count]
        sizes = [len(operation) for operation in block.operations]
        self.indexes.extend(block.indexes)
        self.sizes.extend(sizes)
        self.total_bytes += sum(sizes)
        self.live_count += sum(alive)
        whole_bytes = sum(compress(sizes, alive))
        self.live_bytes += whole_bytes
        self.dead_bytes += sum(sizes) - whole_bytes
        # Count even items that died before the file was written: releases up to 0.8.0 kept some.
        if 0 in alive or any(0 in self.parts[position + at] for at in block.parts):
            self.clean_index = 0
        for at, mask in block.parts.items():
            if alive[at]:
                self.written[position + at] = mask.count(1)
                self.live_bytes -= sizes[at] - self._live_bytes_of(position + at)
                self.maybe_dead_bytes += self._maybe_dead_bytes_of(position + at)

    def liveness(self) -> bytes:
        """Encode which entries and items are live, for the state file."""
        parts = [[position, mask] for position, mask in sorted(self.parts.items())]
        return pack([zlib.compress(self.alive, 1), parts])

    def restore_liveness(self, data: bytes) -> None:
        """Load the result of `liveness`, before any block of the file is read.

        Raises ValueError, TypeError or RemoteProtocolError if `data` is malformed.
        """
        packed, parts = unpack(data)
        count_max = (self.entry.end - HEADER_BYTES) // ENTRY_BYTES
        self.alive = bytearray(_decompress(packed, count_max))
        if self.alive.translate(None, b"\0\1"):
            raise ValueError("an entry's flag is neither 0 nor 1")
        self.parts = decode_parts(parts, len(self.alive))


def _decompress(packed: bytes, size_bytes_max: int) -> bytes:
    """Decompress data of at most `size_bytes_max` bytes. Raises ValueError or TypeError."""
    parser = zlib.decompressobj()
    try:
        data = parser.decompress(packed, size_bytes_max + 1)
    except zlib.error as error:
        raise ValueError(str(error)) from error
    if len(data) > size_bytes_max or not parser.eof or parser.unused_data:
        raise ValueError(f"{len(packed)} bytes do not decompress to at most {size_bytes_max} flags")
    return data


class StoredSnapshot:
    """A `SnapshotSource` that reads and verifies snapshot files.

    Exhaust `records` first, and then `items`. Reading also fills in `items_files`.
    """

    def __init__(
        self, files: Files, entries: Sequence[SnapshotFileEntry], names: Sequence[str] = ()
    ) -> None:
        """`entries` starts with the state file. `names` gives the paths if not in `prefix/`."""
        self._files = files
        self._state, *items = entries
        self._names = dict(zip(entries, names or file_names(entries), strict=True))
        self._by_first = {entry.first_index: ItemsFile(entry) for entry in items}
        self.items_files = list(self._by_first.values())
        """Complete once `items` is exhausted."""
        self.configuration = b""
        """The encoded Raft configuration, once `records` is exhausted."""
        self.live_count: int | None = None
        """The number of live entries, once `records` is exhausted."""
        self.record_bytes = 0
        """The total size of the records that `records` has yielded so far."""
        self.is_read = False
        """Whether the whole snapshot has been read, and therefore verified."""

    def records(self) -> Iterator[Record]:
        """Yield the state file's records, except those for liveness and the configuration."""
        name = self._names[self._state]
        missing = set(self._by_first)
        for block in read_records(self._files, name, self._state):
            for kind, key, data in block:
                if kind == RecordKind.CONFIGURATION:
                    self.configuration = data
                elif kind != LIVENESS:
                    self.record_bytes += len(data)
                    yield kind, key, data
                elif key in missing:
                    missing.remove(key)
                    self._load_liveness(name, key, data)
                else:
                    raise self._corrupt(name, f"it refers to an unknown items file at index {key}")
        if missing:
            raise self._corrupt(
                name, f"no liveness record for the items files at {sorted(missing)}"
            )
        self.live_count = sum(one.alive.count(1) for one in self.items_files)

    def _load_liveness(self, name: str, key: int, data: bytes) -> None:
        try:
            self._by_first[key].restore_liveness(data)
        except (ValueError, TypeError, RemoteProtocolError) as error:
            raise self._corrupt(
                name, f"invalid liveness record for index {key}: {error}"
            ) from error

    def items(self) -> Iterator[Items]:
        """Yield the live entries, block by block."""
        for one in self.items_files:
            name, position, parts_count = self._names[one.entry], 0, 0
            for block in read_items(self._files, name, one.entry):
                if position + len(block) > len(one.alive):
                    raise self._corrupt(
                        name, f"it has more entries than the expected {len(one.alive)}"
                    )
                ordinals = self._ordinals(one, block, position)
                parts_count += len(ordinals)
                yield self._live(one, block, position, ordinals)
                position += len(block)
            if (position, parts_count) != (len(one.alive), len(one.parts)):
                known = f"expected {len(one.alive)} and {len(one.parts)}"
                raise self._corrupt(
                    name, f"found {position} entries and {parts_count} item masks, {known}"
                )
        self.is_read = True

    def _ordinals(self, one: ItemsFile, block: ItemsBlock, position: int) -> dict[int, list[int]]:
        """Return the ordinals of the live items of each live multi-item entry in the block."""
        found = {}
        for at, mask in block.parts.items():
            if one.alive[position + at]:
                living = one.parts.get(position + at, b"")
                if len(living) != len(mask) or not all(map(le, living, mask)):
                    name = self._names[one.entry]
                    raise self._corrupt(
                        name,
                        f"item masks {living!r} and {mask!r} conflict at position {position + at}",
                    )
                found[at] = list(compress(range(len(living)), living))
        return found

    def _live(
        self, one: ItemsFile, block: ItemsBlock, position: int, ordinals: dict[int, list[int]]
    ) -> Items:
        count = len(block)
        alive = one.alive[position : position + count]
        one.take(block)
        if all(alive):
            return self._items(one, block, ordinals)
        living = block.select(alive)
        places = {at: place for place, at in enumerate(compress(range(count), alive))}
        return self._items(one, living, {places[at]: found for at, found in ordinals.items()})

    def _items(self, one: ItemsFile, block: ItemsBlock, ordinals: dict[int, list[int]]) -> Items:
        try:
            operations = unpack_operations(block.operations)
        except (RemoteProtocolError, ValueError) as error:
            name = self._names[one.entry]
            raise self._corrupt(
                name, f"invalid operations from index {block.indexes[0]}: {error}"
            ) from error
        found = {at: (ONE if live == [0] else live) for at, live in ordinals.items()}
        return Items(block.indexes, block.times, block.sessions, block.resources, operations, found)

    def _corrupt(self, name: str, why: str) -> StorageCorrupt:
        where = self._files.describe(name)
        return StorageCorrupt(
            f"{where}: {why}; rebuild this member from the others, or restore a backup"
        )


def unpack_operations(operations: Sequence[bytes]) -> list[list[object]]:
    """Decode many operations in one call, to [name, arguments] each.

    Raises RemoteProtocolError or ValueError.
    """
    header = b"\xdd" + len(operations).to_bytes(4, "big")
    found = unpack(b"".join((header, *operations)))
    if not set(map(type, found)) <= {list}:
        raise ValueError("an operation is not a list")
    return [operation[1:3] for operation in found]


def file_names(entries: Iterable[SnapshotFileEntry]) -> list[str]:
    """Return the paths of these snapshot files within the data directory."""
    return [file_name(entry.kind, entry.file_id) for entry in entries]
