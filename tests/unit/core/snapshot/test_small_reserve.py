"""Deletes free space even if the reserve is too small for a copy of `compaction_log_bytes`."""

import attrs
import pytest

from folkmoot.core.config import StorageConfig
from folkmoot.core.snapshot.compaction_policy import ROOM_S
from folkmoot.server.storage.snapshots.compaction import Compaction
from tests.support.core.members import Members

pytestmark = pytest.mark.slow

SEGMENT = 1 << 16
STORAGE = StorageConfig(
    segment_bytes=SEGMENT, reserve_bytes=4 * SEGMENT, compaction_log_bytes=6 * SEGMENT
)
VALUE = "x" * 8000


@pytest.fixture
def world(monkeypatch):
    """One member whose compactions give way to the log, as a server's do."""
    members, steps = Members(1, storage=STORAGE), Compaction.steps

    def checked_steps(self):
        for written in steps(self):
            members[1].desk.store.space().check_compaction()
            yield written

    monkeypatch.setattr(Compaction, "steps", checked_steps)
    return members


def is_low(world):
    return world[1].replica.space.cluster.shortage(world.now) is not None


@pytest.mark.rotating
@pytest.mark.parametrize("stride", [1, 2], ids=["oldest", "alternate"])
@pytest.mark.parametrize(
    ("disk", "reserve", "log"), [(20.5, 4, 6), (22.1, 4, 6), (24.5, 4, 6), (24, 8, 96)]
)
def test_writes_resume_after_half_of_the_keys_are_deleted(world, disk, reserve, log, stride):
    world.storage[1] = attrs.evolve(
        STORAGE, reserve_bytes=reserve * SEGMENT, compaction_log_bytes=log * SEGMENT
    )
    world[1].files.capacity_bytes = int(disk * SEGMENT)
    world.start()
    world.open()
    count = 0
    while not is_low(world):
        while not is_low(world):
            world.put(str(count), VALUE)
            count += 1
        world.run(2)
    assert count * len(VALUE) > (disk - reserve - 4) * SEGMENT
    for number in range(count // 2):
        world.take(str(number * stride))
    world.until(lambda: not is_low(world), seconds=2 * ROOM_S)


def test_each_restart_compacts_part_of_a_log_that_does_not_fit(world):
    member = world[1]
    world.storage[1] = attrs.evolve(STORAGE, reserve_bytes=0, log_keep_bytes=0)
    world.start()
    world.open()
    for number in range(82):
        world.put(str(number), VALUE)
    for number in range(0, 82, 2):
        world.take(str(number))
    member.kill()
    world.storage[1] = STORAGE
    member.files.capacity_bytes = 100 * SEGMENT
    member.files.capacity_bytes -= member.files.free_bytes() - int(3.5 * SEGMENT)
    world.start()
    for _ in range(3):
        index = member.replica.compacting.index
        world.run(3)
        assert member.replica.compacting.index > index
        member.kill()
        world.start()
    world.elect()
    world.until(lambda: not is_low(world), seconds=2 * ROOM_S)
