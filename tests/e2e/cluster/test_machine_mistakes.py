"""A typing error or a hang in each hook, or changed logic, deployed in each way and corrected.

Every cell checks that the error is reported, that the manual's remedy restores all acknowledged
writes, and that a bystander on `shared://` keeps its lock. `THOROUGH=1` runs all cells.
"""

import ast
import importlib
import itertools
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import anyio
import pytest

import folkmoot
from folkmoot.client.client import Client
from folkmoot.core.state.machine_faults import MachineFault
from folkmoot.server.hangs.limit import CallLimit
from folkmoot.shared.layout import Layout
from tests import ROOT
from tests.support.nodes import Nodes
from tests.support.polling import until
from tests.support.sampling import rotating_cells

pytestmark = pytest.mark.parametrize("anyio_backend", ["asyncio"])

MANUAL = ROOT / "docs/custom-primitives-advanced.md"
CLIENT = folkmoot.ClientConfig(session_timeout_s=60)
TALLY = """
from folkmoot import Context, LimitExceeded, Machine, QueryContext, command, query
# import

class Tally(Machine):
    type_name = "example.tally"
    type_version = {version}

    def __init__(self, config):
        super().__init__(config)
        # constructor
        self.total = 0

    @command
    def add(self, context: Context, count: int) -> None:
        if count > 10:
            raise LimitExceeded("too many")
        context.accept()
        # command
        self.total += count

    @command
    def remind(self, context: Context) -> None:
        context.set_deadline("reminder", context.time)

    @query
    def get(self, context: QueryContext) -> int:
        # query
        return self.total

    def on_deadline(self, context, key):
        # deadline
        return

    def session_ended(self, context, session):
        # session_end
        return

    def snapshot(self):
        # snapshot
        return self.total

    def restore(self, data):
        # restore
        self.total = data
"""
BYSTANDER = """
import sys, folkmoot.sync, tally
config = folkmoot.ClientConfig(session_timeout_s=60)
with folkmoot.sync.open(sys.argv[1], machines=[tally.Tally], config=config) as cluster:
    with cluster.lock("nightly") as held:
        print("holding", flush=True)
        input()
        cluster.map("reports").set("done", True, fence=held)
"""

# What the mistake leads to. The log has a command and a session's end, but no deadline.
OUTCOMES = {
    "import": "refused",
    "constructor": "refused",
    "command": "refused",
    "query": "error",
    "deadline": "broken",
    "session_end": "refused",
    "snapshot": "broken",
    "restore": "refused",
}
REFUSALS = (folkmoot.FolkmootError, MachineFault, NameError)


async def cli(line, code=0):
    done = await anyio.run_process(
        [sys.executable, "-m", *shlex.split(line)],
        check=False,
        stderr=subprocess.STDOUT,
        env=os.environ | {"PYTHONPATH": sys.path[0]},
    )
    assert done.returncode == code, done.stdout.decode()
    return done.stdout.decode()


class Embedded:
    """A deployment: the installed code, its servers, and the count of acknowledged writes."""

    url = "./data"

    def __init__(self, tasks, monkeypatch):
        self.tasks, self.monkeypatch = tasks, monkeypatch
        self.releases = itertools.count()
        self.votes = self.others = 0

    def install(self, version, typo=None, edits=None):
        """Put a release in a folder of its own, and import it."""
        folder = Path(f"release-{next(self.releases)}").absolute()
        folder.mkdir()
        source = TALLY.format(version=version).replace(f"# {typo}\n", "cuont\n")
        for old, new in (edits or {}).items():
            assert old in source
            source = source.replace(old, new)
        (folder / "tally.py").write_text(source)
        self.monkeypatch.syspath_prepend(folder)
        self.machine = importlib.import_module("tally").Tally
        del sys.modules["tally"]

    def open(self):
        return folkmoot.open(self.url, machines=[self.machine], config=CLIENT)

    async def write(self, cluster):
        await cluster.counter("others").add()
        self.others += 1
        await cluster.resource(self.machine, "votes").command("add", 1)
        self.votes += 1

    async def write_in_own_session(self, cluster):
        addresses = cluster.client.core.connector.addresses.cluster.given
        async with Client(addresses, cluster.client._transport, CLIENT) as other:
            votes = other.resource("votes", self.machine.type_name)
            await votes.command("add", 1)
            self.votes += 1

    @asynccontextmanager
    async def first_release(self, stop):
        """Run the first release for the block, and then stop it."""
        async with self.open() as cluster:
            yield cluster
            shutil.copytree("data", "killed")
        if stop == "kill":
            shutil.rmtree("data")
            shutil.move("killed", "data")

    async def deploy(self):
        """Make the installed code serve, or raise."""
        async with self.open() as cluster:
            await cluster.wait_ready()

    async def finish(self):
        """Check the bystander, if there is one."""

    async def close(self):
        """Stop whatever is still running."""


class Shared(Embedded):
    url = "shared://./data"
    bystander = None

    @asynccontextmanager
    async def first_release(self, stop):
        async with self.open() as cluster:
            command = [sys.executable, "-c", BYSTANDER, f"shared://{Path.cwd() / 'data'}"]
            self.bystander = await anyio.open_process(command, cwd=sys.path[0], stderr=None)
            assert await self.bystander.stdout.receive(7) == b"holding"
            yield cluster
        if stop != "running":
            self.bystander.send_signal(signal.SIGSTOP)  # the new code is to start the next server
            await self.stop_server(signal.SIGKILL if stop == "kill" else signal.SIGTERM)

    @property
    def server_pid(self):
        return int(Path("data/LOCK").read_text().split()[1])

    async def stop_server(self, number):
        os.kill(self.server_pid, number)
        if number == signal.SIGTERM:  # in a systemd service, the server would wait for its clients
            await anyio.Path(Layout("data").control).unlink(missing_ok=True)
        await until(lambda: not Layout("data").has_server())

    async def deploy(self):
        try:
            await super().deploy()
        finally:
            self.bystander.send_signal(signal.SIGCONT)

    async def finish(self):
        await self.bystander.stdin.send(b"\n")
        assert await self.bystander.wait() == 0

    async def close(self):
        if self.bystander is not None:
            with suppress(ProcessLookupError):
                self.bystander.kill()
            await self.bystander.aclose()
        await until(lambda: not Layout("data").has_server())


class Servers(Embedded):
    """Three members. The first one's directory is `data`."""

    @asynccontextmanager
    async def first_release(self, stop):
        self.members = Nodes(storage=folkmoot.StorageConfig(segment_bytes=1 << 20))
        self.url = self.members.url
        self.nodes, self.how = {}, stop
        for number in (1, 2, 3):
            await self.tasks.start(self.serve, number)
        async with self.open() as cluster:
            yield cluster

    def open(self):
        return folkmoot.open(self.url, config=CLIENT)

    async def serve(self, number, *, task_status):
        data_dir = "data" if number == 1 else f"data-{number}"
        node = self.nodes[number] = self.members.node(number, [self.machine], data_dir=data_dir)
        is_started = False
        try:
            async with node:
                is_started = True
                task_status.started()
                await node.wait_stopped()
        except REFUSALS:
            if not is_started:
                raise

    async def stop(self, number):
        node = self.nodes[number]
        if self.how == "kill":
            node._server_scope.cancel()
            await node.wait_stopped()
        await node.stop()

    def is_healthy(self):
        for node in self.nodes.values():
            if node.failed is not None:
                raise node.failed
        replicas = [node.server.replica for node in self.nodes.values()]
        last = max(one.raft.last_index for one in replicas)
        return all(
            one.raft.leader and one.multiplexer.index == last and one.findings.is_quiet
            for one in replicas
        )

    async def deploy(self):
        for number in sorted(self.nodes, key=lambda n: self.nodes[n].is_serving):
            await self.stop(number)
            await self.tasks.start(self.serve, number)
            await until(self.is_healthy)

    async def close(self):
        self.how = "kill"
        for number in self.nodes:
            await self.stop(number)


async def compact(site, cluster):
    """Replace every member's snapshot with one that includes all writes."""
    _, index = await cluster.client.directory.query("owes_resync", "others")
    replicas = [node.server.replica for node in getattr(site, "nodes", {}).values()]
    while (await cluster.client.admin("snapshot_begin", index))["phase"] != "ready":  # noqa: ASYNC110
        await anyio.sleep(0.02)
    await cluster.client.admin("snapshot_end")
    for replica in replicas:
        await until(lambda one=replica: one.compacting.request(index))


async def use_every_hook(site):
    """Return the first error, after more writes and a compaction."""
    async with site.open() as cluster:
        votes, failure = cluster.resource(site.machine, "votes"), None
        try:
            await site.write_in_own_session(cluster)
            await votes.command("remind")
            await site.write(cluster)
            await compact(site, cluster)
            await votes.query("get")
        except folkmoot.CommandError as error:
            failure = error
        with suppress(folkmoot.ResourceBroken):
            await site.write(cluster)
        await compact(site, cluster)
    return failure


async def rescue(site, cluster, error):
    """Follow the manual's recipe, with the index from the error."""
    index = re.search(r"snapshot save .* --before (\d+)", str(error))[1]
    if not site.url.startswith("."):
        assert f"--before {index} " in await cli(f"folkmoot --url {site.url} doctor --json")
    recipe = MANUAL.read_text().partition("### Rescue a broken resource")[2]
    commands, program = re.findall(r"```\w+\n(.*?)```", recipe, re.S)
    save, restore = commands.splitlines()
    await cli(save.replace("4711", index))
    await cli(restore)
    code = compile(program, MANUAL, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    await eval(code, {"folkmoot": folkmoot, "cluster": cluster, "Tally": site.machine})
    for_faults = ".manifest", ".seg"  # the other files are the recent past
    await until(lambda: not any(one.endswith(for_faults) for one in os.listdir("data/rescue")))


@pytest.fixture
def deployed(tmp_path, monkeypatch):
    """Return a context in which a first release has written a snapshot and a log, and stopped."""
    monkeypatch.chdir(tmp_path)

    @asynccontextmanager
    async def context(kind, stop):
        async with anyio.create_task_group() as tasks:
            site = kind(tasks, monkeypatch)
            site.install(1)
            try:
                with anyio.fail_after(100):
                    async with site.first_release(stop) as cluster:
                        await site.write(cluster)
                        await compact(site, cluster)
                        await site.write_in_own_session(cluster)
                        with pytest.raises(folkmoot.LimitExceeded):
                            await cluster.resource(site.machine, "votes").command("add", 100)
                        await site.write(cluster)
                        if kind is Servers:  # a member can check only what it has applied
                            await until(site.is_healthy)
                    yield site
                    async with site.open() as cluster:
                        votes, _ = await cluster.resource(site.machine, "votes").query("get")
                        others = await cluster.counter("others").get()
                        assert (votes, others) == (site.votes, site.others)
                        await site.finish()
            finally:
                with anyio.fail_after(15, shield=True):
                    await site.close()

    return context


CELLS = [
    *itertools.product([Embedded, Shared, Servers], ["clean", "kill"], [1, 2], OUTCOMES),
    *itertools.product([Shared], ["running"], [2], OUTCOMES),
]


@pytest.mark.parametrize(("kind", "stop", "version", "hook"), rotating_cells(CELLS, 11))
async def test_a_typing_error_is_undone_by_correcting_it(deployed, kind, stop, version, hook):
    async with deployed(kind, stop) as site:
        server = stop == "running" and site.server_pid
        try:
            site.install(version, typo=hook)
            await site.deploy()
        except REFUSALS as refusal:
            outcome, error = "refused", refusal
        else:
            error = await use_every_hook(site)
            outcome = "broken" if isinstance(error, folkmoot.ResourceBroken) else "error"
        assert "NameError" in repr(error)
        # A trial also saves the state.
        assert outcome == ("refused" if server and hook == "snapshot" else OUTCOMES[hook])

        if outcome == "refused":
            assert not server or site.server_pid == server
            assert kind is not Shared or hook == "import" or 'tally.py", line' in str(error)
            site.install(1)
        else:
            site.install(version + 1 if kind is Shared else version)
        await site.deploy()
        if outcome == "broken":
            async with site.open() as cluster:
                await rescue(site, cluster, error)


LIMITED_HOOKS = ["command", "query", "deadline", "session_end"]
HANG_CELLS = [
    *itertools.product([Shared, Servers], ["clean", "kill"], LIMITED_HOOKS),
    *itertools.product([Shared], ["running"], LIMITED_HOOKS),
]


@pytest.mark.parametrize(("kind", "stop", "hook"), rotating_cells(HANG_CELLS, 23))
async def test_a_hang_costs_as_much_as_a_typing_error(deployed, monkeypatch, kind, stop, hook):
    monkeypatch.setenv("FOLKMOOT_MACHINE_TIMEOUT_S", "0.5")
    async with deployed(kind, stop) as site:
        site.install(2, edits={f"# {hook}\n": "while True: pass\n"})
        with CallLimit(0.5) as limit:  # as in `folkmoot server`, for the members in this process
            limit.code.add([site.machine])
            try:
                await site.deploy()
            except REFUSALS as refusal:
                outcome, error = "refused", refusal
                assert kind is not Shared or "while True" in str(error)
            else:
                error = await use_every_hook(site)
                outcome = "broken" if isinstance(error, folkmoot.ResourceBroken) else "error"
        assert "MachineTimeout" in str(error)
        assert outcome == OUTCOMES[hook]
        site.install(1 if outcome == "refused" else 3)
        await site.deploy()
        if outcome == "broken":
            async with site.open() as cluster:
                await rescue(site, cluster, error)


DOUBLE = {"self.total += count": "self.total += 2 * count"}
LENIENT = {"type_version =": "folkmoot_strict_replay = False; type_version ="}
# Edits of the source, and the error that refuses each. The log has add(1), and a rejected add(100).
CHANGES = {
    "lower limit": ({"count > 10": "count > 0"}, "'add' of .* had succeeded"),
    "higher limit": ({"count > 10": "count > 100"}, "'add' of .* had been rejected"),
    "other state": (DOUBLE, "'votes' .* different state"),
    "other message": ({"too many": "over the limit"}, None),
    "versioned limit": ({"> 10": "> (10 if context.version < 2 else 100)"}, None),
}
CHANGE_CELLS = [
    *itertools.product([Embedded, Shared, Servers], ["clean", "kill"], [1, 2], CHANGES),
    *itertools.product([Shared], ["running"], [2], CHANGES),
]


@pytest.mark.parametrize(("kind", "stop", "version", "change"), rotating_cells(CHANGE_CELLS, 23))
async def test_changed_logic_never_rewrites_the_past(deployed, kind, stop, version, change):
    edits, refusal = CHANGES[change]
    async with deployed(kind, stop) as site:
        server = stop == "running" and site.server_pid
        site.install(version, edits=edits)
        if refusal:
            remedy = "save a backup" if kind is Servers else "delete .*outcomes"
            with pytest.raises(folkmoot.ReplayMismatch, match=f"{refusal}.*{remedy}"):
                await site.deploy()
            assert not server or site.server_pid == server
            site.install(1)
        await site.deploy()


@pytest.mark.rotating
@pytest.mark.parametrize("kind", [Shared, Servers])
async def test_doctor_reports_a_different_state(deployed, kind):
    async with deployed(kind, "clean") as site:
        site.install(1, edits={"# snapshot": "return float(self.total)"} | LENIENT)
        async with site.open() as cluster:
            await site.deploy()
            await cluster.wait_ready()
            doctor = f"folkmoot --url {site.url} doctor --json"
            assert "replaying the log changed 'votes'" in await cli(doctor)
            await compact(site, cluster)
            assert "replaying the log" not in await cli(doctor)


async def test_writes_that_fail_in_replay_after_a_power_cut_are_rescued(deployed, monkeypatch):
    monkeypatch.setattr("folkmoot.core.state.machine_faults.votes.SETTLED_MS", 10**9)
    async with deployed(Embedded, "kill") as site:
        await anyio.Path("data/outcomes").unlink()
        site.install(2, typo="command")
        error = await use_every_hook(site)
        index = re.search(r"--before (\d+)", str(error))[1]
        save = f"folkmoot snapshot save early.fm --data data --before {index} --machine tally:Tally"
        assert "repeat this with the corrected machine" in await cli(save)
        site.install(2)
        async with site.open() as cluster:
            await rescue(site, cluster, error)


@pytest.mark.parametrize(
    "hook", ["command", "snapshot", pytest.param("restore", marks=pytest.mark.rotating)]
)
async def test_log_check_fails_for_code_that_breaks_a_resource(deployed, hook):
    async with deployed(Embedded, "clean") as site, site.open():
        site.install(1, typo=hook)
        assert "cuont" in await cli("folkmoot log check data --machine tally:Tally", 70)
        site.install(1)


async def test_a_missing_machine_is_reported_for_a_name_that_was_used_before(deployed):
    async with deployed(Embedded, "clean") as site:
        async with folkmoot.open("./reused", machines=[site.machine]) as cluster:
            await cluster.counter("name").add()
            await cluster.delete("name")
            await cluster.resource(site.machine, "name").command("add", 1)
        assert "--machine" in await cli("folkmoot --url shared://./reused ls", 2)


async def test_an_operators_server_does_not_replace_a_better_one(deployed):
    async with deployed(Shared, "running") as site:
        server = site.server_pid
        site.install(1, typo="command")
        assert "cuont" in await cli("folkmoot server --data-dir data --machine tally:Tally", 70)
        assert site.server_pid == server


@pytest.mark.rotating
async def test_a_connected_process_reports_why_its_server_cannot_restart(deployed):
    async with deployed(Shared, "clean") as site:
        assert "folkmoot server --data-dir" in await cli(f"folkmoot --url {site.url} ls", 2)
        site.install(1)
        module = anyio.Path(sys.path[0], "tally.py")
        config = folkmoot.ClientConfig(session_timeout_s=2)
        async with folkmoot.open(site.url, machines=[site.machine], config=config) as cluster:
            await cluster.wait_ready()
            await module.write_text((await module.read_text()).replace("# command", "cuont"))
            await site.stop_server(signal.SIGKILL)
            for call in cluster.counter("others").get, cluster.lock("free").acquire:
                with pytest.raises(folkmoot.Unavailable, match="cuont"):
                    await call()
            site.bystander.send_signal(signal.SIGCONT)
            await cluster.wait_ready()
            await site.write(cluster)
