"""A follower that is short of disk space reclaims what it can, and compacts before it appends."""

import attrs
import pytest

from folkmoot.core.config import StorageConfig
from folkmoot.core.protocol.batch import Group, Kind
from folkmoot.core.protocol.client_frames import encode_commands
from folkmoot.core.snapshot.compaction_policy import ROOM_S
from folkmoot.core.snapshot.trace import SnapshotDelayed, SnapshotTaken
from tests.support.core import members
from tests.support.core.disks import leave_free

pytestmark = pytest.mark.slow

SEGMENT = 16 << 10
STORAGE = StorageConfig(
    segment_bytes=SEGMENT,
    reserve_bytes=8 * SEGMENT,
    compaction_log_bytes=12 << 10,
    log_keep_bytes=0,
    log_keep_bytes_max=0,
)
VALUE = "x" * 3500
KEYS = range(80)
SCATTERED = KEYS[::4]
"""Too few of each file's keys for `compaction_dead_share`."""


@pytest.fixture
def world(monkeypatch):
    monkeypatch.setattr(members, "STEP_S", 0.04)
    world = members.Members(storage=STORAGE)
    world.start()
    world.open()
    return world


@pytest.fixture
def follower(world):
    return next(one for one in world.up if one is not world.leader)


def put(world, keys):
    for key in keys:
        world.put(str(key), VALUE)


def delete(world, keys):
    for key in keys:
        world.take(str(key))


def compact(world):
    world.settle()
    for one in world.up:
        one.replica.compacting.request(one.replica.multiplexer.index)
        one.replica.timer.request()
    world.run(2)


def append_without_commit(world, follower):
    """Give the follower a command, and stop before it learns of the commit."""
    world.sequence += 1
    operation = [["shelf", "shelf", 1, {}], "put", ["tail", 1]]
    body = encode_commands(world.session, world.sequence, world.sequence - 1, 0, [operation])
    raft = world.leader.replica.raft
    raft.propose([Group(Kind.COMMANDS, 1, body)], world.now)
    world.until(lambda: follower.replica.raft.last_index == raft.last_index)


def cut_off(world, follower):
    world.pass_on = lambda one: [] if follower.node_id in (one.sender, one.target) else [one]


def refuse_snapshot(world, follower):
    """Bring an absent follower back, two segments short of the space for the snapshot."""
    put(world, ["late"] * 10)
    leader = world.leader
    leader.replica.compacting.request(leader.replica.multiplexer.index)
    world.run(3)
    if not follower.is_up:
        follower.start()
    leave_free(follower, leader.desk.store.snapshot.size_bytes)
    world.pass_on = lambda one: [one]
    world.until(lambda: follower.events(SnapshotDelayed))


def assert_installs(world, follower):
    world.settle(40)
    assert follower.events(SnapshotTaken)


def test_the_leader_removes_dead_entries_from_a_refused_snapshot(world, follower):
    follower.kill()
    put(world, KEYS)
    delete(world, SCATTERED)
    refuse_snapshot(world, follower)
    assert_installs(world, follower)


@pytest.mark.parametrize("restarts", [False, True])
def test_a_follower_removes_its_dead_entries_for_a_snapshot(world, follower, restarts):
    put(world, KEYS)
    delete(world, SCATTERED)
    compact(world)
    put(world, ["applied"])
    append_without_commit(world, follower)
    cut_off(world, follower)
    if restarts:
        follower.kill()
    delete(world, KEYS)
    put(world, KEYS)
    refuse_snapshot(world, follower)
    assert_installs(world, follower)


@pytest.mark.parametrize("setting", ["log_keep_bytes", "compaction_log_bytes"])
def test_a_follower_gives_up_its_log_for_a_snapshot(world, follower, setting):
    follower.kill()
    world.storage[follower.node_id] = attrs.evolve(STORAGE, reserve_bytes=0, **{setting: 1 << 20})
    follower.start()
    put(world, ["hot"] * 24)
    world.settle()
    cut_off(world, follower)
    put(world, KEYS)
    refuse_snapshot(world, follower)
    assert_installs(world, follower)


def test_a_follower_keeps_its_state_until_both_snapshots_fit(world, follower):
    put(world, KEYS)
    compact(world)
    digest = follower.replica.multiplexer.digest()
    follower.kill()
    refuse_snapshot(world, follower)
    world.run(30)
    assert follower.replica.multiplexer.digest() == digest
    delete(world, KEYS[:20])
    assert_installs(world, follower)


@pytest.fixture
def backlog(monkeypatch):
    """A cluster with a stopped follower that has just the space to compact its log."""
    monkeypatch.setattr(members, "STEP_S", 0.04)
    world = members.Members(storage=attrs.evolve(STORAGE, log_keep_bytes=1 << 20))
    world.start()
    world.open()
    follower = next(one for one in world.up if one is not world.leader)
    follower.desk.holds_compactions = True
    put(world, range(22))
    append_without_commit(world, follower)
    follower.kill()
    world.storage[follower.node_id] = attrs.evolve(STORAGE, reserve_bytes=16 * SEGMENT)
    leave_free(follower, 7 * SEGMENT)
    return world, follower


def test_restarts_do_not_grow_the_log_of_a_low_follower(backlog):
    world, follower = backlog
    last_index = follower.replica.raft.last_index
    for _ in range(3):
        put(world, ["hot"])
        follower.start()
        follower.turn()
        follower.desk.holds_compactions = True
        world.run(2)
        assert follower.replica.raft.last_index == last_index
        follower.kill()


def test_a_low_follower_does_not_append_between_two_compactions(backlog):
    world, follower = backlog
    last_index = follower.replica.raft.last_index
    follower.start()
    world.step()
    follower.desk.holds_compactions = True
    world.run(2)
    put(world, ["hot"] * 2)
    follower.desk.finish_compaction()
    world.run(2)
    assert follower.desk.compaction.index == follower.replica.raft.last_index == last_index


def test_a_low_follower_helps_to_commit_the_log_that_it_recovered(backlog):
    world, follower = backlog
    world.leader.kill()
    follower.start()
    put(world, ["hot"])
    world.settle()


@pytest.mark.parametrize("count", [1, 3])
def test_deleted_data_is_reclaimed_although_the_shortage_ends_first(monkeypatch, count):
    monkeypatch.setattr(members, "STEP_S", 0.04)
    world = members.Members(count, STORAGE)
    world.start()
    world.open()
    put(world, range(20))
    member = world.leader
    leave_free(member, 6 * SEGMENT)
    compact(world)
    assert member.replica.space.disk.shortage is not None
    delete(world, range(20))
    leave_free(member, 100 * SEGMENT)
    world.run(ROOM_S)
    assert member.desk.store.snapshot.size_bytes < 2 * len(VALUE)  # the last answer holds one
    assert not member.replica.counts.stalls
