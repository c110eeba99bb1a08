"""Run the clients and servers of earlier releases, taken from Git history."""

import json
import os
import signal
import subprocess
import sys
from contextlib import asynccontextmanager, suppress
from unittest import mock

import anyio
import pytest
from anyio.streams.buffered import BufferedByteReceiveStream

import folkmoot
from folkmoot.cli.common.members import ask_member, look
from tests import ROOT
from tests.releases.archives import HERE


@pytest.fixture(scope="module")
def anyio_backend():
    return "asyncio"


def _unpacked(release, tmp_path_factory):
    """Return the release's directory. All workers share it, so each module is compiled once."""
    base = tmp_path_factory.getbasetemp()
    directory = (base.parent if "PYTEST_XDIST_WORKER" in os.environ else base) / f"code-{release}"
    if directory.exists():
        return directory
    archive = subprocess.run(["git", "archive", release, "folkmoot"], cwd=ROOT, capture_output=True)
    assert archive.returncode == 0, f"{archive.stderr}: run `git fetch --unshallow`"
    staging = tmp_path_factory.mktemp(release)
    subprocess.run(["tar", "x", "-C", staging], input=archive.stdout, check=True)
    with suppress(OSError):  # another worker was faster
        staging.rename(directory)
    return directory


@pytest.fixture(scope="module")
def old_environment(release, tmp_path_factory):
    """Return an environment in which Python imports the release."""
    if not (ROOT / ".git").exists():
        pytest.skip("needs a Git clone")
    directory = _unpacked(release, tmp_path_factory)
    environment = {**os.environ, "PYTHONPATH": str(directory)}
    command = [sys.executable, "-P", "-c", "import folkmoot; print(folkmoot.__file__)"]
    assert subprocess.check_output(command, env=environment, text=True).startswith(str(directory))
    return environment


def old_client(program, url):
    return [sys.executable, str(HERE / "old_client.py"), program, url]


@asynccontextmanager
async def running(command, environment):
    async with await anyio.open_process(command, env=environment, stderr=None) as process:
        try:
            yield process
        except BaseException:
            if process.returncode is None:
                process.kill()
            raise
    assert process.returncode == 0


async def wait_caught_up(servers):
    """Wait until every member has applied what the most advanced one has now."""
    await servers.wait_ready(30)
    goal = None
    with anyio.fail_after(30):
        while True:
            members = (await look(servers.addresses, timeout_s=5)).members
            if all(one.status for one in members):
                applied = [one.status["applied_index"] for one in members]
                goal = goal or max(applied)
                if min(applied) >= goal:
                    return
            await anyio.sleep(0.1)


async def transfer(servers, node_id):
    with anyio.fail_after(30):
        while True:
            leader = (await look(servers.addresses, timeout_s=5)).leader
            if leader is not None:
                if leader.node_id == node_id:
                    return
                with suppress(folkmoot.FolkmootError):  # a transfer or an election is under way
                    await ask_member(leader, "transfer_leader", node_id, timeout_s=5)
            await anyio.sleep(0.1)


async def restart(server):
    server.signal(signal.SIGTERM)
    assert await anyio.to_thread.run_sync(server.process.wait, 30) == 0
    server.start()


WORKER = """
import sys, folkmoot.sync
with folkmoot.sync.open(sys.argv[1]) as cluster:
    for _ in sys.stdin:
        print(cluster.counter("calls").add(timeout=30), flush=True)
"""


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

    @asynccontextmanager
    async def worker(self, url):
        """Yield a function that makes the worker increment a counter, and returns the count."""
        async with running([sys.executable, "-Pc", WORKER, url], self.environment) as process:
            output = BufferedByteReceiveStream(process.stdout)

            async def call():
                await process.stdin.send(b"\n")
                return int(await output.receive_until(b"\n", 100))

            call.process = process
            await call()
            yield call
            await process.stdin.aclose()
            await process.wait()

    @asynccontextmanager
    async def sharer(self, url):
        """Yield a function that runs a step of `sharer.py`, and returns its result."""
        async with running([sys.executable, HERE / "sharer.py", url], self.environment) as process:
            output = BufferedByteReceiveStream(process.stdout)

            async def step(line):
                await process.stdin.send(f"{line}\n".encode())
                return json.loads(await output.receive_until(b"\n", 1000))

            yield step
            await process.stdin.aclose()
            await process.wait()

    async def install_on(self, server, servers):
        with mock.patch.dict(os.environ, self.environment):
            await restart(server)
        await wait_caught_up(servers)


@pytest.fixture
def old(old_environment, tmp_path):
    return Release(old_environment["PYTHONPATH"], tmp_path)


@pytest.fixture
def new(tmp_path):
    return Release(ROOT, tmp_path)
