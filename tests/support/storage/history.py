"""A random log of key writes, with a simple model of which entries are still live.

It stands in for the replicated state: it builds batches as a leader does, records retained and
superseded items as machines do, and can be frozen at any time. `History.expected` returns the
contents that a snapshot must have.
"""

from __future__ import annotations

import contextlib
import copy
from collections.abc import Iterator, Sequence
from random import Random
from typing import Any
from unittest import mock

import attrs

from folkmoot.core.protocol.batch import COMMANDS_HEADER, Batch, Group, Kind, encode_batch
from folkmoot.core.protocol.codec import pack
from folkmoot.core.protocol.log_write import Write
from folkmoot.core.protocol.snapshot_data import Frozen, Items, Ledger, SnapshotSource
from folkmoot.server.storage.log_store import LogStore
from folkmoot.server.storage.snapshots import compaction, incoming_snapshot, snapshot_output
from folkmoot.server.storage.snapshots import snapshot_file as snapshot_file

Contents = tuple[list[tuple[int, int, bytes]], list["Entry"]]
"""A snapshot's records and live entries, in order."""
Entry = tuple[int, int, int, int, list[Any], tuple[int, ...]]
"""(index, time, session, resource, [name, args], ordinals of the live items)"""


def trim(resource: int, name: str, args: list[Any], ordinals: Any) -> tuple[str, list[Any]]:
    """Replace the keys of superseded items with None."""
    living = set(ordinals)
    return name, [[key if at in living else None for at, key in enumerate(args[0])]]


@attrs.define(eq=False)
class History:
    """Generates random key writes, and tracks which log entries a snapshot must still keep."""

    rng: Random
    keys: int = 12
    record_bytes: int = 70_000
    """The size of the largest record. The default exceeds one block of a snapshot file."""
    kinds: Sequence[str] = (*("set",) * 6, "many", "many", "remove", "fail", "drop")
    index: int = 0
    time: int = 0
    ledger: Ledger = attrs.field(factory=Ledger)
    owners: dict[tuple[int, str], tuple[int, int]] = attrs.field(factory=dict)
    """(resource ID, key) -> (index of the entry that last wrote the key, its position there)."""
    entries: dict[int, Entry] = attrs.field(factory=dict)
    names: dict[str, int] = attrs.field(factory=dict)
    changed: dict[tuple[int, int], bytes | None] = attrs.field(factory=dict)
    records: dict[tuple[int, int], bytes] = attrs.field(factory=dict)

    def batch(self, *, value_bytes: int = 0) -> Batch:
        """Make the next batch: one or two groups of commands, each sometimes after a tick."""
        groups: list[Group] = []
        first = self.index + 1
        self.time += self.rng.choice((0, 1, 50))
        for _ in range(self.rng.choice((1, 1, 2))):
            if self.rng.random() < 0.2:
                groups.append(Group(Kind.TICK, 1, b""))
                self.index += 1
            session = self.rng.choice((3, 4, 5_000_000_000))
            operations = [self.operation(value_bytes) for _ in range(self.rng.randint(1, 6))]
            header = COMMANDS_HEADER.pack(session, 1, 0, 0)
            groups.append(Group(Kind.COMMANDS, len(operations), header + pack(operations)))
            for index, entry in list(self.entries.items()):
                if entry[2] == 0:
                    self.entries[index] = (index, entry[1], session, *entry[3:])
        if self.rng.random() < 0.3:
            self.record()
        return encode_batch(1, first, self.time, groups)

    def operation(self, value_bytes: int) -> list[Any]:
        """Make and apply one command."""
        self.index += 1
        name = self.rng.choice(("a", "b", "c"))
        resource = self.names.setdefault(name, self.index)
        kind = self.rng.choice(self.kinds)
        by_name = resource == self.index or self.rng.random() < 0.1
        reference: Any = [name, "map", 1, {}] if by_name else resource
        count = self.rng.choice((4, 4, 60)) if kind == "many" else 1
        keys = sorted({f"k{self.rng.randrange(self.keys)}" for _ in range(count)})
        if kind == "remove":
            self.supersede(resource, keys[0])
        elif kind == "drop" and resource != self.index:
            self.drop(name, resource)
        elif kind in ("set", "many"):
            self.put(resource, kind, keys, by_name=by_name, value_bytes=value_bytes)
            return [reference, kind, [self.padded(keys, value_bytes)]]
        return [reference, kind, [keys]]

    def padded(self, keys: list[str], value_bytes: int) -> list[Any]:
        return [*keys, "." * value_bytes] if value_bytes else list(keys)

    def put(
        self, resource: int, kind: str, keys: list[str], *, by_name: bool, value_bytes: int
    ) -> None:
        for key in keys:
            self.supersede(resource, key)
        args = [self.padded(keys, value_bytes)]
        ordinals = tuple(range(len(keys)))
        if len(keys) == 1:
            self.ledger.retained.append(self.index)
        else:
            self.ledger.retained_many[self.index] = len(keys)
        if by_name:
            self.ledger.named[self.index] = resource
        for ordinal, key in enumerate(keys):
            self.owners[resource, key] = (self.index, ordinal)
        self.entries[self.index] = (self.index, self.time, 0, resource, [kind, args], ordinals)

    def supersede(self, resource: int, key: str) -> None:
        owner = self.owners.pop((resource, key), None)
        if owner is None:
            return
        index, ordinal = owner
        if ordinal:
            self.ledger.superseded_parts.append(owner)
        else:
            self.ledger.superseded.append(index)
        entry = self.entries.pop(index)
        left = tuple(one for one in entry[5] if one != ordinal)
        if left:
            self.entries[index] = (*entry[:5], left)

    def drop(self, name: str, resource: int) -> None:
        """Delete a resource. Compaction is told only its ID, and must drop its entries itself."""
        del self.names[name]
        self.ledger.deleted.append(resource)
        for owned in [one for one in self.owners if one[0] == resource]:
            index, _ = self.owners.pop(owned)
            self.entries.pop(index, None)

    def record(self) -> None:
        """Write or delete a random snapshot record."""
        key = self.rng.choice(((1, 0), (2, 5), (2, 9), (2, 70), (3, 1), (3, 8), (3, 4000)))
        if key in self.records and key != (1, 0) and self.rng.random() < 0.3:
            del self.records[key]
            self.changed[key] = None
        else:
            size_bytes = self.rng.choice((self.rng.randrange(40), 200, self.record_bytes))
            self.records[key] = self.changed[key] = self.rng.randbytes(size_bytes)

    def freeze(self) -> Frozen:
        """Return the changes since the previous freeze."""
        self.records[1, 0] = self.changed[1, 0] = pack([self.index, self.time])
        frozen = Frozen(self.index, self.time, self.ledger, self.changed, trim)
        self.ledger, self.changed = Ledger(), {}
        return frozen

    def copy(self) -> History:
        """Return a copy that shares only the random generator."""
        one = copy.copy(self)
        for name in ("owners", "entries", "names", "changed", "records"):
            setattr(one, name, dict(getattr(self, name)))
        one.ledger = copy.deepcopy(self.ledger)
        return one

    def unfreeze(self, frozen: Sequence[Frozen]) -> None:
        """Mark frozen changes as unsaved again, as a restart and a replay of the log would."""
        later, self.ledger = self.ledger, Ledger()
        changed, self.changed = self.changed, {}
        for ledger in (*(one.ledger for one in frozen), later):
            self.ledger.retained += ledger.retained
            self.ledger.retained_many |= ledger.retained_many
            self.ledger.superseded += ledger.superseded
            self.ledger.superseded_parts.extend(ledger.superseded_parts)
            self.ledger.named |= ledger.named
            self.ledger.deleted += ledger.deleted
        for records in (*(one.records for one in frozen), changed):
            self.changed |= records

    def expected(self) -> Contents:
        """Return the records and log entries that a snapshot taken now must contain, in order."""
        records = [(*key, data) for key, data in sorted(self.records.items())]
        return records, [self.entries[index] for index in sorted(self.entries)]


def contents(source: SnapshotSource) -> Contents:
    """Read all records and live entries of a snapshot."""
    records = list(source.records())
    return records, [entry for items in source.items() for entry in _entries(items)]


def _entries(items: Items) -> list[Entry]:
    found = []
    for at, index in enumerate(items.indexes):
        ordinals = tuple(items.ordinals.get(at, (0,)))
        fields = (items.times[at], items.sessions[at], items.resources[at])
        found.append((index, *fields, items.operations[at], ordinals))
    return found


def equal(
    found: Contents,
    expected: Contents,
) -> bool:
    """Compare snapshot contents, ignoring the arguments of superseded items."""
    return found[0] == expected[0] and [*map(_needed, found[1])] == [*map(_needed, expected[1])]


def _needed(entry: Entry) -> tuple[Any, ...]:
    *fields, (name, args), ordinals = entry
    keys = [key if at in ordinals else None for at, key in enumerate(args[0])]
    return *fields, name, keys[: max(ordinals) + 1], ordinals


class Compactor:
    """Writes random batches to a real `LogStore`, and compacts it on request."""

    def __init__(self, store: LogStore, rng: Random, **options: Any) -> None:
        self.store = store
        self.history = History(rng, **options)
        self.number = 0

    def write(self, count: int = 1, **options: Any) -> None:
        """Write and sync some batches."""
        for _ in range(count):
            self.number += 1
            self.store.write([Write(self.number, batches=[self.history.batch(**options)])])
            assert self.store.sync() == self.number

    def compact(self) -> compaction.Compaction:
        self.store.roll()
        done = self.store.compact([self.history.freeze()])
        for _ in done.steps():
            pass
        self.store.install(done)
        self.store.sweep()
        return done


@contextlib.contextmanager
def small_steps() -> Iterator[None]:
    """Lower the size constants, so that a small snapshot needs many blocks and steps."""
    with contextlib.ExitStack() as stack:
        for module, name, value in (
            (snapshot_output, "BLOCK_BYTES", 500),
            (snapshot_output, "_RUN_COUNT", 2),
            (compaction, "STEP_COUNT", 8),
            (compaction, "_RAW_BYTES", 1000),
            (snapshot_file, "_READ_BYTES", 700),
            (incoming_snapshot, "_COPY_BYTES", 300),
            (incoming_snapshot, "_SYNC_BYTES", 2000),
        ):
            stack.enter_context(mock.patch.object(module, name, value))
        yield
