"""A cluster of the last release without leases is upgraded under load, and then grants them."""

import json
import os
from unittest import mock

import anyio
import pytest
from anyio.streams.buffered import BufferedByteReceiveStream

import folkmoot
from folkmoot.cli.local.processes import local_cluster
from tests.releases.old_processes import (  # noqa: F401 - two fixtures
    anyio_backend,
    old_client,
    old_environment,
    restart,
    running,
    transfer,
    wait_caught_up,
)

pytestmark = [pytest.mark.anyio, pytest.mark.rotating, pytest.mark.timeout(180)]

ADVICE = "leases need feature level 4: upgrade all servers first"


@pytest.fixture(scope="module")
def release():
    return "581bcc88"


def connect(server):
    config = folkmoot.ClientConfig(prefer_leader=False)
    return folkmoot.open(f"folkmoot://{server.member.client_address}", config=config)


async def expect_refusals(server):
    async with connect(server) as cluster:
        with pytest.raises(folkmoot.BadCommand, match=ADVICE):
            await cluster.lease(60)
        with pytest.raises(folkmoot.BadCommand, match=ADVICE):
            await cluster.find_lease(f"lease-7-{'0' * 32}")
        with pytest.raises(folkmoot.BadCommand, match=ADVICE):
            await cluster.revoke_lease(7)


async def first_lease(cluster):
    """Create a lease as soon as the leader has raised the feature level."""
    with anyio.fail_after(30):
        while True:
            try:
                return await cluster.lease(600)
            except folkmoot.BadCommand:
                await anyio.sleep(0.1)


async def test_leases_are_refused_until_the_last_server_is_upgraded(old_environment):  # noqa: F811
    with local_cluster(nodes=3, port=0) as servers:
        first, _, last = servers.servers
        with mock.patch.dict(os.environ, old_environment):
            servers.start()
        await servers.wait_ready(60)
        async with running(old_client("load", servers.url), old_environment) as client:
            output = BufferedByteReceiveStream(client.stdout)

            async def advance():
                await client.stdin.send(b"\n")
                assert await output.receive_until(b"\n", 1000) == b"advanced"

            for server in servers.servers:
                await advance()
                for leader in (first, last):  # after the first restart, a new and an old server
                    await transfer(servers, leader.node_id)
                    await expect_refusals(first)
                    await expect_refusals(last)
                await restart(server)
                await wait_caught_up(servers)

            async with connect(first) as cluster:
                lease = await first_lease(cluster)
                grant = await cluster.lock("leased").acquire(lease=lease)
                await cluster.map("status").set("k", 1, lease=lease)
            await advance()
            await restart(last)
            await wait_caught_up(servers)
            await transfer(servers, last.node_id)
            async with connect(last) as cluster:
                lease = await cluster.find_lease(lease.id)
                again = await cluster.lock("leased").acquire(lease=lease, timeout=0)
                assert (again.token, await cluster.map("status").get("k")) == (grant.token, 1)
                await lease.revoke()
                assert await cluster.map("status").size() == 0
                await advance()
                await client.stdin.aclose()
                counts = json.loads(await output.receive_until(b"\n", 1000))
                assert await cluster.counter("add").get() == counts["add"]
        assert not any("Traceback" in one.log_path.read_text() for one in servers.servers)
