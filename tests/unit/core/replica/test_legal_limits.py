"""Every configuration of the limits that a server accepts works with a client that has defaults."""

from __future__ import annotations

import random
from typing import Any

import attrs
import pytest

from folkmoot.client.session.pipeline import Command, SentOperation
from folkmoot.client.session.queries import Query
from folkmoot.client.session.session import SessionClient
from folkmoot.core.config import ClientConfig, LimitsConfig
from folkmoot.core.errors import ConfigError
from folkmoot.core.protocol.frame import Frame, FrameReader
from folkmoot.core.protocol.link import UNSENT_HIGH_BYTES
from folkmoot.core.replica.serving.connection import ClientConnection
from folkmoot.core.types import ConnectionState, Consistency
from tests.support.core.members import Members

pytestmark = pytest.mark.slow

NUMBERS: dict[str, Any] = {field.name: field.validator for field in attrs.fields(LimitsConfig)}
"""The limits, with the least and the greatest value of each."""
SMALL = {"value_bytes_max": 1000, "key_bytes_max": 10, "name_bytes_max": 10}
LARGE = {"frame_bytes_max": 16 << 20}
BESIDE: dict[str, dict[str, int]] = {
    "frame_bytes_max": SMALL,
    **dict.fromkeys(SMALL, LARGE),
    "unsent_bytes_max": {"frame_bytes_max": 16 << 20, "value_bytes_max": 3 << 20},
    "session_event_bytes_max": {"send_buffer_bytes_max": 1 << 32},
}
"""What must be changed with a limit, as they are checked together."""


class Wire:
    """The server's end of a connection, of which the client reads everything once in a step."""

    def __init__(self, pair: Pair, number: int) -> None:
        self.pair = pair
        self.number = number
        self.unread: list[bytes] = []
        self.held: list[Frame] | None = None
        self.to_server = FrameReader(pair.limits.hello_bytes_max)
        self.to_client = FrameReader(pair.client.config.limits.send_buffer_bytes_max)
        self.clients = pair.world[1].replica.clients
        link: Any = self
        self.connection = ClientConnection(link, self.clients.answers.unflushed, "here")
        pair.world[1].replica.add_connection(self.connection)

    @property
    def frame_bytes_max(self) -> int:
        return self.to_server.frame_bytes_max

    @frame_bytes_max.setter
    def frame_bytes_max(self, value: int) -> None:
        self.to_server.frame_bytes_max = value

    @property
    def unsent_bytes(self) -> int:
        return sum(map(len, self.unread))

    @property
    def is_full(self) -> bool:
        return self.unsent_bytes > UNSENT_HIGH_BYTES

    def send(self, data: bytes) -> None:
        self.unread.append(data)

    def close(self, reason: str = "") -> None:
        self.pair.closed.append(reason)

    def pause_reading(self) -> None:
        self.held = self.held or []

    def resume_reading(self) -> None:
        held, self.held = self.held, None
        if held:
            self.clients.backlog.add(self.connection, held)

    def write(self, data: bytes) -> None:
        """Take what the client sends."""
        frames = self.to_server.feed(data)
        if self.held is None:
            self.clients.backlog.add(self.connection, frames)
        else:
            self.held += frames

    def read(self) -> None:
        """Have the client take what there is."""
        was_full, data, client = self.is_full, b"".join(self.unread), self.pair.client
        self.unread.clear()
        if data:
            client.received(self.number, self.to_client.feed(data), self.pair.world.now)
            self.to_client.frame_bytes_max = client.traffic.limits.send_buffer_bytes_max
        if was_full:
            self.clients.answers.resume_output(self.connection)


class Pair:
    """A server, and a client with a default configuration."""

    def __init__(self, limits: LimitsConfig) -> None:
        self.limits = limits
        self.world = Members(1, limits=limits)
        self.world.start()
        self.world.elect()
        self.client = SessionClient(
            ["c1:1"], ClientConfig(), random.Random(1), lambda: b"a secret of ours", "é" * 256
        )
        self.closed: list[str] = []
        self.wire: Wire | None = None
        self.done: list[SentOperation] = []
        self.client.start()

    def step(self) -> None:
        self.world.step()
        if self.wire is not None:
            self.wire.read()
        now, client = self.world.now, self.client
        client.tick(now)
        effects = client.effects(now)
        self.done += effects.answers
        self.closed += [reason for _, reason in effects.disconnect]
        assert not self.closed, self.closed
        for number, data in effects.send:
            assert self.wire is not None
            assert number == self.wire.number
            self.wire.write(data)
        for number, _ in effects.connect:
            self.wire = Wire(self, number)
            client.connected(number, now)

    def finish(self, operations: list[Any]) -> None:
        """Wait for all answers."""
        for _ in range(3000):
            if all(one.answered for one in operations):
                break
            self.step()
        errors = {str(one.error) for one in operations if one.error is not None}
        assert not errors, errors
        assert all(one.answered for one in operations)


def legal(name: str, *, least: bool) -> LimitsConfig:
    """The nearest to that end of a limit's range that a server accepts."""
    value = NUMBERS[name].least if least else NUMBERS[name].most
    while True:
        try:
            return LimitsConfig(**{**BESIDE.get(name, {}), name: value})
        except ConfigError:
            value = value * 2 if least else value // 2


@pytest.mark.parametrize("least", [True, False], ids=["least", "most"])
@pytest.mark.parametrize("name", NUMBERS)
@pytest.mark.rotating
def test_a_default_client_is_served_whatever_one_limit_is(name: str, least: bool) -> None:
    """Reproduces clients that were locked out, or refused, by servers whose limits were legal."""
    limits = legal(name, least=least)
    pair = Pair(limits)
    client = pair.client
    target = client.targets.make("m", "map", 1, {})
    pair.finish([_issue(client, Command(target, "subscribe", ("prefix", "")))])
    small, large = (b"x" * min(size, limits.value_bytes_max) for size in (500, 3 << 20))
    writes = [_issue(client, Command(target, "set", ("a", small))) for _ in range(300)]
    writes += [_issue(client, Command(target, "set", (key, large))) for key in "bcd"]
    pair.finish(writes)
    reads: list[Any] = []
    for level in (Consistency.LINEARIZABLE, Consistency.SEQUENTIAL, Consistency.LEASE):
        for key in ["a"] * 300 + ["b", "c", "d"]:
            reads.append(Query(target, "get", (key,), level))
            client.read(reads[-1])
        pair.step()
    pair.finish(reads)
    assert client.state is ConnectionState.CONNECTED


def _issue(client: SessionClient, command: Command) -> Command:
    client.issue(command)
    return command
