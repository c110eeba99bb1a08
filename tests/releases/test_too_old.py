"""A release before the previous one gets a clear refusal, keeps working, and its data opens."""

import os
import signal
from unittest import mock

import anyio
import pytest

import folkmoot
from folkmoot.cli.local.processes import local_cluster
from folkmoot.core.protocol.levels import SERVING_LEVEL
from folkmoot.shared.control import query
from folkmoot.shared.layout import Layout
from tests.releases.old_processes import anyio_backend, new, old, old_environment, restart
from tests.releases.released import RELEASES

__all__ = ["anyio_backend", "new", "old", "old_environment"]  # fixtures

pytestmark = [pytest.mark.anyio, pytest.mark.timeout(180)]


@pytest.fixture(scope="module")
def release():
    return [commit for commit, one in RELEASES.items() if one.level < SERVING_LEVEL][-1]


async def start_old(servers, old):
    with mock.patch.dict(os.environ, old.environment):
        servers.start()
    await servers.wait_ready(60)
    await old.run(f"--url {servers.url} set m k 1")


async def test_old_workers_keep_their_directory(old, new, tmp_path):
    url, layout = f"shared://{tmp_path}/data", Layout(f"{tmp_path}/data")
    in_use = "in use by a release before 0.10.0"
    async with old.worker(url) as call:
        server = await query(layout)
        with pytest.raises(folkmoot.ConfigError, match=in_use):
            await folkmoot.open(url).__aenter__()
        assert in_use in await new.run(f"--url {url} ls", fails=True)
        assert in_use in await new.run("server --data-dir data", fails=True)
        assert await call() == 2
        assert (await query(layout)).pid == server.pid
    async with folkmoot.open(url) as cluster:
        assert await cluster.counter("calls").get() == 2


async def test_an_old_worker_keeps_its_directory_between_two_servers(old, tmp_path):
    url, layout = f"shared://{tmp_path}/data", Layout(f"{tmp_path}/data")
    async with old.worker(url) as call:
        call.process.send_signal(signal.SIGSTOP)
        os.kill((await query(layout)).pid, signal.SIGKILL)
        with pytest.raises(folkmoot.ConfigError, match=r"in use by a release before 0\.10\.0"):
            await folkmoot.open(url).__aenter__()
        call.process.send_signal(signal.SIGCONT)
        assert await call() == 2


async def test_a_command_that_only_reads_does_not_upgrade_an_old_directory(old, new, tmp_path):
    url = f"shared://{tmp_path}/data"
    await old.run(f"--url {url} set m k 1")
    assert "upgrade finish" in await new.run(f"--url {url} get m k", fails=True)
    value = await old.run(f"--url {url} get m k")
    await new.run(f"--url {url} upgrade finish")
    assert await new.run(f"--url {url} get m k") == value


async def test_an_old_client_is_refused(old):
    with local_cluster(nodes=1, port=0) as servers:
        servers.start()
        await servers.wait_ready(30)
        refusal = await old.run(f"--url {servers.url} --timeout 2 get m k", fails=True)
    assert "the client runs a release before 0.10.0" in refusal


async def test_old_servers_are_refused_and_keep_working(old, new):
    with local_cluster(nodes=3, port=0) as servers:
        await start_old(servers, old)
        refusal = await new.run(f"--url {servers.url} --timeout 2 get m k", fails=True)
        assert "runs a release before 0.10.0" in refusal
        await restart(upgraded := servers.servers[0])
        with anyio.fail_after(30):
            while "runs a release before 0.10.0" not in upgraded.log_path.read_text():  # noqa: ASYNC110
                await anyio.sleep(0.1)
        await old.run(f"--url {servers.url} --timeout 30 set m k 2")


async def test_an_old_cluster_that_lost_a_member_opens_once_that_is_removed(old, new):
    with local_cluster(nodes=3, port=0) as servers:
        await start_old(servers, old)
        value = await old.run(f"--url {servers.url} get m k")
        for server in servers.servers:
            server.signal(signal.SIGKILL)
            await anyio.to_thread.run_sync(server.process.wait, 30)
        for server in servers.servers[:2]:
            server.start()
        with anyio.fail_after(60):
            get = f"--url {servers.url} --timeout 3 get m k"
            while "member 3 is unreachable" not in await new.run(get, fails=True):
                pass
        await new.run(f"--url {servers.url} --timeout 30 member remove 3")
        assert await new.run(f"--url {servers.url} --timeout 30 get m k") == value
