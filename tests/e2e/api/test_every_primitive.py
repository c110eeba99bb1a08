"""Use each primitive as `tests/support/tables` describes, on real disks and real processes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import anyio
import pytest

import folkmoot
from folkmoot.cli.contents.resources import describe
from folkmoot.testing import Servers, three_servers
from tests.support.primitives.every_primitive import use_all
from tests.support.tables import TABLES

pytestmark = pytest.mark.timeout(120)


@pytest.fixture
def server() -> Iterator[Servers]:
    with three_servers(1) as found:
        yield found


async def test_on_one_durable_node(server: Servers) -> None:
    async with folkmoot.open(server.url) as cluster, folkmoot.open(server.url) as other:
        await use_all(cluster, other)
        resources = []
        for kind, table in TABLES.items():  # something of each, for the next start
            # A permit must not accrue while the server restarts.
            config = {"per_ms": 600_000} if kind == "rate_limiter" else table.configs[-1]
            resource = cluster.client.resource(f"left {kind}", kind, 1, config)
            resources.append(resource)
            name, args = table.filling[0]
            session = cluster.client.session_id
            await resource.command(name, *(one(session) if callable(one) else one for one in args))
        before = await described(other)
        assert len(before) >= len(TABLES)
        await anyio.to_thread.run_sync(server.kill_leader)
        await anyio.to_thread.run_sync(server.restart)
        assert await described(other) == before


async def described(cluster: folkmoot.Cluster) -> dict[str, Any]:
    found = {one.name: await describe(cluster, one, 20) for one in await cluster.resources()}
    for one in found.values():
        one.pop("time", None)
        one.pop("waiters", None)  # with how long, for some
    return found


@pytest.mark.rotating
async def test_on_three_servers_that_lose_their_leader(folkmoot_servers: Servers) -> None:
    """At every fourth primitive its users begin while there is no leader."""
    kinds = list(TABLES)

    def disturb(kind: str) -> None:
        if kinds.index(kind) % 4 == 1:
            folkmoot_servers.restart()
            folkmoot_servers.kill_leader()

    url = folkmoot_servers.url
    async with folkmoot.open(url) as cluster, folkmoot.open(url) as other:
        await use_all(cluster, other, before=disturb)
