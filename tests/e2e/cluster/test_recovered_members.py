"""After a recovery from quorum loss, every server starts from its unchanged settings."""

import itertools
import shutil
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import anyio
import pytest

import folkmoot
from folkmoot.core.config import JoinConfig
from folkmoot.core.errors import NotAMember, StorageError
from folkmoot.core.replica.membership import lifecycle
from folkmoot.server.joining import identity_of
from folkmoot.server.storage.log_store import LogStore
from folkmoot.server.stored_members import check_owner
from tests.support.cli.runner import cli
from tests.support.nodes import QUICK, Nodes, has_settled
from tests.support.polling import until
from tests.support.storage.faulty_files import FaultyFiles


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
def nodes(tmp_path, monkeypatch):
    monkeypatch.setattr(lifecycle, "ALONE_S", 0)
    return Nodes(tmp_path, raft=QUICK)


@asynccontextmanager
async def all_running(nodes):
    async with nodes.node(1) as one, nodes.node(2) as two, nodes.node(3) as three:
        async with folkmoot.open(nodes.url) as cluster:
            starts = await cluster.counter("starts").add()
            index = await cluster.map("marks").set("last", starts)
        await until(lambda: all(n.status()["last_index"] >= index for n in (one, two, three)))
        yield starts


async def recover(nodes, host):
    own = nodes.members[host - 1]
    options = (
        "--force-new-cluster",
        "--no-successor",
        "--yes",
        f"--address={own.peer_address},{own.client_address}",
    )
    await anyio.to_thread.run_sync(cli, ["recover", nodes.directory / str(host), *options])


def joining(nodes, host):
    return JoinConfig(addresses=nodes.members[host - 1].client_address)


@pytest.mark.parametrize("hosts", [*itertools.permutations((1, 2, 3))], ids=str)
async def test_members_restart_in_whichever_order_they_rejoined(nodes, hosts):
    survivor, *others = hosts
    async with all_running(nodes):
        pass
    await recover(nodes, survivor)
    async with AsyncExitStack() as stack:
        running = [await stack.enter_async_context(nodes.node(survivor))]
        for host in others:
            shutil.rmtree(nodes.directory / str(host))
            node = nodes.node(host, join=joining(nodes, survivor))
            running.append(await stack.enter_async_context(node))
        await until(lambda: all(has_settled(n, [*range(survivor, survivor + 3)]) for n in running))
    async with all_running(nodes) as starts:
        assert starts == 2
    with pytest.raises(StorageError, match=r"is registered at .* keep it"):
        async with nodes.node(others[0], data_dir=str(nodes.directory / str(survivor))):
            pass


async def test_the_survivor_starts_although_its_join_address_is_an_old_member(nodes):
    async with all_running(nodes):
        pass
    await recover(nodes, 1)
    async with nodes.node(1) as survivor:
        await until(lambda: survivor.status()["role"] == "leader")
    has_started = False
    with pytest.raises(NotAMember, match="lost its majority and was replaced"):  # noqa: PT012
        async with nodes.node(2) as old, nodes.node(1, join=joining(nodes, 2)):
            has_started = True
            await old.wait_stopped()
    assert has_started


def test_an_unfinished_join_under_another_hosts_id_continues_only_with_join(nodes):
    answer = {"levels": {}, "limits": {}, "cluster": "default", "succeeds": []}
    identity = identity_of(answer | {"node_id": 2, "cluster_id": b"c" * 16}, b"d" * 16)
    files, config = FaultyFiles(), nodes.node(3).config
    LogStore.open(files, config.storage, identity).close()
    check_owner(files, nodes.node(3, join=joining(nodes, 1)).config, identity)
    with pytest.raises(StorageError, match="pass --join again"):
        check_owner(files, config, identity)


async def test_a_client_is_told_of_lost_writes_and_keeps_its_url(nodes, caplog, monkeypatch):
    monkeypatch.setattr("folkmoot.client.driver._POLL_INTERVAL_S", 0.01)

    def events():
        return [getattr(one, "folkmoot_event", "") for one in caplog.records]

    async def write():
        with suppress(folkmoot.FolkmootError):
            return await cluster.counter("writes").add()

    async with folkmoot.open(nodes.url) as cluster:
        async with all_running(nodes):
            await until(write)
        await recover(nodes, 1)
        async with nodes.node(1):
            await until(write)
            await anyio.sleep(0.02)
            await until(write)
            assert events().count("recovered") == 1
            assert "outdated_url" not in events()
