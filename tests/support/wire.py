"""Raw bytes to a server's listeners, over real sockets."""

from __future__ import annotations

import contextlib
import struct
from collections.abc import AsyncIterator, Sequence
from typing import Any

import anyio
import attrs

from folkmoot.cli.local.processes import plan
from folkmoot.core.config import LimitsConfig, Member
from folkmoot.core.protocol.client_frames import PROTOCOL_VERSION, FrameType, decode, encode
from folkmoot.core.protocol.frame import FrameReader
from folkmoot.core.protocol.levels import PROGRAM_LEVEL
from folkmoot.core.state.machine import Machine
from folkmoot.server.node import Node
from tests.support.nodes import Nodes
from tests.support.polling import until

ANSWER_S = 10.0
"""Seconds to wait for a server's response before the test fails."""


@attrs.define
class Raw:
    """A client connection that can send arbitrary bytes."""

    stream: anyio.abc.SocketStream
    reader: FrameReader = attrs.field(factory=lambda: FrameReader(1 << 20))
    frames: list[tuple[int, int, bytes]] = attrs.field(factory=list)

    async def send(self, data: bytes) -> None:
        await self.stream.send(data)

    async def hello(self, **changes: Any) -> list[Any]:
        """Send HELLO with `changes` to its fields, and return the response as `receive` does."""
        fields = {
            "version": PROTOCOL_VERSION,
            "role": "client",
            "cluster": b"",
            "level": PROGRAM_LEVEL,
            "name": "raw",
        }
        fields.update(changes)
        await self.send(encode(FrameType.HELLO, *fields.values()))
        return await self.receive()

    async def receive(self) -> list[Any]:
        """The next frame: its type's name and its fields. Raises EndOfStream when closed."""
        with anyio.fail_after(ANSWER_S):
            while not self.frames:
                self.frames += self.reader.feed(await self.stream.receive())
        frame_type, _, body = self.frames.pop(0)
        return [FrameType(frame_type).name, *decode(frame_type, body)]

    async def reason(self) -> str:
        """Read until the server disconnects. Return its REFUSED code and message, or ""."""
        said = ""
        with anyio.fail_after(ANSWER_S):
            while True:
                try:
                    name, *fields = await self.receive()
                except (anyio.EndOfStream, anyio.BrokenResourceError):
                    return said
                if name == "REFUSED":
                    said = f"{fields[0]}: {fields[1]}"


@contextlib.asynccontextmanager
async def connect(address: str) -> AsyncIterator[Raw]:
    host, _, port = address.rpartition(":")
    async with await anyio.connect_tcp(host, int(port)) as stream:
        yield Raw(stream)


def frame(frame_type: int, body: bytes, *, claim: int | None = None) -> bytes:
    """Encode a frame. `claim` overrides the length in its header."""
    length = len(body) + 2 if claim is None else claim
    return struct.pack("<IBB", length, frame_type, 0) + body


def members(count: int) -> tuple[Member, ...]:
    return tuple(plan(count, 0))


@contextlib.asynccontextmanager
async def three_nodes(
    limits: LimitsConfig | None = None, machines: Sequence[type[Machine]] = ()
) -> AsyncIterator[list[Node]]:
    """Three members in this process, in memory, over real sockets. The first has `machines`."""
    three = Nodes(limits=limits or LimitsConfig())
    async with three.node(1, machines) as first, three.node(2) as second, three.node(3) as third:
        await until(lambda: first.status()["cluster_id"])
        yield [first, second, third]
