"""A deliberately simple model of the snapshot store, kept in dictionaries.

It stands in for storage on both sides of core/protocol/snapshot_data.py: it receives batches and
frozen states in order, and a multiplexer can be restored from it. It also checks the real store's
assumptions: each item is retained once and in order, and only a live item is superseded.
"""

import copy
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import attrs

from folkmoot.core.config import LimitsConfig
from folkmoot.core.errors import RemoteProtocolError
from folkmoot.core.protocol.batch import COMMANDS_HEADER, Batch, Kind
from folkmoot.core.protocol.client_frames import decode_operations
from folkmoot.core.protocol.codec import unpack
from folkmoot.core.protocol.fault_record import Fault
from folkmoot.core.protocol.lease_scope import LeaseScope, acts_for_lease
from folkmoot.core.protocol.snapshot_data import ONE, Frozen, Items, RecordKey, RecordKind
from folkmoot.core.state.machine import Registry
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.core.state.restore import encode_core
from folkmoot.core.state.snapshot_freeze import Freeze, record_of

BLOCK = 5
"""Entries in each `Items` block. It is small, so that tests have several blocks."""


@attrs.define
class Entry:
    """One command of the log. Snapshots drop the parts of `args` that a restore no longer needs."""

    time: int
    session: int
    reference: Any
    name: str
    args: list[Any]
    resource: int = 0
    count: int = 0
    """The number of items that the command originally retained."""


class SnapshotTwin:
    """All commands of a log, and the snapshot at `index`.

    - `live` holds the items that are not superseded, all at or below `index`.
    """

    def __init__(self) -> None:
        self.index = 0
        self.kept: dict[RecordKey, bytes] = {}
        self.entries: dict[int, Entry] = {}
        self.live: dict[int, set[int]] = {}

    def copy(self) -> "SnapshotTwin":
        """Return an independent copy. Arguments can be shared, because they are never mutated."""
        other = SnapshotTwin()
        other.index, other.kept = self.index, dict(self.kept)
        other.entries = {index: copy.copy(entry) for index, entry in self.entries.items()}
        other.live = {index: set(ordinals) for index, ordinals in self.live.items()}
        return other

    def batch(self, batch: Batch) -> None:
        """Record the commands of the log's next batch."""
        index = batch.first_index
        for group in batch.groups:
            if group.kind == Kind.COMMANDS and len(group.payload) > COMMANDS_HEADER.size:
                session = COMMANDS_HEADER.unpack_from(group.payload)[0]
                try:
                    operations = decode_operations(group.payload)
                except RemoteProtocolError:
                    operations = []
                for at, operation in enumerate(operations, index):
                    lease = acts_for_lease(operation) and LeaseScope(*operation[3]).lease
                    self.entries[at] = Entry(batch.log_time, lease or session, *operation[:3])
            index += group.count

    def take(self, frozen: Frozen) -> None:
        """Merge the changes since the previous freeze, to become the snapshot at `frozen.index`."""
        self._take_retained(frozen)
        self._take_superseded(frozen)
        for resource in frozen.ledger.deleted:
            self.live = {i: o for i, o in self.live.items() if self.entries[i].resource != resource}
        for key, record in frozen.records.items():
            if record is None:
                self.kept.pop(key, None)
            else:
                self.kept[key] = record
        self.index = frozen.index
        for index, ordinals in self.live.items():
            entry = self.entries[index]
            entry.name, entry.args = frozen.trim(
                entry.resource, entry.name, entry.args, sorted(ordinals)
            )

    def records(self) -> Iterator[tuple[int, int, bytes]]:
        """Yield the snapshot's records as (kind, ID, data), sorted by kind and ID."""
        for kind, number in sorted(self.kept):
            yield kind, number, self.kept[kind, number]

    def items(self) -> Iterator[Items]:
        """Yield the log entries that a restore still needs, in log order and in small blocks."""
        indexes = sorted(self.live)
        for at in range(0, len(indexes), BLOCK):
            yield self._block(indexes[at : at + BLOCK])

    def ordinals(self, index: int) -> Sequence[int]:
        """Return the positions, within one entry, of the items that have not been superseded."""
        return sorted(self.live[index])

    def _block(self, indexes: Sequence[int]) -> Items:
        entries = [self.entries[index] for index in indexes]
        ordinals = {at: self.ordinals(index) for at, index in enumerate(indexes)}
        return Items(
            indexes=indexes,
            times=[entry.time for entry in entries],
            sessions=[entry.session for entry in entries],
            resources=[entry.resource for entry in entries],
            operations=copy.deepcopy([[entry.name, entry.args] for entry in entries]),
            ordinals={at: live for at, live in ordinals.items() if live != list(ONE)},
        )

    def _take_retained(self, frozen: Frozen) -> None:
        ledger = frozen.ledger
        assert list(ledger.retained) == sorted(ledger.retained), "retained out of order"
        counts: Mapping[int, int] = {**dict.fromkeys(ledger.retained, 1), **ledger.retained_many}
        assert len(counts) == len(ledger.retained) + len(ledger.retained_many), "retained twice"
        assert set(ledger.named) <= set(counts), "named, but it owns nothing"
        for index, count in counts.items():
            assert self.index < index <= frozen.index, f"{index} in {self.index}..{frozen.index}"
            entry = self.entries[index]
            by_name = type(entry.reference) is list
            assert by_name == (index in ledger.named), f"{entry} is named: {not by_name}"
            entry.resource = ledger.named[index] if by_name else entry.reference
            entry.count = count
            if index in ledger.restated:
                entry.name, entry.args = unpack(ledger.restated[index])
            self.live[index] = set(range(count))

    def _take_superseded(self, frozen: Frozen) -> None:
        ledger = frozen.ledger
        parts = [(index, 0) for index in ledger.superseded] + [*ledger.superseded_parts]
        for index, ordinal in parts:
            assert ordinal in self.live.get(index, ()), f"item {(index, ordinal)} does not live"
            self.live[index].remove(ordinal)
            if not self.live[index]:
                del self.live[index]


def expected_records(mux: Multiplexer) -> dict[RecordKey, bytes]:
    """Encode every snapshot record from scratch, ignoring the multiplexer's change tracking."""
    offset = mux.unix_offset
    core = encode_core(mux.index, mux.time, mux.sessions, mux.epoch, mux.levels, offset)
    records: dict[RecordKey, bytes] = {(RecordKind.CORE, 0): core}
    for resource in mux.directory.resources.values():
        records[RecordKind.RESOURCE, resource.id] = record_of(resource, mux._deadlines)
    for session in (*mux.sessions, *mux.sessions.leases, *mux.sessions.leaving.values()):
        records[RecordKind.SESSION, session.id] = record_of(session, mux._deadlines)
    return records


def finish(freeze: Freeze) -> Frozen:
    """Serialize a snapshot's remaining records one at a time, and return the frozen state."""
    while not freeze.step(1):
        pass
    return freeze.result()


def restore(
    twin: SnapshotTwin,
    registry: Registry,
    limits: LimitsConfig,
    kind: type[Multiplexer] = Multiplexer,
    known: Sequence[Fault] = (),
) -> Multiplexer:
    steps = kind.restoring(registry, limits, twin, known)
    while True:
        try:
            next(steps)
        except StopIteration as end:
            mux: Multiplexer = end.value
            return mux
