"""A cluster of replicas with access rules, and a caller with an identity."""

from __future__ import annotations

from typing import Any

from folkmoot.core.protocol.client_frames import PROTOCOL_VERSION, FrameType, encode_commands
from folkmoot.core.protocol.levels import PROGRAM_LEVEL
from tests.search.fuzz.clients import Client, pack
from tests.search.fuzz.intruders import Intrusion

DENIED, ANN, SECRET = "permission_denied", "client/ann", b"sixteen of bytes"


class Caller(Client):
    """Sends one request at a time, and returns the fields of the response or rejection."""

    def __init__(self, world: Intrusion, identity: str = "", token: Any = None) -> None:
        super().__init__(world, 1)
        self.connection.identity, self.connection.needs_token = identity, not identity
        self.answers: list[tuple[FrameType, list[Any]]] = []
        self.greeting = self.ask(
            FrameType.HELLO, PROTOCOL_VERSION, "client", b"", PROGRAM_LEVEL, {"token": token}
        )

    def heard(self, frame_type: FrameType, fields: list[Any]) -> None:
        super().heard(frame_type, fields)
        if frame_type not in (FrameType.LEADER, FrameType.MEMBERS, FrameType.KEPT):
            self.answers.append((frame_type, fields))

    def ask(self, frame_type: FrameType, *fields: Any, body: bytes = b"") -> list[Any]:
        self.answers.clear()
        self.say((frame_type, 0, body or pack(fields)))
        self.world.members.until(lambda: self.answers)
        return self.answers[0][1]

    def open(self) -> list[Any]:
        return self.ask(FrameType.OPEN_SESSION, SECRET, 100_000, "")

    def do(self, *operations: Any) -> list[Any]:
        """Send commands, and return their errors."""
        body = encode_commands(self.session_id, self.sequence + 1, self.sequence, 0, [*operations])
        self.sequence += len(operations)
        return self.ask(FrameType.COMMANDS, body=body)[3] or []

    def read(self, *operations: Any) -> list[Any]:  # type: ignore[override]
        """Send queries, and return their error codes."""
        errors = self.ask(FrameType.READ, 1, "sequential", 0, 0, operations)[3]
        return [error[1] for error in errors or ()]


def cluster(count: int = 1) -> Intrusion:
    world = Intrusion(1, count)
    world.begin()
    world.members.do([0, "set_rules", [ANN, "mine", ["write"], True]])
    world.members.settle()
    return world
