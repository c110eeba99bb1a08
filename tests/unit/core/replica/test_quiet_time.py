"""What a leader without clients writes to keep log time current."""

import pytest

from folkmoot.core.protocol.client_frames import FrameType, encode
from tests.support.core.disks import LARGE, MAP, SEGMENT, Writer, cluster, leave_free

NEVER_MS = 10**10


def idle_server(ttl_ms=NEVER_MS, **storage):
    world = cluster(LARGE, **storage)
    writer = Writer(world)
    for key in range(12):
        writer.set(key)
    writer.do([MAP, "set", ["later", b"1", ttl_ms]])
    writer.tell(encode(FrameType.CLOSE_SESSION, writer.session_id))
    world.run(2)
    return world


def entries_while_idle(world, seconds, step_s=1):
    replica = world.leader.replica
    before = replica.raft.last_index
    for _ in range(seconds // step_s):
        world.now += step_s
        world.step()
        world.step()
    return replica.raft.last_index - before


@pytest.mark.parametrize(("ttl_ms", "entries"), [(NEVER_MS, 10), (None, 0), (1000, 0)])
def test_an_idle_server_writes_only_while_it_has_a_deadline(ttl_ms, entries):
    assert entries_while_idle(idle_server(ttl_ms), 95) == entries


def test_a_shortage_of_memory_does_not_stop_log_time():
    world = idle_server(memory_reserve_bytes=1 << 20)
    world.leader.replica.free_memory = lambda: 1000
    assert entries_while_idle(world, 95) == 10
    assert world.leader.replica.space.status()["memory_low"]


@pytest.mark.parametrize("segments", [0, 2, 15])
def test_ticks_pause_while_disk_space_is_short(segments):
    world = idle_server()
    leave_free(world.leader, segments * SEGMENT)
    world.run(2)
    assert entries_while_idle(world, 60) == 0
    assert world.leader.replica.router.deadline(world.now) > world.now + 3600  # it does not spin
    leave_free(world.leader, LARGE // 2)
    assert entries_while_idle(world, 5) == 1


@pytest.mark.heavy
@pytest.mark.parametrize(("reserve", "free"), [(16, 2), (16, 17), (0, 2), (0, 3)])
def test_data_can_be_deleted_after_idle_hours_on_a_nearly_full_disk(reserve, free):
    world = idle_server(reserve_bytes=reserve * SEGMENT, compaction_log_bytes=LARGE)
    leave_free(world.leader, free * SEGMENT)
    world.run(2)
    entries_while_idle(world, 3 * 3600, step_s=10)
    assert world.leader.replica.router.deadline(world.now) > world.now + 1
    assert Writer(world).clear() is None
