"""A client behind a slow link: what is long takes its time, and nobody is to blame."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import anyio
import pytest
from anyio.abc import SocketAttribute, SocketStream

from folkmoot.core.client.client import Client
from folkmoot.core.config import NodeConfig
from folkmoot.core.types import ConnectionState
from folkmoot.node import Node
from folkmoot.transport.address import parse_address
from tests.support.wire import members

pytestmark = pytest.mark.anyio
VALUE = b"x" * 500_000
LINK_BYTES_PER_S = 200_000
"""The value takes longer than a server that owes an answer is trusted."""
_PIECE = 8 << 10


@asynccontextmanager
async def slow_link_to(address: str) -> AsyncIterator[str]:
    """Give another address for a server, behind which all that it sends comes slowly."""
    host, port = parse_address(address)

    async def relay(near: SocketStream) -> None:
        async with (
            near,
            await anyio.connect_tcp(host, port) as far,
            anyio.create_task_group() as directions,
        ):
            directions.start_soon(_pass_on, near, far, 0.0)
            directions.start_soon(_pass_on, far, near, _PIECE / LINK_BYTES_PER_S)

    async with (
        await anyio.create_tcp_listener(local_host="127.0.0.1") as listener,
        anyio.create_task_group() as tasks,
    ):
        tasks.start_soon(listener.serve, relay)
        yield f"127.0.0.1:{listener.extra(SocketAttribute.local_port)}"
        tasks.cancel_scope.cancel()


async def _pass_on(source: SocketStream, target: SocketStream, pause_s: float) -> None:
    try:
        while True:
            data = await source.receive(_PIECE)
            await anyio.sleep(pause_s * len(data) / _PIECE)
            await target.send(data)
    except (anyio.EndOfStream, anyio.BrokenResourceError, anyio.ClosedResourceError):
        await target.aclose()


async def test_one_large_value_comes_over_a_slow_link_without_a_change_of_servers() -> None:
    async with (
        Node(NodeConfig(members=members(1))) as node,
        slow_link_to(node.client_address) as address,
    ):
        async with Client([node.client_address], node.transport) as near:
            await near.resource("large", "map").command("set", "a", VALUE)
        async with Client([address], node.transport) as client:
            found = await client.resource("large", "map").query("get", "a", timeout=20.0)
            assert VALUE in found
            assert client.state is ConnectionState.CONNECTED
            assert client.core.connector.attempts == 1
