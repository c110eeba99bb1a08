"""In-memory clusters on small disks, and a client whose writes face the free-space check."""

import itertools

import attrs

from folkmoot.core.config import StorageConfig
from folkmoot.core.protocol.client_frames import FrameType, encode
from tests.support.core.members import Members
from tests.support.replica.links import Client

SEGMENT = 16 << 10
STORAGE = StorageConfig(
    segment_bytes=SEGMENT,
    compaction_log_bytes=12 << 10,
    log_keep_bytes=0,
    log_keep_bytes_max=2 * SEGMENT,
    reserve_bytes=16 * SEGMENT,
)
SMALL, LARGE = 26 * SEGMENT, 1 << 30
VALUE = bytes(7000)
MAP = ["data", "map", 1, {}]
_IDS = itertools.count()


def cluster(*capacities, **storage):
    """Return a running cluster with these disk sizes, led by its first member."""
    world = Members(len(capacities), attrs.evolve(STORAGE, **storage))
    for member, capacity in zip(world.members.values(), capacities, strict=True):
        member.files.capacity_bytes = capacity
    world.start()
    assert world.elect().node_id == 1
    return world


def leave_free(member, free_bytes):
    """Let another program take all but this much of a member's disk."""
    member.files.capacity_bytes = LARGE
    member.files.capacity_bytes -= member.files.free_bytes() - free_bytes


def status(member):
    return member.replica.space.status()


class Writer(Client):
    """A client that awaits each frame's response. Its writes return an error message or None."""

    def __init__(self, world, node_id=1):
        super().__init__(world, node_id, opens=False)
        self.tell(encode(FrameType.OPEN_SESSION, b"writer %9d" % next(_IDS), 1000_000, "writer"))
        world.until(lambda: self.heard(FrameType.SESSION))
        self.session_id = self.heard(FrameType.SESSION)[0][0]

    def do(self, *operations, seconds=20.0):
        self.link.writes.clear()
        self.send(self.commands(*operations))

        def answers():
            return self.heard(FrameType.REFUSED_COMMANDS) or self.heard(FrameType.RESULTS)

        self.world.until(answers, seconds)
        if refusals := self.heard(FrameType.REFUSED_COMMANDS):
            self.sequence -= len(operations)
            return refusals[0][2]
        self.low_water = self.sequence
        errors = self.heard(FrameType.RESULTS)[0][3]
        return errors[0][2] if errors else None

    def set(self, key, value=VALUE):
        return self.do([MAP, "set", [str(key), value]])

    def clear(self):
        return self.do([MAP, "clear", []])

    def fill(self):
        """Add keys until a write fails even after a pause. Return the count and the error."""
        for count in range(400):
            if self.set(count):
                self.world.run(3)
                if error := self.set(count):
                    return count, error
        raise AssertionError("the cluster accepted everything")

    def wait_for_space(self):
        for _ in range(30):
            if self.set("again") is None:
                return
            self.world.run(1)
        raise AssertionError("writes are still refused")
