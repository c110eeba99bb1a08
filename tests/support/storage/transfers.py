"""A snapshot that goes from one disk to another, in pieces, as often as it is cut short."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Any

import attrs

from folkmoot.core.config import StorageConfig
from folkmoot.core.protocol.log_write import HardState, Write
from folkmoot.core.storage.disk.files import Files
from folkmoot.core.storage.disk.memory import MemoryFiles
from folkmoot.core.storage.log_store import LogStore
from folkmoot.core.storage.snapshots.archive import Archive
from folkmoot.core.storage.snapshots.incoming_snapshot import Incoming
from tests.support.storage.harness import SMALL, open_log
from tests.support.storage.history import Compactor, Contents, contents, equal, small_steps


def begun(
    seed: int, files: Files | None = None, config: StorageConfig = SMALL, **options: Any
) -> Compactor:
    """Return a history with an empty log, on a disk."""
    store = open_log(files or MemoryFiles(), config)
    store.write([Write(1, HardState(1, None))])
    store.sync()
    compactor = Compactor(store, Random(seed), **options)
    compactor.number = 1
    return compactor


@attrs.define(eq=False)
class Source:
    """A member that sends: what its snapshot holds, and the log behind it."""

    compactor: Compactor
    archive: Archive
    expected: Contents

    @classmethod
    def made(cls, seed: int) -> Source:
        """Make one whose snapshot has several files."""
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
        """Go on, compact again, and return what is sent then."""
        self.compactor.write(30)
        self.compactor.compact()
        archive = self.compactor.store.archive()
        assert archive is not None
        return Source(self.compactor, archive, self.compactor.history.expected())


class Asked:
    """What a receiver asked for: file number -> bytes."""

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
    """Fetch what is missing, chunk by chunk; `whole` hears of each file that is all there."""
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
    """Read back what was received, and go over to it, with a batch behind it."""
    assert equal(contents(store.incoming.read_back()), source.expected)
    batch = attrs.evolve(source.compactor.history, rng=Random(5)).copy().batch()
    store.write([Write(number, install=source.archive.table.point, batches=[batch])])
    store.sync()
    store.sweep()


def disk_of(store: LogStore) -> MemoryFiles:
    assert isinstance(store._files, MemoryFiles)
    return store._files


def snapshot_of(store: LogStore) -> Contents:
    return contents(store.snapshot.read_back())


def fresh() -> LogStore:
    """A member that has joined and has nothing."""
    return begun(1).store


def lagging() -> LogStore:
    """One that has a snapshot of its own, and a log that goes on differently from the leader's."""
    compactor = begun(2, keys=10, record_bytes=600)
    compactor.write(6)
    compactor.compact()
    compactor.write(6)
    return compactor.store


def ahead() -> LogStore:
    """One whose log is longer than the snapshot that it is sent, and wrong."""
    compactor = begun(3, keys=10)
    compactor.write(80)
    return compactor.store


RECEIVERS = {"fresh": fresh, "lagging": lagging, "ahead": ahead}
SOURCES: dict[int, Source] = {}


def source() -> Source:
    """Made once: it is only read."""
    if not SOURCES:
        with small_steps():
            SOURCES[0] = Source.made(11)
    return SOURCES[0]


class Transfer:
    """One whole transfer, and what the receiver had before."""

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
        """All old, or all new; what was whole is not asked for again; and it comes to its end."""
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
