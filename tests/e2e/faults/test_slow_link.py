"""A client behind a slow link: what is long takes its time, and nobody is to blame."""

from __future__ import annotations

from folkmoot.client.client import Client
from folkmoot.core.config import NodeConfig
from folkmoot.core.types import ConnectionState
from folkmoot.server.node import Node
from tests.support.network.proxy import relay
from tests.support.wire import members

VALUE = b"x" * 500_000
LINK_BYTES_PER_S = 200_000
"""The value takes longer than a server that owes an answer is trusted."""


async def test_one_large_value_comes_over_a_slow_link_without_a_change_of_servers() -> None:
    async with Node(NodeConfig(members=members(1))) as node:
        async with Client([node.client_address], node.transport) as near:
            await near.resource("large", "map").command("set", "a", VALUE)
        with relay(node.client_address, reply_bytes_per_s=LINK_BYTES_PER_S) as (address, _):
            async with Client([address], node.transport) as client:
                found = await client.resource("large", "map").query("get", "a", timeout=20.0)
                assert VALUE in found
                assert client.state is ConnectionState.CONNECTED
                assert client.core.connector.attempts == 1
