"""Stores of 0.5.0 and later are upgraded and rolled back under load, until the upgrade ends."""

import json
import os
import signal
import subprocess
import sys
from contextlib import asynccontextmanager
from unittest import mock

import anyio
import pytest
from anyio.streams.buffered import BufferedByteReceiveStream

import folkmoot
from folkmoot.cli.common.members import look
from folkmoot.cli.local.processes import local_cluster
from folkmoot.core.protocol.levels import PROGRAM_LEVEL, calls_of, higher
from folkmoot.core.protocol.releases import oldest_release
from folkmoot.core.state.machine import Registry
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.shared.control import query
from folkmoot.shared.layout import Layout
from tests import ROOT
from tests.releases.archives import HERE, older_ones_rotate
from tests.releases.old_processes import (
    anyio_backend,  # noqa: F401 - two fixtures
    old_client,
    old_environment,  # noqa: F401 - two fixtures
    restart,
    running,
    transfer,
    wait_caught_up,
)
from tests.releases.old_store import announce_level
from tests.releases.released import AT_LOWER_LEVELS, RELEASES, ROLLBACK_TARGETS

pytestmark = [pytest.mark.anyio, pytest.mark.timeout(300)]

MACHINE = "old_data:Tally"
LOCKED_OUT = f"feature level {PROGRAM_LEVEL} is in force"
each_release = pytest.mark.parametrize("release", ROLLBACK_TARGETS, indirect=True)


class Release:
    """Runs programs on one release."""

    def __init__(self, path, directory):
        self.environment = {**os.environ, "PYTHONPATH": f"{path}{os.pathsep}{HERE}"}
        self.directory = directory

    async def run(self, line, *, fails=False):
        done = await anyio.run_process(
            [sys.executable, "-P", "-m", "folkmoot", *line.split()],
            env=self.environment,
            cwd=self.directory,
            stdin=subprocess.DEVNULL,
            check=False,
        )
        assert bool(done.returncode) == fails, done.stderr.decode()
        return (done.stderr if fails else done.stdout).decode()

    @asynccontextmanager
    async def deployed(self, url, part):
        command = [sys.executable, HERE / "deployed_app.py", url, self.directory / "ledger", part]
        async with running(command, self.environment) as app:
            assert await app.stdout.receive(5) == b"ready"
            yield
            await app.stdin.aclose()
            await app.wait()

    @asynccontextmanager
    async def load(self, url):
        """Yield a function that waits for progress. The load fails if it loses anything."""
        async with running(old_client("load", url), self.environment) as client:
            output = BufferedByteReceiveStream(client.stdout)

            async def advance():
                await client.stdin.send(b"\n")
                assert await output.receive_until(b"\n", 1000) == b"advanced"

            await advance()
            yield advance
            await advance()
            await client.stdin.aclose()
            counts = json.loads(await output.receive_until(b"\n", 1000))
        async with folkmoot.open(url) as cluster:
            assert await cluster.map("fenced").size() == counts["lock"]

    async def install_on(self, server, servers):
        with mock.patch.dict(os.environ, self.environment):
            await restart(server)
        await wait_caught_up(servers)


@pytest.fixture(scope="module")
def release(request):
    return getattr(request, "param", "8f0109d0")


@pytest.fixture
def old(old_environment, tmp_path):  # noqa: F811
    return Release(old_environment["PYTHONPATH"], tmp_path)


@pytest.fixture
def new(tmp_path):
    return Release(ROOT, tmp_path)


@each_release
def test_nothing_beyond_the_old_release_comes_in_force_by_itself(release, old):
    program = """if True:
        from folkmoot.core.protocol.levels import calls_of
        from folkmoot.core.state.machine import Registry
        from folkmoot.core.state.resource_directory import shapes_of
        from folkmoot.primitives import BUILTIN_MACHINES
        import json
        registry = Registry.of(BUILTIN_MACHINES)
        print(json.dumps([registry.levels, calls_of(shapes_of(registry.machines))], default=list))
    """
    output = subprocess.check_output([sys.executable, "-Pc", program], env=old.environment)
    levels, calls = json.loads(output)
    directory = Multiplexer(Registry.of(BUILTIN_MACHINES), folkmoot.LimitsConfig()).directory
    own = directory.level_rules.calls_at(RELEASES[release].level, calls_of(directory.calls()))
    assert directory.types.levels_at(RELEASES[release].level) == levels
    assert higher(levels, directory.types.automatic_levels) == levels
    changed = [name for name in own if [*own[name]] != calls.get(name)]
    assert not changed, "leave released commands unchanged, and mark new ones with needs_level"


@pytest.mark.parametrize("release", older_ones_rotate(ROLLBACK_TARGETS), indirect=True)
async def test_shared_directory(release, old, new, tmp_path):
    version = oldest_release(RELEASES[release].level)
    url, layout = f"shared://{tmp_path}/data", Layout(f"{tmp_path}/data")
    async with old.deployed(url, "before"), old.load(url) as advance:
        async with new.deployed(url, "snapshot"):
            await advance()
            await new.run(f"--url {url} snapshot save new.fm")  # compacts
        async with new.deployed(url, "log"):
            status = json.loads(await new.run(f"--url {url} status --json"))
            assert status["upgrade"]["oldest_release"] == version
            assert f"{version} or later can open the data" in await new.run(f"--url {url} doctor")
        server = await query(layout)
        assert server.version == folkmoot.__version__
        os.kill(server.pid, signal.SIGKILL)
        await advance()
        async with old.deployed(url, "after"):
            assert (await query(layout)).version == RELEASES[release].fixtures

    await new.run("log verify data")  # a rollback must not look like a shortened log
    await old.run(f"snapshot restore new.fm --embedded --data-dir by-old --machine {MACHINE}")
    await new.run(f"snapshot restore new.fm --embedded --data-dir by-new --machine {MACHINE}")
    for one, directory in (new, "by-new"), (old, "by-new"), (old, "by-old"):
        program = (
            "import folkmoot.sync, old_data\n"
            f"with folkmoot.sync.open('{tmp_path / directory}', machines=[old_data.Tally]) as c:\n"
            "    assert c.value('snapshot/under mutex').get() == 40; c.counter('c').add()"
        )
        await anyio.run_process([sys.executable, "-Pc", program], env=one.environment, stderr=None)


async def test_map_history_on_an_old_store_with_an_old_client(old, new, tmp_path):
    url = f"shared://{tmp_path}/data"
    await old.run(f"--url {url} set m key 1")
    program = f"""if True:
        import folkmoot.sync
        with folkmoot.sync.open({url!r}) as cluster, cluster.map("m").watch() as changes:
            for value in 3, 4:
                cluster.map("m").set("key", value)
                assert next(changes).value == value
    """
    async with folkmoot.open(url) as cluster:
        await cluster.map("m").get("key")
        await new.run(f"--url {url} configure m history=5")
        since = await cluster.map("m").set("key", 2)
        command = [sys.executable, "-Werror", "-Pc", program]
        await anyio.run_process(command, env=old.environment, stderr=None)
        lines = await new.run(f"--url {url} watch m --since {since} --count 2")
        assert [line.split()[1:] for line in lines.splitlines()] == [
            ["set", "key", n] for n in "34"
        ]
        await new.run(f"--url {url} snapshot save backup.fm")
        discarded = await cluster.map("m").set("key", 5)
    await new.run("snapshot restore backup.fm --embedded --data-dir restored")
    async with folkmoot.open(str(tmp_path / "restored")) as cluster:
        m = cluster.map("m")
        async with m.watch(since=since) as kept, m.watch(since=discarded) as lost:
            assert (await anext(kept)).value == 3
            assert (await anext(lost)).snapshot == {"key": 4}


@pytest.mark.parametrize("release", ["77bfce76"], indirect=True)
async def test_map_history_does_not_lock_out_the_release_that_added_it(old, tmp_path):
    with pytest.MonkeyPatch.context() as patch:
        announce_level(patch, 4)
        async with folkmoot.open(tmp_path / "data") as cluster:
            await cluster.counter("c").add()
    async with folkmoot.open(tmp_path / "data") as cluster:
        since = await cluster.map("m", history=5).set("key", 1)
        await cluster.map("m").set("key", 2)
    line = await old.run(f"--url shared://{tmp_path}/data watch m --since {since} --count 1")
    assert line.split()[1:] == ["set", "key", "2"]


@pytest.mark.parametrize("release", ["77bfce76"], indirect=True)
async def test_only_a_confirmed_revocation_ends_the_rollback(old, new, tmp_path):
    url = f"shared://{tmp_path}/data"
    program = f"""if True:
        import folkmoot.sync
        with folkmoot.sync.open({url!r}) as cluster:
            cluster.queue("q").put("hangs")
            task = cluster.queue("q").obtain()
            print("ready", flush=True)
            assert task.lost.wait(120)
    """
    async with running([sys.executable, "-Pc", program], old.environment) as worker:
        assert await worker.stdout.receive(5) == b"ready"
        async with folkmoot.open(url) as cluster:
            [job] = await cluster.queue("q").running()
            assert job.age is None
            revoke = f"--url {url} queue revoke q {job.id} --bury"
            assert "0.6.0 could no longer" in await new.run(revoke, fails=True)
            await new.run(f"{revoke} --yes")
            await worker.wait()
            assert [one.id for one in await cluster.queue("q").dead()] == [job.id]


async def test_finishing_a_closed_directory(old, new, tmp_path):
    url = f"--url shared://{tmp_path}/data"
    await old.run(f"{url} set m key 1")
    refusal = await new.run(f"{url} upgrade finish", fails=True)
    assert "snapshot save" in refusal
    assert "every worker" in refusal
    assert "--yes" in refusal
    assert await old.run(f"{url} get m key") == "1\n"
    assert "needs 0.9.0 or later" in await new.run(f"{url} upgrade finish --yes")
    assert json.loads(await new.run(f"{url} upgrade finish --json"))["level"] == PROGRAM_LEVEL
    assert LOCKED_OUT in await old.run(f"{url} get m key", fails=True)


@pytest.mark.parametrize(
    "release",
    older_ones_rotate(one for one in ROLLBACK_TARGETS if one in AT_LOWER_LEVELS),
    indirect=True,
)
async def test_an_old_leader_cannot_finish(release, old, new):
    with local_cluster(nodes=1, port=0) as servers:
        with mock.patch.dict(os.environ, old.environment):
            servers.start()
        await servers.wait_ready(60)
        refusal = await new.run(f"--url {servers.url} upgrade finish --yes", fails=True)
        assert f"member 1 runs {oldest_release(RELEASES[release].level)}: upgrade it" in refusal


@pytest.mark.parametrize("release", older_ones_rotate(ROLLBACK_TARGETS), indirect=True)
async def test_three_servers(release, old, new):
    version = RELEASES[release].fixtures
    with local_cluster(nodes=3, port=0, machines=[MACHINE]) as servers:
        with mock.patch.dict(os.environ, old.environment):
            servers.start()
        await servers.wait_ready(60)
        url = servers.url
        finish = f"--url {url} upgrade finish --yes"
        compact = f"--url {url} snapshot save --force backup.fm"  # on the leader
        async with old.deployed(url, "before"), old.load(url) as advance:
            for server in servers.servers:
                if release in AT_LOWER_LEVELS:
                    assert "upgrade it" in await new.run(finish, fails=True)
                await new.install_on(server, servers)
                await transfer(servers, server.node_id)
                await new.run(compact)
                await advance()
            async with new.deployed(url, "snapshot"):
                await new.run(compact)
            async with new.deployed(url, "log"):
                for server in servers.servers:
                    await old.install_on(server, servers)
                    await advance()
            async with old.deployed(url, "after"):
                members = (await look(servers.addresses, timeout_s=5)).members
                assert [one.status["version"] for one in members] == [version] * 3
                assert all(one.storage["compaction_index"] for one in members)
        for server in servers.servers:
            assert "Traceback" not in server.log_path.read_text()
