"""Chunked snapshot transfers between two disks, which can be interrupted and resumed."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Any

import attrs

from folkmoot.core.config import StorageConfig
from folkmoot.core.protocol.log_write import HardState, Write
from folkmoot.server.storage.disk.files import Files
from folkmoot.server.storage.log_store import LogStore
from folkmoot.server.storage.snapshots.archive import Archive
from folkmoot.server.storage.snapshots.incoming_snapshot import Incoming
from tests.support.storage.faulty_files import FaultyFiles
from tests.support.storage.harness import SMALL, open_log
from tests.support.storage.history import Compactor, Contents, contents, equal, small_steps


def begun(
    seed: int, files: Files | None = None, config: StorageConfig = SMALL, **options: Any
) -> Compactor:
    """Return a `Compactor` with an empty log in term 1, on `files` or a new in-memory disk."""
    store = open_log(files or FaultyFiles(), config)
    store.write([Write(1, HardState(1, None))])
    store.sync()
    compactor = Compactor(store, Random(seed), **options)
    compactor.number = 1
    return compactor


@attrs.define(eq=False)
class Source:
    """The sending member, with its snapshot archive and that snapshot's expected contents."""

    compactor: Compactor
    archive: Archive
    expected: Contents

    @classmethod
    def made(cls, seed: int) -> Source:
        """Create a source whose snapshot has several files."""
        compactor = begun(seed, keys=100, record_bytes=600)
        for _ in range(3):
            compactor.write(20, value_bytes=200)
            compactor.compact()
        archive = compactor.store.archive()
        assert archive is not None
        return cls(compactor, archive, compactor.history.expected())

    @property
    def index(self) -> int:
        return self.archive.table.point.index

    def compact(self) -> Source:
        """Write more, compact again, and return a source for the new snapshot."""
        self.compactor.write(30)
        self.compactor.compact()
        archive = self.compactor.store.archive()
        assert archive is not None
        return Source(self.compactor, archive, self.compactor.history.expected())


class Asked:
    """Counts the bytes that a receiver requested from each file."""

    def __init__(self) -> None:
        self.bytes: dict[int, int] = {}

    def note(self, number: int, size_bytes: int) -> None:
        self.bytes[number] = self.bytes.get(number, 0) + size_bytes


def receive(
    incoming: Incoming,
    source: Source,
    chunk_bytes: int,
    whole: Callable[[int], None] = lambda _: None,
) -> Asked:
    """Fetch the missing chunks, and call `whole` with the number of each completed file."""
    asked = Asked()
    incoming.begin(source.archive.encoded)
    while (gap := incoming.gap()) is not None:
        number, offset, missing = gap
        data = source.archive.read(number, offset, min(chunk_bytes, missing))
        asked.note(number, len(data))
        assert not incoming.write(number, offset + 1, data), "a piece that does not follow"
        assert incoming.write(number, offset, data)
        if len(data) == missing:
            whole(number)
    return asked


def install(store: LogStore, source: Source, number: int) -> None:
    """Verify the received snapshot, install it, and append one batch."""
    assert equal(contents(store.incoming.read_back()), source.expected)
    batch = attrs.evolve(source.compactor.history, rng=Random(5)).copy().batch()
    store.write([Write(number, install=source.archive.table.point, batches=[batch])])
    store.sync()
    store.sweep()


def disk_of(store: LogStore) -> FaultyFiles:
    assert isinstance(store._files, FaultyFiles)
    return store._files


def snapshot_of(store: LogStore) -> Contents:
    return contents(store.snapshot.read_back())


def fresh() -> LogStore:
    """Return the empty store of a member that has just joined."""
    return begun(1).store


def lagging() -> LogStore:
    """Return a store with its own snapshot, and a log that diverges from the leader's."""
    compactor = begun(2, keys=10, record_bytes=600)
    compactor.write(6)
    compactor.compact()
    compactor.write(6)
    return compactor.store


def ahead() -> LogStore:
    """Return a store whose diverging log extends past the snapshot that it will receive."""
    compactor = begun(3, keys=10)
    compactor.write(80)
    return compactor.store


RECEIVERS = {"fresh": fresh, "lagging": lagging, "ahead": ahead}
SOURCES: dict[int, Source] = {}


def source() -> Source:
    """Return a cached sending member and its snapshot, which callers must not modify."""
    if not SOURCES:
        with small_steps():
            SOURCES[0] = Source.made(11)
    return SOURCES[0]


class Transfer:
    """One transfer, with the receiver's earlier state for checks after a crash."""

    def __init__(self, receiver: str) -> None:
        self.source = source()
        self.store = RECEIVERS[receiver]()
        self.files = disk_of(self.store)
        self.old = snapshot_of(self.store) if self.store.compaction.index else None
        self.old_index = self.store.compaction.index
        self.batches = list(self.store.batches())
        self.whole: set[int] = set()
        self.is_installed = False

    def run(self) -> None:
        receive(self.store.incoming, self.source, 700, self.whole.add)
        install(self.store, self.source, 1000)
        self.is_installed = True

    def check(self) -> None:
        """Check that the install was atomic, and that a retry refetches no completed file."""
        store = open_log(self.files)
        index = store.compaction.index
        if index == self.old_index:
            assert not self.is_installed, "an install that was durable is undone"
            assert (snapshot_of(store) if index else None) == self.old
            assert list(store.batches()) == self.batches
            assert store.start.index <= index
            asked = receive(store.incoming, self.source, 4000)
            assert not self.whole & set(asked.bytes), "asked for again"
            install(store, self.source, 1)
        self.check_new(store)
        store.close()
        self.check_new(open_log(self.files))

    def check_new(self, store: LogStore) -> None:
        index = self.source.index
        assert store.compaction == store.start == self.source.archive.table.point
        assert store.epoch == self.source.archive.table.epoch
        assert equal(snapshot_of(store), self.source.expected)
        assert [one.first_index for one in store.batches()] in ([], [index + 1])
        assert store.durable_index == store.last_index >= index
        assert store.incoming.table is None
        assert disk_of(store).list("incoming") == []
