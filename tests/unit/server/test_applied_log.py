"""What a member keeps so that a faulty machine costs no data: its record and its rescue folder."""

import itertools
import random
from unittest import mock

import attrs
import pytest

from folkmoot.core.config import NodeConfig
from folkmoot.core.errors import StorageError, UsageError
from folkmoot.core.protocol.applied_record import AppliedRecord
from folkmoot.core.replica.maintenance.rescue import RescueUnavailable
from folkmoot.core.state.machine_faults import MachineFault
from folkmoot.server.applied_log import AppliedLog
from folkmoot.server.replay import Replay, cut_before
from folkmoot.server.storage.backups.live_copy import open_copy
from folkmoot.server.storage.log_store import LogStore
from folkmoot.server.storage.metadata.applied_file import AppliedFile
from folkmoot.server.storage.metadata.known_faults import write_known_faults
from folkmoot.shared import start_failures
from tests.support.core.members import finish
from tests.support.state.fault_votes import BAD, NEW, OLD, broken, cluster, restart, settle
from tests.support.storage.faulty_files import FaultyFiles, PowerCut

FAIL = [BAD, "fault", ["raise"]]
"""Succeeds with the machines NEW, and raises with OLD."""


def applied_log(member):
    return AppliedLog(member.replica, member.desk.store)


def start(world, registry):
    restart(world, 1, registry)
    finish(applied_log(world[1]).replay())


def stopped_after(operation, registry, size=1):
    world = cluster(size)
    for node_id in world.members:
        restart(world, node_id, registry)
    world.do(operation)
    world.until(world.are_equal)
    applied_log(world[1]).record_stop()
    return world


@pytest.mark.parametrize("size", [1, 3])
def test_a_refused_start_changes_nothing(size):
    world = stopped_after(FAIL, NEW, size)
    before = world.disks()
    with pytest.raises(MachineFault, match="Nothing is lost"):
        start(world, OLD)
    assert world.disks() == before
    start(world, NEW)
    settle(world)
    assert broken(world) == [[]] * size


def test_a_quarantine_overrides_the_refusal():
    world = stopped_after(FAIL, NEW)
    with pytest.raises(MachineFault) as refusal:
        start(world, OLD)
    write_known_faults(world[1].files, [refusal.value.fault.marked()])
    start(world, OLD)
    assert broken(world) == [["bad"]]


def test_a_fault_that_is_not_in_the_log_yet_may_recur(monkeypatch):
    world = cluster(1)
    monkeypatch.setattr(type(world[1].replica.findings), "next_report", lambda *_: None)
    world.do(FAIL)
    applied_log(world[1]).record_stop()
    start(world, OLD)
    assert not world[1].replica.multiplexer.known_faults
    assert broken(world) == [["bad"]]


@pytest.mark.parametrize("flaw", ["torn", "empty", "other directory", "other term", "longer log"])
def test_a_record_that_does_not_fit_the_log_proves_no_commit(flaw):
    world = stopped_after(FAIL, NEW, 3)
    files, owner = world[1].files, world[1].desk.store.identity
    file = AppliedFile(files)
    index, term, _ = record = file.read(owner)
    {
        "torn": lambda: files.flip_bit("applied", 0),
        "empty": lambda: files.truncate("applied", 0),
        "other directory": lambda: file.write(record, attrs.evolve(owner, directory_id=bytes(16))),
        "other term": lambda: file.write(AppliedRecord(index, term + 1), owner),
        "longer log": lambda: file.write(AppliedRecord(index + 1, term), owner),
    }[flaw]()
    start(world, NEW)
    assert world[1].replica.multiplexer.index == 0


def break_and_compact(world, name):
    """Return the resource's ID, the failing entry, and the digest of the state before it."""
    reference, replica = [name, *BAD[1:]], world[1].replica
    world.do([reference, "echo", [1, 1]])
    number, state = replica.multiplexer.index, replica.multiplexer.digest()
    world.do([reference, "fault", ["raise"]])
    world.until(lambda: replica.compacting.request(number + 1))
    return number, number + 1, state


def state_before(files, index):
    store = open_copy(files, NodeConfig().storage, index)
    cut_before(store, index)
    replay = Replay(store, NodeConfig(), OLD)
    finish(replay.restore())
    finish(replay.apply())
    return replay.state.digest()


def test_each_broken_resource_is_kept_until_it_is_deleted():
    world = cluster(1)
    cases = [break_and_compact(world, name) for name in "abc"]
    start(world, OLD)
    while cases:
        world.run(2.0)
        for _, index, state in cases:
            assert state_before(world[1].files, index) == state
        assert sum("manifest" in name for name in world[1].files.list("rescue")) == len(cases)
        world.do([0, "delete", [cases.pop(len(cases) // 2)[0]]])
    world.until(lambda: not world[1].files.list("rescue"))


@pytest.mark.parametrize("obstacle", ["its disk is low", "injected failure of link"])
def test_a_member_that_cannot_keep_the_files_says_so_and_runs(obstacle):
    world = cluster(1)
    world.storage[1] = attrs.evolve(world.storage[1], reserve_bytes=1 << 20)
    start(world, OLD)
    files = world[1].files
    if "link" in obstacle:
        files.link = mock.Mock(side_effect=StorageError(obstacle))
    _, index, _ = break_and_compact(world, "a")
    if "low" in obstacle:
        files.capacity_bytes = files._used_bytes() + world[1].replica.space.disk.reserve_bytes // 2
    world.run(3.0)
    assert RescueUnavailable(obstacle) in world[1].trace
    assert not files.list("rescue")
    with pytest.raises(UsageError, match="try another member"):
        state_before(files, index)


def test_a_power_cut_while_the_folder_changes_loses_no_earlier_state():
    world = cluster(1)
    _, index, state = break_and_compact(world, "a")
    world.do(FAIL)
    last = world[1].replica.multiplexer.index
    for step in itertools.count(1):
        files = FaultyFiles(world.disks()[1])
        store = LogStore.open(files, world.storage[1], None)
        files.cut_power_at = files.operations + step
        try:
            store.keep_for_rescue([index, last], last)
        except PowerCut:
            files.crash(random.Random(step))
            LogStore.open(files, world.storage[1], None).keep_for_rescue([index, last], last)
            assert state_before(files, index) == state
        else:
            assert step > 5
            return


def test_failed_starts_are_repeated_after_a_growing_delay(monkeypatch):
    failures, attempts = start_failures.StartFailures(), []

    def launch(now):
        monkeypatch.setattr(start_failures, "boot_clock", lambda: now)
        with failures.attempt():
            attempts.append(now)
            raise StorageError("cuont")

    for now in range(50):
        with pytest.raises(StorageError, match="cuont"):
            launch(now)
    assert attempts == [0, 1, 2, 4, 8, 16, 32, 48]
