"""Deleted data leaves the disk within weeks, and a recent deletion can still be undone."""

import pytest

from folkmoot.core.config import StorageConfig
from folkmoot.core.replica.maintenance import storage
from folkmoot.server.storage.backups import rescue_folder
from folkmoot.server.storage.backups.live_copy import restore_points
from tests.support.core.members import Members

WEEK_S = 3.0
SECRET = "a secret"

pytestmark = pytest.mark.heavy


@pytest.fixture(params=[1, 3])
def world(request, monkeypatch):
    """A cluster with short weeks, whose log is too small to trigger a compaction."""
    for module in storage, rescue_folder:
        monkeypatch.setattr(module, "WEEK_MS", round(WEEK_S * 1000))
    monkeypatch.setattr(storage, "ERASURE_POLL_S", WEEK_S / 20)
    world = Members(request.param, StorageConfig(segment_bytes=1 << 16, reserve_bytes=0))
    world.is_persistent = True
    world.start()
    for member in world.up:
        member.replica.raft.state.unix_ms = lambda: round(world.now * 1000)
    world.open()
    for number in range(20):
        world.put(f"key {number}", "x" * 500 if number else SECRET)
    return world


def compact(world):
    index = world.leader.replica.multiplexer.index
    for member in world.up:
        member.replica.maintenance._timer.request()
        world.until(lambda policy=member.replica.compacting: policy.request(index))


def copies(world):
    disks = world.disks().values()
    return [name for disk in disks for name, data in disk.items() if SECRET.encode() in data]


def idle(world):
    pass


def write(world):
    world.put("other", 1)


def write_and_compact(world):
    write(world)
    compact(world)


def run_until(world, end, activity):
    while world.now < end:
        activity(world)
        world.run(WEEK_S / 7)


@pytest.mark.parametrize("activity", [idle, write, write_and_compact])
@pytest.mark.parametrize("was_compacted", [False, True])
def test_a_deleted_value_can_be_restored_for_a_week_and_is_gone_after_four(
    world, was_compacted, activity
):
    if was_compacted:
        compact(world)
    run_until(world, world.now + WEEK_S * 0.8, activity)
    world.take("key 0")
    index, deleted_at = world.leader.replica.multiplexer.index, world.now
    write(world)  # acknowledges the result, which is the value
    run_until(world, deleted_at + WEEK_S * 0.8, activity)
    assert all(min(restore_points(member.files)) < index for member in world.up)
    assert copies(world)
    run_until(world, deleted_at + WEEK_S * 3.8, activity)
    assert not copies(world)
    world.settle()


def test_an_idle_server_does_not_compact_again(world):
    world.run(WEEK_S * 3.5)
    assert [member.desk.store.counters.compactions for member in world.up] == [1] * len(world.up)
