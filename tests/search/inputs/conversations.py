"""Targets that say several things in a row to a running server or client, and let it act."""

from __future__ import annotations

import asyncio
import io
import itertools
from collections.abc import Iterator
from contextlib import suppress
from random import Random
from typing import Any
from unittest import mock

import anyio
import h11

import folkmoot
from folkmoot.admin import AdminApp
from folkmoot.client.session.queries import AdminRequest
from folkmoot.core.config import LimitsConfig
from folkmoot.core.errors import ConfigError, NotAMember, RemoteProtocolError
from folkmoot.core.protocol.batch import COMMANDS_HEADER, Group, encode_batch
from folkmoot.core.protocol.client_frames import FrameType
from folkmoot.core.protocol.codec import pack
from folkmoot.core.protocol.identity import NO_CLUSTER
from folkmoot.core.replica.member_frames import check_forwarded
from folkmoot.core.state.machine_faults import MachineFault, MachineMissing
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.core.state.resources.directory import Directory
from folkmoot.core.types import Consistency, NodeId
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.server.admin import http
from folkmoot.server.admin.actions import ACTIONS
from folkmoot.server.admin.page_data import VIEWS
from folkmoot.testing import virtual_time
from tests.search.fuzz.clients import ADMIN, HELLO, SECRETS, Client
from tests.search.fuzz.conversation import Conversation
from tests.search.fuzz.intruders import Intrusion
from tests.search.inputs.samples import (
    forwarded_groups,
    operations,
    recording,
    server_frames,
    split,
)
from tests.search.inputs.target import rows, target
from tests.support.core.client_driver import Driver
from tests.support.core.members import CLUSTER_ID, REGISTRY, Members

SENDER = NodeId(2)
STEPS_MAX = 30
OTHER_VERSION = MachineFault, MachineMissing
"""A server stops on purpose at a command that another member admitted and it does not know."""


class _Script(Conversation):
    """One client sends the given frames. Commands get the header that the session needs."""

    def __init__(self, frames: list[tuple[int, bytes]]) -> None:
        super().__init__(seed=0, count=1)
        self._frames = frames

    def begin(self) -> None:
        super().begin()
        self._client = Client(self, 1)

    def _take_step(self, rng: Random) -> None:
        client, (frame_type, body) = self._client, self._frames[self.step]
        if frame_type == FrameType.COMMANDS:
            body = COMMANDS_HEADER.pack(client.session_id, client.answered + 1, 0, 0) + body
        client.say((frame_type % 256, 0, body))
        self.members.run(0.03)
        self._check_limits()


def _scripts() -> Iterator[bytes]:
    opening = [HELLO[::2], (FrameType.OPEN_SESSION, pack([SECRETS[0], 1000, "fuzz"]))]
    for machine in (*BUILTIN_MACHINES, Directory):
        commands = [(FrameType.COMMANDS, pack([one])) for one in operations(machine, "commands")]
        read = FrameType.READ, pack([1, "linearizable", 0, 0, operations(machine, "queries")])
        yield pack([*opening, *commands, read])
    yield pack([*opening, *((FrameType.ADMIN, pack([1, name, [1]])) for name in ADMIN)])


@target(_scripts, has_state=True)
def client_to_server(data: bytes) -> None:
    frames = rows(data, int, bytes)[:STEPS_MAX]
    _Script(frames).run(range(len(frames)))


class _Choices(Random):
    """A generator whose first draws are dictated, by one byte each."""

    def __init__(self, dictated: bytes) -> None:
        super().__init__(0)
        self._dictated = iter(dictated)

    def random(self) -> float:
        byte = next(self._dictated, None)
        return super().random() if byte is None else byte / 256

    def getrandbits(self, count: int, /) -> int:
        byte = next(self._dictated, None) if count <= 8 else None
        return super().getrandbits(count) if byte is None else byte >> (8 - count)


def _choices() -> list[bytes]:
    return [pack([[rng.randbytes(100)] for _ in range(8)]) for rng in map(Random, range(3))]


def _steer(conversation: Conversation, data: bytes) -> None:
    """Hold a fuzzed conversation in which the input, not a seed, makes the choices."""
    steps = [_Choices(dictated) for (dictated,) in rows(data, bytes)[:STEPS_MAX]]
    conversation.generator = steps.__getitem__
    conversation.run(range(len(steps)))


@target(_choices, has_state=True)
def strangers(data: bytes) -> None:
    _steer(Conversation(seed=1, count=3), data)


@target(_choices, has_state=True)
def intruders(data: bytes) -> None:
    _steer(Intrusion(seed=1, count=1), data)


@target(lambda: [pack(server_frames())], has_state=True)
def server_to_client(data: bytes) -> None:
    frames = rows(data, int, bytes)[:STEPS_MAX]
    client = Driver()
    client.connected()
    counter = client.target()
    client.read(counter, Consistency.LINEARIZABLE)
    client.core.ask(AdminRequest("status", ()))
    for frame_type, body in frames:
        if client.is_dropped:
            break
        client.issue(counter)
        client.hear([(frame_type, 0, body)])
        client.now += 0.01
        client.turn()


def _cluster(*node_ids: int, cluster_id: bytes = CLUSTER_ID) -> Members:
    """Start members, with the same ids of their directories for each input."""
    world = Members()
    world.cluster_id, world.is_hostile = cluster_id, True
    with mock.patch("tests.support.core.members.DIRECTORIES", itertools.count(node_ids[0])):
        world.start(*node_ids)
    return world


def _greetings() -> Iterator[bytes]:
    for cluster_id in (CLUSTER_ID, NO_CLUSTER):
        greeting = _cluster(SENDER, cluster_id=cluster_id)[SENDER].replica.peer_handshake
        for frame in split(greeting.hello(NodeId(1)), greeting.welcome()):
            yield pack([[cluster_id == CLUSTER_ID, *frame]])


@target(_greetings, RemoteProtocolError, NotAMember, ConfigError, has_state=True)
def member_handshake(data: bytes) -> None:
    """ConfigError is how a server stops whose cluster cannot be founded as it was set up."""
    for is_founded, frame_type, body in rows(data, bool, int, bytes)[:1]:
        world = _cluster(1, cluster_id=CLUSTER_ID if is_founded else NO_CLUSTER)
        replica = world[1].replica
        if frame_type == FrameType.HELLO:
            replica.peer_handshake.heard_hello(body)
        elif (met := replica.peer_handshake.heard_welcome(SENDER, "", body)).is_up:
            replica.peer_up(SENDER, met.details)
        world.run(0.03)


@target(lambda: [pack([one]) for one in recording().frames], *OTHER_VERSION, has_state=True)
def member_to_member(data: bytes) -> None:
    """A leader and a follower each hear the frames from the other one."""
    frames = rows(data, int, bytes)[:STEPS_MAX]
    world = _cluster(1, 2)
    world.open()
    for frame_type, body in frames:
        for sender, receiver in ((1, 2), (2, 1)):
            with suppress(RemoteProtocolError, NotAMember):
                world[receiver].replica.peer_frame(NodeId(sender), frame_type, body, world.now)
        world.run(0.05)


def _entries() -> list[bytes]:
    return [pack([(group.kind, group.payload) for group in forwarded_groups(1)])]


@target(_entries, RemoteProtocolError, *OTHER_VERSION, has_state=True)
def log_entries(data: bytes) -> None:
    """What a leader lets into the log can be applied."""
    groups = [Group(kind, 1, payload) for kind, payload in rows(data, int, bytes)]
    check_forwarded(SENDER, groups)
    state = Multiplexer(REGISTRY, LimitsConfig())
    for index, group in enumerate(groups, start=1):
        state.apply(encode_batch(1, index, index, [group]))
    state.digest()


class _Stream:
    """A connection that brings the given bytes."""

    def __init__(self, data: bytes) -> None:
        self._data = io.BytesIO(data)

    async def receive(self, size_bytes: int) -> bytes:
        if data := self._data.read(size_bytes):
            return data
        raise anyio.EndOfStream

    async def send(self, data: bytes) -> None:
        """Nobody reads the answer."""


def _requests() -> Iterator[bytes]:
    paths = ["/", "/metrics", "/health/ready", "/status.json", "/page/cluster"]
    paths += [f"/page/{one.__name__}?name=a&id=1&after=0&search=a" for one in VIEWS]
    paths += [f"/do/{one.__name__}?id=1&token=1&claim=1" for one in ACTIONS]
    headers = [("host", "localhost"), ("x-folkmoot-action", "1")]
    for path in paths:
        method = "POST" if path.startswith("/do/") else "GET"
        request = h11.Request(method=method, target=path, headers=headers)
        yield h11.Connection(h11.CLIENT).send(request)


@target(_requests, h11.RemoteProtocolError, anyio.EndOfStream, has_state=True)
def admin_http(data: bytes) -> None:
    async def serve() -> None:
        stream: Any = _Stream(data)
        exchange = http._Exchange(stream, None)
        scope = await exchange.read_head(anyio.Lock())
        config = folkmoot.NodeConfig(admin=folkmoot.AdminConfig(anonymous_actions=True))
        async with folkmoot.Node(config) as node:
            app = AdminApp(node)
            if not http.HttpServer(app, "localhost:1", None)._is_by_foreign_name(scope):
                await app(scope, exchange.receive, exchange.send)

    # Not `virtual_time.run`: it collects all garbage first, which takes longer than a request.
    with asyncio.Runner(loop_factory=virtual_time.VirtualLoop) as runner:
        runner.run(serve())
