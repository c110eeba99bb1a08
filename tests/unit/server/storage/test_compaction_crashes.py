"""The end comes at every file operation of a compaction, and of a snapshot's way to another disk.

The power is cut, and unsynced writes and names are lost in any subset; or the process is killed; or
the disk fails. What opens then is the old snapshot, whole, or the new one, whole, with the log that
goes with it; a transfer goes on where it was, and nothing that is whole is asked for again.
"""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Callable, Iterator
from random import Random
from unittest import mock

import pytest

from folkmoot.core.errors import StorageError, StorageFull
from folkmoot.core.protocol.batch import Group, Kind, encode_batch
from folkmoot.core.protocol.log_write import HardState, Write
from folkmoot.core.protocol.snapshot_data import Frozen, Ledger
from folkmoot.server.storage.log_store import LogStore
from folkmoot.server.storage.snapshots import compaction
from tests.support.storage.faulty_files import FaultyFiles, PowerCut
from tests.support.storage.harness import open_log
from tests.support.storage.history import contents, equal, small_steps, trim
from tests.support.storage.transfers import (
    RECEIVERS,
    Transfer,
    begun,
    disk_of,
    install,
    receive,
    snapshot_of,
)

pytestmark = pytest.mark.slow

End = Callable[[FaultyFiles, int], None]
"""Ends a process at the n-th operation; leaves the disk as its next one finds it."""


def cut(survive: float, seed: int = 0) -> End:
    return lambda files, at: files.crash(Random(at * 10 + seed), survive)


ENDS: dict[str, End] = {
    "killed": lambda files, _: files.kill(),
    "all lost": cut(0.0),
    "all kept": cut(1.0),
    "half lost": cut(0.5),
    "half lost, others": cut(0.5, 1),
    "half lost, others again": cut(0.5, 2),
    "some lost": cut(0.8, 3),
    "most lost": cut(0.2, 4),
}
FAILING = ("create", "extend", "write", "truncate", "sync", "rename", "unlink", "sync_dir")


@pytest.fixture(autouse=True)
def _many_blocks() -> Iterator[None]:
    with small_steps():
        yield


def listed(store: LogStore) -> None:
    """Nothing is there that is not listed, and the other way round (bugs E13)."""
    names = {f"{one.file_id:010d}" for one in store.snapshot.entries}
    disk = disk_of(store)
    assert {name.rpartition(".")[0] for name in disk.list("prefix")} == names
    segments = {one.name.rpartition("/")[2] for one in store._log.segments}
    assert set(disk.list("log")) == segments
    assert "MANIFEST.new" not in disk.list()


# -- a compaction ------------------------------------------------------------------------------


class Compacting:
    """A second compaction of a log, with everything that belongs to it."""

    def __init__(self) -> None:
        self.compactor = begun(7, keys=40, record_bytes=2000)
        self.compactor.write(25)
        self.compactor.compact()
        self.old_index, self.old = self.store.compaction.index, self.compactor.history.expected()
        self.batches = list(self.store.batches())
        self.files = disk_of(self.store)

    @property
    def store(self) -> LogStore:
        return self.compactor.store

    def run(self) -> None:
        made = [self.compactor.history.batch(value_bytes=30) for _ in range(25)]
        self.batches += made
        self.new_index, self.new = 0, self.old
        self.compactor.store.write([Write(1000, batches=made)])
        self.compactor.store.roll()
        frozen = self.compactor.history.freeze()
        self.new_index, self.new = frozen.index, self.compactor.history.expected()
        done = self.store.compact([frozen])
        for _ in done.steps():
            pass
        self.store.install(done)
        self.store.trim(self.old_index)
        self.store.sweep()

    def check(self) -> None:
        """The old or the new snapshot, whole, and the log behind where it starts."""
        store = open_log(self.files)
        index = store.compaction.index
        assert index in (self.old_index, self.new_index)
        assert equal(snapshot_of(store), self.new if index == self.new_index else self.old)
        found = list(store.batches())
        behind = [one for one in self.batches if one.last_index > store.start.index]
        assert found == behind[: len(found)]
        assert store.last_index >= max(index, self.old_index)
        listed(store)
        go_on(store)


class Cleaning(Compacting):
    """One more compaction at the same index, as the last one had no room to rewrite files."""

    def __init__(self) -> None:
        super().__init__()
        self.compactor.write(25)
        with mock.patch.object(compaction, "to_rewrite", return_value=set()):
            self.compactor.compact()
        self.old_index = self.new_index = self.store.compaction.index
        self.old = self.new = self.compactor.history.expected()
        self.batches = list(self.store.batches())

    def run(self) -> None:
        assert self.store.wants_cleaning()
        size_bytes = self.store.snapshot.size_bytes
        cleaning = self.store.compact([Frozen(self.old_index, 0, Ledger(), {}, trim)])
        for _ in cleaning.steps():
            pass
        self.store.install(cleaning)
        self.store.sweep()
        assert self.store.snapshot.size_bytes < size_bytes
        assert not self.store.wants_cleaning()
        assert equal(snapshot_of(self.store), self.new)
        listed(self.store)


def test_on_a_low_disk_cleaning_waits_for_a_reader(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "folkmoot.core.budget.disk.margin", lambda reserve: reserve << 60
    )  # any disk is low
    work = Cleaning()
    store, files = work.store, work.store.snapshot.items_files
    entries = [one.entry for one in files]
    store.snapshot.pin(entries)
    assert not store.wants_cleaning()
    idle = store.compact([Frozen(work.old_index, 0, Ledger(), {}, trim)])
    for _ in idle.steps():
        pass
    assert idle.rewritten == 0
    idle.abandon()
    store.snapshot.unpin(entries)
    assert store.wants_cleaning()


WORK = pytest.mark.parametrize("work", [Compacting, Cleaning])


def go_on(store: LogStore) -> None:
    """The next compaction works on whatever was left, and a restart finds it."""
    source = store.snapshot.read_back()
    before = contents(source)
    store.snapshot.loaded(source)
    index = store.last_index + 1
    ticks = encode_batch(9, index, 1 << 30, [Group(Kind.TICK, 1, b"")])
    store.write([Write(1, HardState(9, None), batches=[ticks])])
    store.roll()
    frozen = Frozen(index, 1 << 30, Ledger(), {}, lambda *_: ("", []))
    done = store.compact([frozen])
    for _ in done.steps():
        pass
    store.install(done)
    store.sweep()
    store.close()
    again = open_log(disk_of(store))
    assert again.compaction.index == index
    assert equal(snapshot_of(again), before)
    listed(again)


@pytest.mark.rotating
@WORK
@pytest.mark.parametrize("end", ENDS)
def test_the_end_at_every_operation_of_a_compaction(end: str, work: type[Compacting]) -> None:
    for at in itertools.count(1):
        one = work()
        one.files.cut_power_at = one.files.operations + at
        try:
            one.run()
        except PowerCut:
            ENDS[end](one.files, at)
            one.check()
        else:
            assert at > (60 if work is Compacting else 10), "the end never came"
            return


@pytest.mark.rotating
@WORK
@pytest.mark.parametrize("operation", FAILING)
def test_every_operation_of_a_compaction_fails(operation: str, work: type[Compacting]) -> None:
    for nth in itertools.count(1):
        one = work()
        one.files.fail(operation, nth)
        try:
            one.run()
        except StorageError:
            ENDS["killed"](one.files, nth)
            one.check()
        else:
            untouched = ("extend",) if work is Compacting else ("extend", "truncate")
            assert nth > 1 or operation in untouched, f"{operation} never failed"
            return


def test_a_full_disk_ends_a_compaction_and_nothing_else() -> None:
    """Whatever it has no room for: it is given up, and what was frozen goes into the next one."""
    room = 0
    while True:
        one = Compacting()
        store, history = one.store, one.compactor.history
        one.compactor.write(25)
        store.roll()
        frozen = history.freeze()
        used = sum(map(len, one.files.contents().values()))
        one.files.capacity_bytes = used + room
        done = store.compact([frozen])
        try:
            for _ in done.steps():
                pass
        except StorageFull:
            done.abandon()
            store.sweep()
            listed(store)
            one.files.capacity_bytes = None
            assert equal(snapshot_of(store), one.old)
            one.compactor.write(10)
            store.roll()
            done = store.compact([frozen, history.freeze()])
            for _ in done.steps():
                pass
            store.install(done)
            store.sweep()
            assert equal(snapshot_of(store), history.expected())
            listed(store)
        else:
            assert room > 500, "there was always room"
            return
        room += 97


# -- a transfer --------------------------------------------------------------------------------


@pytest.mark.parametrize("receiver", RECEIVERS)
def test_a_transfer_comes_to_its_end(receiver: str) -> None:
    one = Transfer(receiver)
    one.run()
    assert len(one.whole) == len(one.source.archive.table.files) >= 3
    assert one.store.compaction.index == one.source.index
    listed(one.store)
    one.check_new(one.store)
    one.files.kill()
    one.check()


@pytest.mark.rotating
@pytest.mark.parametrize("end", ENDS)
@pytest.mark.parametrize("receiver", RECEIVERS)
@small_steps()  # tests/search/planted calls it without fixtures
def test_the_end_at_every_operation_of_a_transfer(receiver: str, end: str) -> None:
    for at in itertools.count(1):
        one = Transfer(receiver)
        one.files.cut_power_at = one.files.operations + at
        try:
            one.run()
        except PowerCut:
            ENDS[end](one.files, at)
            one.check()
        else:
            assert at > 50, "the end never came"
            return


@pytest.mark.parametrize("operation", FAILING)
def test_every_operation_of_a_transfer_fails(operation: str) -> None:
    for nth in itertools.count(1):
        one = Transfer("lagging")
        one.files.fail(operation, nth)
        try:
            one.run()
        except StorageError:
            one.files.kill()
            one.check()
        else:
            assert nth > 1 or operation in ("extend", "truncate"), f"{operation} never failed"
            return


@pytest.mark.parametrize("end", ENDS)
def test_the_end_at_every_operation_of_a_restart_within_an_install(end: str) -> None:
    """The files had been moved, and MANIFEST did not say so: they are taken back."""
    for at in itertools.count(1):
        one = Transfer("lagging")
        receive(one.store.incoming, one.source, 700, one.whole.add)
        one.files.fail("extend")
        with contextlib.suppress(StorageError):
            install(one.store, one.source, 1000)
        one.files.kill()
        one.files.cut_power_at = one.files.operations + at
        try:
            open_log(one.files)
        except PowerCut:
            ENDS[end](one.files, at)
            one.check()
        else:
            assert at > 5, "the end never came"
            return


@small_steps()  # tests/search/planted calls it without fixtures
def test_incoming_data_that_a_failed_sync_left_in_the_cache_is_rewritten() -> None:
    """A part that is seen after a failed sync is on no disk; a sync alone changes nothing."""
    seen = set()
    for nth in range(2, 12):
        one = Transfer("fresh")
        one.files.fail("sync", nth)
        try:
            receive(one.store.incoming, one.source, 700)
        except StorageError:
            one.files.kill()
            have = list(open_log(one.files).incoming.received)
            one.files.crash(Random(nth), survive=0.0)
            assert open_log(one.files).incoming.received == have, "what was there is gone"
            one.files.kill()
            one.check()
            seen.add(sum(have))
    assert len(seen) > 3, f"{seen} bytes were seen after a sync had failed"
