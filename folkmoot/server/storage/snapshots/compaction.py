"""Builds the next snapshot from the previous one and the log after it (log cleaning, §5.3).

Compaction does not interpret entries. While they were applied, a ledger recorded which items they
created and superseded (`core/protocol/snapshot_data.py`). Below, `=` is a live entry and `.` a dead
one:

    before   snapshot to 400:  [1..180 = = .][181..400 . = .]      log: [401..900][901..1300][1301..
                                     many are dead ^
    after    snapshot to 1300: [1..180 = = .][181..1300 = = = = =]

There are four phases:
- Mark: record each superseded item as dead, and its entry too if no other item of it is live.
- Plan: choose the files to rewrite, within the available disk space (`compaction_plan.py`).
- Copy: write the live entries of those files, and of the log up to the compaction index, to new
  files.
- State: write the state file, with all current records and the liveness of each items file.

`server/housekeeper.py` runs the phases in steps of a few milliseconds, so that the server's
loop can run in between. The new files take effect only in `LogStore.install`. Until then the
current snapshot is unchanged, on disk and in memory. An abandoned compaction leaves only unlisted
files, and its input is merged into the next one.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Generator, Iterable, Iterator, Sequence
from itertools import compress, islice
from typing import Any

import attrs
import msgpack

from folkmoot.core.budget.disk import DiskSpace
from folkmoot.core.config import StorageConfig
from folkmoot.core.protocol.batch import COMMANDS_HEADER, Batch, Kind
from folkmoot.core.protocol.codec import pack, unpack
from folkmoot.core.protocol.lease_scope import SCOPE_FIELDS, LeaseScope
from folkmoot.core.protocol.snapshot_data import Frozen, Ledger, Parts, RecordKey
from folkmoot.core.protocol.snapshot_files import SnapshotFileEntry
from folkmoot.runtime import data_layout
from folkmoot.server.storage.disk.files import Files
from folkmoot.server.storage.log.segment import Segment, corrupt, read_records
from folkmoot.server.storage.snapshots.compaction_plan import to_rewrite
from folkmoot.server.storage.snapshots.snapshot_blocks import ItemsBlock
from folkmoot.server.storage.snapshots.snapshot_file import SpaceCheck, read_items
from folkmoot.server.storage.snapshots.snapshot_output import ItemsOutput, write_state
from folkmoot.server.storage.snapshots.snapshot_store import SnapshotStore
from folkmoot.server.storage.snapshots.stored_snapshot import ItemsFile

STEP_COUNT = 1024
"""The number of entries processed in one step, which takes about a millisecond."""
_RAW_BYTES = 64 << 10


def merged(frozen: Sequence[Frozen], installed: int = 0) -> Frozen:
    """Merge consecutive frozen states into one with the last index and all of their changes.

    States at or below `installed`, the current snapshot's index, are skipped: that snapshot
    includes them, whether it was built here or received. If none is later, the last state is
    returned, for a compaction that only reclaims space.
    """
    assert frozen[-1].index >= installed, f"{frozen[-1].index}, but the snapshot is at {installed}"
    frozen = [one for one in frozen if one.index > installed] or frozen[-1:]
    if len(frozen) == 1:
        return frozen[0]
    ledger = Ledger()
    records: dict[RecordKey, bytes | None] = {}
    for one in frozen:
        ledger.extend(one.ledger)
        records.update(one.records)
    return attrs.evolve(frozen[-1], ledger=ledger, records=records)


class Compaction:
    """One compaction. Once `steps` is exhausted, `entries` and `items_files` are the result.

    - The items files, both reused and new, are in index order and end at or below `index`.
    - A log entry is copied if and only if, as of `index`, one of its items is retained and not
      superseded.
    """

    def __init__(
        self,
        files: Files,
        store: SnapshotStore,
        segments: Sequence[Segment],
        frozen: Frozen,
        *,
        after: int,
        owner: tuple[bytes, int],
        config: StorageConfig,
        check_space: SpaceCheck = None,
    ) -> None:
        """`segments` are the sealed ones with entries in (`after`, `frozen.index`]."""
        assert store.is_loaded, "compacted before the snapshot was read back"
        self.index = frozen.index
        self.entries: list[SnapshotFileEntry] = []
        self.items_files: list[ItemsFile] = []
        self.rewritten = 0
        """The number of existing items files that were rewritten or dropped."""
        self.after = after
        self.log_bytes = sum(one.end for one in segments)
        """The approximate size of the log to be compacted."""
        self.already_dead = 0
        """The number of items that a machine superseded although they were not live."""
        self._files = files
        self._store = store
        self._segments = segments
        self._frozen = frozen
        self._owner = owner
        self._check_space = check_space
        self._config = config
        self._old = list(store.items_files)
        self._many = array("Q", frozen.ledger.retained_many)
        self._copied = 0
        """Entries of the log that the present step has copied."""
        self._dead: set[int] = set()
        """Entries of the log, above `after`, whose item 0 is superseded."""
        self._masks: dict[int, bytearray] = {}
        """For log entries with several items, one byte per item: 0 if superseded, otherwise 1."""
        self._deleted = frozenset(frozen.ledger.deleted)
        self._output = ItemsOutput(files, store, owner, config.segment_bytes, check_space)

    def steps(self) -> Iterator[int]:
        """Run the compaction, yielding the total bytes written after each step."""
        for _ in self._mark():
            yield self._output.written_bytes
        for _ in self._mark_deleted():
            yield self._output.written_bytes
        for _ in self._copy():
            self._output.flush()
            yield self._output.written_bytes
        items_bytes, written_bytes, state = self._output.written_bytes, 0, None
        for state_bytes, entry in write_state(
            self._files, self._store, self._frozen, self.items_files, self._owner, self._check_space
        ):
            written_bytes, state = items_bytes + state_bytes, entry
            yield written_bytes
        assert state is not None, f"no state file of index {self.index}"
        self._files.sync_dir(data_layout.SNAPSHOT_DIR)
        self.entries = [state, *(one.entry for one in self.items_files)]
        yield written_bytes

    def abandon(self) -> None:
        """Abandon the compaction. The next `sweep` deletes its files."""
        self._store.abandon()

    # -- mark ----------------------------------------------------------------------------------

    def _mark(self) -> Iterator[None]:
        """Mark superseded items in copies of the `ItemsFile`s, or in `_dead` and `_masks`."""
        ledger = self._frozen.ledger
        firsts = [one.entry.first_index for one in self._old]
        found = {at: array("Q") for at in range(-1, len(firsts))}  # lists would be slow to free
        parts = defaultdict[int, Parts](Parts)
        for chunk in _chunks(ledger.superseded):
            for index in chunk:
                if index > self.after:
                    self._dead.add(index)
                else:
                    found[bisect_right(firsts, index) - 1].append(index)
            yield
        for some in _chunks(ledger.superseded_parts):
            for index, ordinal in some:
                if index > self.after:
                    mask = self._masks.get(index)
                    if mask is None:
                        count = ledger.retained_many.get(index, 0)
                        mask = self._masks[index] = bytearray(b"\1" * count)
                    if 0 <= ordinal < len(mask):
                        mask[ordinal] = 0
                else:
                    at = bisect_right(firsts, index) - 1
                    parts[at].append((index, ordinal))
            yield
        self.already_dead += len(found.pop(-1)) + len(parts.pop(-1, ()))
        for at, one in enumerate(self._old):
            if not (found[at] or at in parts):
                continue
            self._old[at] = one = one.copy(self.after)
            for indexes in _chunks(found[at]):
                self.already_dead += one.supersede_all(indexes)
                yield
            for some in _chunks(parts.get(at, ())):
                for index, ordinal in some:
                    self.already_dead += not one.supersede(index, ordinal)
                yield

    def _mark_deleted(self) -> Iterator[None]:
        """Mark the entries of deleted resources as dead. This reads all files, but is rare."""
        if not self._deleted:
            return
        for at, one in enumerate(self._old):
            marked, position = one.copy(self.after), 0
            for block in read_items(self._files, one.name, one.entry):
                for offset, resource in enumerate(block.resources):
                    if resource in self._deleted and one.alive[position + offset]:
                        marked.kill(position + offset)
                        self._old[at] = marked
                position += len(block)
                yield

    # -- plan and copy -------------------------------------------------------------------------

    def _plan(self) -> set[int]:
        """Return the positions of the files that are rewritten."""
        space = DiskSpace(self._config, self._files.free_bytes())
        return to_rewrite(
            self._old,
            self._config,
            space.rewrite_allowance(
                self._store.state_bytes, self.log_bytes, minimize=self._frozen.minimize
            ),
            merges=bool(self._segments),
            stale=self._store.stale_among(self._old, self._frozen.erase_index),
            pinned=self._store.pinned_among(self._old),
        )

    def _copy(self) -> Iterator[None]:
        output, done, plan = self._output, 0, self._plan()
        for at, one in enumerate(self._old):
            if at in plan:
                self.rewritten += 1
                if one.live_count:
                    yield from self._copy_file(one)
                continue
            output.cut(one.entry.first_index - 1)
            self.items_files += [*output.files[done:], one]
            done = len(output.files)
            output.cut(one.entry.last_index)
        for segment in self._segments:
            yield from self._copy_segment(segment)
        output.cut(self.index)
        self.items_files += output.files[done:]

    def _copy_file(self, one: ItemsFile) -> Iterator[None]:
        position = 0
        for block in read_items(self._files, one.name, one.entry):
            alive = one.alive[position : position + len(block)]
            self._refresh_parts(one, block, position)
            self._output.extend(block if all(alive) else block.select(alive))
            position += len(block)
            yield

    def _refresh_parts(self, one: ItemsFile, block: ItemsBlock, position: int) -> None:
        """Update the item masks of a block's entries, and trim the entries that lost items."""
        for at in list(block.parts):
            live_mask = one.parts.get(position + at)
            if live_mask is None:
                del block.parts[at]  # the whole entry is dead
            elif 0 in live_mask:
                block.parts[at] = bytes(live_mask)
                resource, data = block.resources[at], block.operations[at]
                block.operations[at] = self._trimmed(resource, data, block.parts[at])

    def _trimmed(self, resource: int, data: bytes, mask: bytes) -> bytes:
        """Re-encode an operation without the arguments that only its dead items need."""
        if all(mask):
            return data
        _, name, args, *_ = unpack(data)
        return pack([resource, *self._frozen.trim(resource, name, args, _ordinals(mask))])

    def _copy_segment(self, segment: Segment) -> Iterator[None]:
        """Copy the live entries of one log segment, skipping ranges that have none."""
        live: list[int] = []
        for chunk in self._retained(segment):
            live += chunk
            yield
        at = 0
        while at < len(live):
            start, end = segment.span(live[at], _RAW_BYTES)
            data = self._files.read(segment.name, start, end - start)
            where = self._files.describe(segment.name)
            if len(data) < end - start:
                raise corrupt(where, start + len(data), f"the file ends before offset {end}")
            for batch in read_records(data, segment, start, where):
                if at < len(live) and batch.last_index >= live[at]:
                    at = yield from self._copy_batch(batch, live, at)
            self._copied = 0
            yield

    def _retained(self, segment: Segment) -> Iterator[list[int]]:
        """Yield the indexes of a segment's live entries, in ascending chunks."""
        dead, ones, many = self._dead, self._frozen.ledger.retained, self._many
        first, last = max(segment.first_index, self.after + 1), min(segment.last_index, self.index)
        at, end = bisect_left(ones, first), bisect_right(ones, last)
        many_at, many_end = bisect_left(many, first), bisect_right(many, last)
        while at < end or many_at < many_end:
            chunk = ones[at : min(at + STEP_COUNT, end)]
            more = many[many_at : min(many_at + STEP_COUNT, many_end)]
            if chunk and more:
                upto = min(chunk[-1], more[-1])
                chunk, more = chunk[: bisect_right(chunk, upto)], more[: bisect_right(more, upto)]
            found = [index for index in chunk if index not in dead]
            if more:
                found = sorted([*found, *filter(self._mask, more)])
            yield found
            at += len(chunk)
            many_at += len(more)

    def _mask(self, index: int) -> bytes:
        """Return a multi-item entry's mask (1 per live item), or b"" if all items are dead."""
        mask = self._masks.get(index) or bytearray(b"\1" * self._frozen.ledger.retained_many[index])
        if index in self._dead:
            mask[0] = 0
        return bytes(mask) if any(mask) else b""

    def _copy_batch(self, batch: Batch, live: Sequence[int], at: int) -> Generator[None, None, int]:
        """Copy a batch's live entries, starting at `live[at]`. Return the next value of `at`."""
        first = batch.first_index
        for group in batch.groups:
            end = bisect_left(live, first + group.count, at)
            if at < end:
                assert group.kind == Kind.COMMANDS, f"entry {live[at]} of kind {group.kind} lives"
                session = COMMANDS_HEADER.unpack_from(group.payload)[0]
                spans = OperationSpans(group.payload, COMMANDS_HEADER.size)
                for start in range(at, end, STEP_COUNT):
                    chunk = live[start : min(start + STEP_COUNT, end)]
                    self._copy_entries(chunk, batch.log_time, session, spans, first)
                    self._copied += len(chunk)
                    if self._copied >= STEP_COUNT:
                        self._copied = 0
                        yield
                at = end
            first += group.count
        return at

    def _copy_entries(
        self, chunk: Sequence[int], time: int, session: int, spans: OperationSpans, first: int
    ) -> None:
        """Copy the entries in `chunk` from one client frame, which starts at index `first`."""
        ledger, deleted = self._frozen.ledger, self._deleted
        taken = [spans.take(index - first) for index in chunk]
        resources = [reference for reference, _, _ in taken]
        operations = [data for _, data, _ in taken]
        if ledger.restated:
            for at, index in enumerate(chunk):
                if index in ledger.restated:
                    name, args = unpack(ledger.restated[index])
                    resource = resources[at] or ledger.named[index]
                    operations[at] = pack([resource, name, args])
        block = ItemsBlock(array("Q", chunk), [], array("Q"), array("Q"), operations, {})
        if None in resources:
            for at, reference in enumerate(resources):
                if reference is None:
                    resources[at] = ledger.named[chunk[at]]
        block.resources.extend(resources)  # type: ignore[arg-type]
        if ledger.retained_many:
            for at, index in enumerate(chunk):
                if index in ledger.retained_many:
                    block.parts[at] = mask = self._mask(index)
                    operations[at] = self._trimmed(block.resources[at], operations[at], mask)
        block.times = [time] * len(block)
        block.sessions = array("Q", [lease or session for _, _, lease in taken])
        if deleted and not deleted.isdisjoint(resources):
            block = block.select([resource not in deleted for resource in resources])
        self._output.extend(block)


def _ordinals(mask: bytes) -> list[int]:
    return list(compress(range(len(mask)), mask))


def _chunks(values: Iterable[object]) -> Iterator[Sequence[Any]]:
    rest = iter(values)
    while chunk := list(islice(rest, STEP_COUNT)):
        yield chunk


class OperationSpans:
    """Locates the operations in a client's frame, so that they can be copied without re-encoding.

    Operations must be taken in ascending order. A single pass of the msgpack parser decodes only
    the resource and fence of each one taken. There is no validation, because the frame was
    validated on arrival.
    """

    def __init__(self, payload: bytes, offset: int) -> None:
        """The operations are a msgpack array that begins at `offset`."""
        self._data = payload[offset:]
        self._parser = msgpack.Unpacker(max_buffer_size=len(self._data))
        self._parser.feed(self._data)
        self._parser.read_array_header()
        self._next = 0

    def take(self, position: int) -> tuple[int | None, bytes, int]:
        """Return an operation's resource ID (None if given by name), bytes, and lease ID or 0."""
        parser = self._parser
        while self._next < position:
            parser.skip()
            self._next += 1
        self._next += 1
        start = parser.tell()
        fields = parser.read_array_header()
        reference = parser.unpack()
        parser.skip()
        parser.skip()
        fence = parser.unpack() if fields != 3 else ()
        lease = LeaseScope(*fence).lease if len(fence) == SCOPE_FIELDS else 0
        data = self._data[start : parser.tell()]
        return (reference if type(reference) is int else None), data, lease
