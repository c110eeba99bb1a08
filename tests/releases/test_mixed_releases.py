"""Clients and servers of earlier releases, taken from Git history, work with today's servers."""

import json
import os
import signal
from contextlib import suppress
from unittest import mock

import anyio
import pytest
from anyio.streams.buffered import BufferedByteReceiveStream

import folkmoot
from folkmoot.cli.local.processes import local_cluster
from tests.releases import old_data
from tests.releases.archives import extract, older_ones_rotate
from tests.releases.old_processes import (
    anyio_backend,
    old_client,
    old_environment,
    running,
    transfer,
    wait_caught_up,
)
from tests.releases.released import RELEASES
from tests.support.polling import until

__all__ = ["anyio_backend", "old_environment"]  # fixtures

pytestmark = [pytest.mark.anyio, pytest.mark.timeout(180)]

BEFORE_0_4 = {"b5d269ed"}


@pytest.fixture(scope="module", params=older_ones_rotate(RELEASES))
def release(request):
    return request.param


async def add_ttl(server):
    async with folkmoot.open(f"folkmoot://{server.member.client_address}") as cluster:
        lock = cluster.lock("extended")
        async with lock.hold(ttl=60) as held:
            await lock.extend(held, 1, add=True)


async def test_old_client_uses_every_primitive(release, old_environment, tmp_path):
    with local_cluster(nodes=1, port=0, machines=["tests.releases.old_data:Tally"]) as servers:
        servers.start()
        await servers.wait_ready(30)
        command = old_client("primitives", servers.url)
        done = await anyio.run_process(command, env=old_environment, stderr=None)
        found = json.loads(done.stdout)
        async with folkmoot.open(servers.url) as cluster:
            data = await old_data.read(cluster, "client")
            assert found == data | await old_data.read_since_0_2(cluster, "client")
    recorded = extract(RELEASES[release].fixtures, tmp_path)["one"]
    with_old_server = recorded["data"]["log"] | recorded["data since 0.2"]["log"]
    for name in found.keys() - {"map", "messages", "cursors", "own", "queue", "dead", "ids"}:
        assert found[name] == with_old_server[name]  # the others contain log indexes or names


@pytest.mark.parametrize("release", older_ones_rotate(RELEASES), indirect=True)
async def test_cluster_upgrades_one_server_at_a_time_under_load(release, old_environment):
    with local_cluster(nodes=3, port=0) as servers:
        with mock.patch.dict(os.environ, old_environment):
            servers.start()
        await servers.wait_ready(60)
        async with running(old_client("load", servers.url), old_environment) as client:
            output = BufferedByteReceiveStream(client.stdout)

            async def advance():
                await client.stdin.send(b"\n")
                assert await output.receive_until(b"\n", 1000) == b"advanced"

            await advance()
            for server in servers.servers:
                server.signal(signal.SIGTERM)
                assert await anyio.to_thread.run_sync(server.process.wait, 30) == 0
                await advance()
                server.start()
                await wait_caught_up(servers)
                for leader in (1, 3):  # while the cluster is mixed, a new and an old server
                    await transfer(servers, leader)
                    await advance()
                    if release in BEFORE_0_4 and server is not servers.servers[-1]:
                        with pytest.raises(folkmoot.BadCommand, match=r"upgrade|newest version"):
                            await add_ttl(servers.servers[leader - 1])
                    else:
                        await add_ttl(servers.servers[leader - 1])
            await client.stdin.aclose()
            counts = json.loads(await output.receive_until(b"\n", 1000))
        for server in servers.servers:
            await transfer(servers, server.node_id)
            async with folkmoot.open(f"folkmoot://{server.member.client_address}") as cluster:
                assert await cluster.counter("add").get() == counts["add"]
                assert await cluster.counter("permits").get() == counts["semaphore"]
                assert await cluster.map("fenced").size() == counts["lock"]
                assert await cluster.queue("queue").size() == 0
                assert await cluster.value("done").get()
            await add_ttl(server)
            assert "Traceback" not in server.log_path.read_text()


@pytest.mark.parametrize("release", sorted(BEFORE_0_4), indirect=True)
async def test_client_records_codecs_once_its_server_is_upgraded(old_environment):
    with local_cluster(nodes=1, port=0) as servers:
        with mock.patch.dict(os.environ, old_environment):
            servers.start()
        await servers.wait_ready(60)
        async with folkmoot.open(
            servers.url, config=folkmoot.ClientConfig(session_timeout_s=60)
        ) as cluster:
            old = cluster.map("old", codec="json")
            await old.set("k", 4)
            assert await cluster.codec_of("old") is None
            with pytest.raises(folkmoot.BadCommand, match="feature level 3"):
                await cluster.set_codec("old", "json")
            lock = cluster.lock("l")
            async with lock.hold(ttl=60) as held:
                with pytest.raises(folkmoot.BadCommand, match="upgrade all servers, or omit add="):
                    await lock.extend(held, 1, add=True)
                await lock.extend(held, 61)
            [server] = servers.servers
            server.signal(signal.SIGTERM)
            assert await anyio.to_thread.run_sync(server.process.wait, 30) == 0
            server.start()
            await old.set("k", 5)
            assert await cluster.codec_of("old") is None
            with anyio.fail_after(30):
                while await cluster.codec_of("old") is None:
                    with suppress(folkmoot.BadCommand):  # until the level is raised
                        await cluster.set_codec("old", "json")
            assert await cluster.map("old").get("k") == 5
            await cluster.map("new", codec="json").set("k", 4)
            assert await cluster.codec_of("new") == "json"


@pytest.mark.parametrize("release", ["581bcc88"], indirect=True)
async def test_newer_map_calls_work_or_advise_an_upgrade(old_environment):
    with local_cluster(nodes=1, port=0) as servers:
        with mock.patch.dict(os.environ, old_environment):
            servers.start()
        await servers.wait_ready(60)
        async with folkmoot.open(servers.url) as cluster:
            m, pages = cluster.map("m"), {str(number): "x" * 30_000 for number in range(10)}
            await m.set_many(pages)
            assert await m.get_many(pages) == pages
            assert await m.modify("k", lambda _: 1, ttl=60) == await m.wait_for("k", equals=1)

            async def in_transaction():
                async with cluster.transaction() as t:
                    t.do(m.set, "other", 1)
                    t.do(m.delete_many, ["k"])

            for call in (
                *(m.entries, m.entry_page, in_transaction),
                lambda: m.delete("k", if_value=1),
                lambda: m.touch("k", if_value=1),
                lambda: m.delete_many(["k"]),
                lambda: cluster.counter_map("c").add("k", ttl=60),
                lambda: cluster.counter_map("c").add("k", ttl=60, ensure_expiry=True),
            ):
                with pytest.raises(folkmoot.BadCommand, match="upgrade all servers"):
                    await call()
            assert await m.size() == 11
            assert (await m.entry("k")).ttl


@pytest.mark.parametrize("release", ["1439c1e0"], indirect=True)
@pytest.mark.parametrize("can_detach", [False, True], ids=["old servers", "new servers"])
async def test_a_tls_client_follows_the_leader_over_its_standby(
    old_environment, can_detach, monkeypatch
):
    monkeypatch.setattr("folkmoot.core.session.addresses._SMALL_HERD", 0)
    monkeypatch.setattr("folkmoot.core.session.addresses._WAIT_MAX_S", 0.1)
    with local_cluster(nodes=3, port=0, tls=True) as servers:
        with mock.patch.dict(os.environ, {} if can_detach else old_environment):
            servers.start()
        await servers.wait_ready(60)
        async with folkmoot.open(servers.url) as cluster, cluster.lock("l").hold() as held:
            connector = cluster.client.core.connector

            async def is_settled():
                await cluster.counter("c").add(fence=held)
                return (
                    connector.standby.node_id and connector.current.leader_id == connector.node_id
                )

            await until(is_settled, 30)
            for _ in range(2):
                former, standby = connector.current, connector.standby.peer
                await transfer(servers, standby.node_id)
                await until(is_settled, 30)
                assert connector.current is standby
                assert (connector.standby.peer is former) == can_detach
            servers.server(connector.node_id).kill()
            await cluster.counter("c").add(fence=held)
