"""Fake links and clients that exchange frames with a replica."""

from __future__ import annotations

from typing import Any

from folkmoot.core.config import LimitsConfig
from folkmoot.core.protocol.client_frames import (
    PROTOCOL_VERSION,
    FrameType,
    decode,
    encode,
    encode_commands,
)
from folkmoot.core.protocol.frame import Frame, FrameReader
from folkmoot.core.protocol.levels import PROGRAM_LEVEL
from folkmoot.core.replica.outstanding_commands import OutstandingCommands
from folkmoot.core.replica.serving.connection import ClientConnection
from folkmoot.core.state.machine import Context, Machine, QueryContext, command, query
from folkmoot.core.types import NodeId
from tests.support.core.members import Members


class FakeLink:
    """Keeps what was sent, one item per write."""

    frame_bytes_max = 1 << 20
    is_full = False
    unsent_bytes = 0

    def __init__(self) -> None:
        self.writes: list[bytes] = []
        self.paused = False

    def send(self, data: bytes) -> None:
        self.writes.append(data)

    def pause_reading(self) -> None:
        self.paused = True

    def resume_reading(self) -> None:
        self.paused = False

    def close(self, reason: str = "") -> None:
        raise AssertionError(reason)

    def abort(self, reason: str) -> None:
        self.close(reason)


ADD = [["n", "counter", 1, {}], "add", [1]]


class Link(FakeLink):
    """A link that may be closed."""

    reason = ""

    def close(self, reason: str = "") -> None:
        self.reason = reason

    def abort(self, reason: str) -> None:
        self.reason = f"aborted: {reason}"


class Client:
    """A minimal client that exchanges raw frames with one member."""

    def __init__(
        self, world: Members, node_id: int = 1, origin: str = "", *, opens: bool = True
    ) -> None:
        self.world = world
        member = world[node_id]
        self.clients = member.replica.clients
        self.link = Link()
        self.connection = ClientConnection(self.link, self.clients.answers.unflushed, origin)
        member.replica.add_connection(self.connection)
        self.sequence = self.low_water = 0
        self.tell(
            encode(FrameType.HELLO, PROTOCOL_VERSION, "client", b"", PROGRAM_LEVEL, "by hand")
        )
        if not opens:
            return
        secret = b"secret %9d" % len(self.clients.table.connections)
        self.tell(encode(FrameType.OPEN_SESSION, secret, 1000_000, "by hand"))
        world.until(lambda: self.heard(FrameType.SESSION))
        self.session_id = self.heard(FrameType.SESSION)[0][0]

    def tell(self, data: bytes) -> None:
        """Deliver encoded frames to the server, as if from one socket read."""
        self.clients.backlog.add(self.connection, FrameReader(1 << 20).feed(data))

    def commands(self, *operations: Any) -> Frame:
        body = encode_commands(
            self.session_id, self.sequence + 1, self.low_water, 0, list(operations)
        )
        self.sequence += len(operations)
        return FrameType.COMMANDS, 0, body

    def send(self, *frames: Frame) -> None:
        self.clients.backlog.add(self.connection, list(frames))

    def heard(self, kind: FrameType) -> list[Any]:
        frames = FrameReader(1 << 30).feed(b"".join(self.link.writes))
        return [decode(found, body) for found, _, body in frames if found == kind]

    @property
    def answers(self) -> dict[int, Any]:
        """Sequence number -> the first result received for that command."""
        found: dict[int, Any] = {}
        for first, _, values, _ in self.heard(FrameType.RESULTS):
            for sequence, value in enumerate(values, first):
                found.setdefault(sequence, value)
        return found

    @property
    def answered(self) -> int:
        return len(self.answers)

    def acknowledge(self, low_water: int = 0) -> None:
        self.low_water = low_water or self.answered
        self.tell(encode(FrameType.KEEP_ALIVE, self.session_id, self.low_water, 0, 1))


def served(**limits: int) -> Members:
    """Return a one-member cluster that has elected its leader."""
    return Members(1, limits=LimitsConfig(**limits)).with_leader()


class Slow(Machine):
    """A machine whose every operation takes 10 ms."""

    type_name = "slow"
    world: Members
    called = 0

    @query
    def ask(self, context: QueryContext) -> int:
        return self._work()

    @command
    def do(self, context: Context) -> int:
        return self._work()

    def snapshot(self) -> int:
        return 0

    def restore(self, data: int) -> None:
        pass

    def _work(self) -> int:
        Slow.called += 1
        Slow.world.now += 0.01
        return 0


def put(size_bytes):
    return [["m", "map", 1, {}], "set", ["k", bytes(size_bytes)]]


def follower_with_clients(count: int, **limits: int) -> tuple[Members, NodeId, list[Client]]:
    """Three members, and clients of one that does not lead."""
    world = Members(limits=LimitsConfig(**limits)).with_leader()
    follower = next(node_id for node_id in world.members if node_id != world.leader_id)
    return world, NodeId(follower), [Client(world, follower) for _ in range(count)]


def opened() -> OutstandingCommands:
    outstanding = OutstandingCommands(bytes_max=1000, session_bytes_max=1000, retry_s=1.0)
    outstanding.attach(7, 1)
    return outstanding
