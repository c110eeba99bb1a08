"""New calls work with the previous release's servers, or say that those need an upgrade."""

import os
from unittest import mock

import pytest

import folkmoot
from folkmoot.cli.common.members import look
from folkmoot.cli.local.processes import local_cluster
from tests.releases.old_processes import (
    anyio_backend,
    old_environment,
    restart,
    transfer,
    wait_caught_up,
)
from tests.releases.released import LATEST

__all__ = ["anyio_backend", "old_environment"]  # fixtures

pytestmark = [pytest.mark.anyio, pytest.mark.timeout(180)]


@pytest.fixture(scope="module")
def release():
    return LATEST


async def test_a_combined_view_follows_an_old_server(old_environment):
    with local_cluster(nodes=1, port=0) as servers:
        with mock.patch.dict(os.environ, old_environment):
            servers.start()
        await servers.wait_ready(60)
        async with folkmoot.open(servers.url) as cluster:
            table, group, election = cluster.map("m"), cluster.group("g"), cluster.election("e")
            first = await table.set("a", 1)
            async with cluster.cached(table, group, election) as live:
                snapshots = live.snapshots()
                assert (await anext(snapshots))[0].version("a") == first
                async with group.join(1, name="me"), election.lead(value="host"):
                    second = await table.set("a", 2, if_version=first)
                    now, members, leader = await anext(snapshots)
                    assert (now.version("a"), members, leader.value) == (second, {"me": 1}, "host")


async def test_an_old_server_refuses_a_job_with_a_result(old_environment):
    with local_cluster(nodes=1, port=0) as servers:
        with mock.patch.dict(os.environ, old_environment):
            servers.start()
        await servers.wait_ready(60)
        async with folkmoot.open(servers.url) as cluster:
            with pytest.raises(folkmoot.BadCommand, match="upgrade every server"):
                await cluster.queue("q").put("job", keep_result=60)
            assert (await cluster.queue("q").status()).ready == 0


async def test_an_old_server_refuses_a_large_quota(old_environment):
    with local_cluster(nodes=1, port=0) as servers:
        with mock.patch.dict(os.environ, old_environment):
            servers.start()
        await servers.wait_ready(60)
        async with folkmoot.open(servers.url) as cluster:
            with pytest.raises(folkmoot.BadCommand, match="upgrade every server"):
                await cluster.rate_limiter("bytes", rate=2**40, window="day").acquire_nowait()


async def test_the_upgrade_is_not_finished_while_an_old_member_leads(old_environment):
    with local_cluster(nodes=2, port=0) as servers:
        old, new = servers.servers
        with mock.patch.dict(os.environ, old_environment):
            servers.start()
        await servers.wait_ready(60)
        await restart(new)
        await wait_caught_up(servers)
        await transfer(servers, old.member.node_id)
        upgrade = (await look(servers.addresses, timeout_s=30)).upgrade
        assert not upgrade["finished"]
        assert f"member {old.member.node_id} " in upgrade["obstacle"]
