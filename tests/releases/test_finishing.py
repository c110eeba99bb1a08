"""The feature level rises once every member supports it, and the state before it is kept."""

import re
import sys
from contextlib import AsyncExitStack, asynccontextmanager

import anyio
import pytest

import folkmoot
from folkmoot.cli import app
from folkmoot.cli.local.ports import free_ports
from folkmoot.core.protocol.joint_fence import JointFence
from folkmoot.core.protocol.levels import PROGRAM_LEVEL, SERVING_LEVEL
from folkmoot.core.protocol.releases import RELEASES
from folkmoot.core.replica.membership.changes import MemberChanges
from folkmoot.core.state.machine import needs_level
from folkmoot.primitives.maps.map_machine import MapMachine
from folkmoot.server.storage.backups.rescue_folder import RescueFolder
from tests.releases.archives import extract
from tests.releases.old_data import Tally
from tests.releases.old_store import announce_level, level
from tests.support.asyncio_only import anyio_backend  # noqa: F401

pytestmark = pytest.mark.anyio

OLD = SERVING_LEVEL


class Notes(folkmoot.Machine):
    type_name = "notes"

    def __init__(self, config):
        self.notes = []

    @folkmoot.command
    def plain(self, context, note: int) -> list[int]:
        self.notes.append(note)
        return [*self.notes]

    def snapshot(self):
        return [*self.notes]

    def restore(self, data):
        self.notes = [*data]


class NewNotes(Notes):
    @folkmoot.command
    @needs_level(PROGRAM_LEVEL)
    def fancy(self, context, note: int) -> list[int]:
        return self.plain(context, note)


class Store:
    """The directories of a cluster, which can be served by the old release or this one."""

    def __init__(self, directory, count):
        addresses = iter(f"127.0.0.1:{port}" for port in free_ports(2 * count))
        self.members = tuple(
            folkmoot.Member(
                node_id=n + 1, peer_address=next(addresses), client_address=next(addresses)
            )
            for n in range(count)
        )
        self.directory = directory

    @asynccontextmanager
    async def served(self, *releases):
        """Yield a client of a new follower, or of the only server, and that server's replica."""
        async with AsyncExitStack() as stack:
            replicas = []
            for member, release in zip(self.members, releases, strict=False):
                config = folkmoot.NodeConfig(
                    node_id=member.node_id,
                    members=self.members,
                    data_dir=str(self.directory / str(member.node_id)),
                )
                while release == "old" != releases[0] and not replicas[0].raft.leader:  # noqa: ASYNC110
                    await anyio.sleep(0.01)  # so that a new member leads
                with pytest.MonkeyPatch.context() as patch:
                    if release == "old":
                        announce_level(patch, OLD)
                    node = folkmoot.Node(config, machines=[Notes if release == "old" else NewNotes])
                    await stack.enter_async_context(node)
                replicas.append(node.server.replica)
            while not all(  # noqa: ASYNC110
                one.raft.leader and len(one.member_types._linked) == len(replicas) - 1
                for one in replicas
            ):
                await anyio.sleep(0.01)
            replica = min(replicas[:2], key=lambda one: one.raft.leader == one.node_id)
            url = f"folkmoot://{replica.config.member().client_address}"
            config = folkmoot.ClientConfig(prefer_leader=False)
            async with folkmoot.open(url, config=config) as cluster:
                await cluster.counter("runs").add()
                yield cluster, replica


async def old_store(directory, count):
    store = Store(directory, count)
    async with store.served(*["old"] * count):
        return store


async def finish(replica, *options):
    url = f"folkmoot://{replica.config.member().client_address}"
    command = [sys.executable, "-m", "folkmoot", "upgrade", "finish", "--url", url, *options]
    return await anyio.run_process(command, check=False)


def ways_back(caplog):
    return [one for one in caplog.records if "the feature level rose" in one.message]


@pytest.mark.parametrize("count", [1, 3])
async def test_a_new_store_starts_at_the_newest_level(tmp_path, caplog, count):
    async with Store(tmp_path, count).served(*["new"] * count) as (_, replica):
        assert level(replica) == PROGRAM_LEVEL == max(RELEASES)
        assert replica.upgrade.status()["upgrade"]["finished"]
    assert not ways_back(caplog)


@pytest.mark.parametrize("count", [1, 3])
async def test_the_level_rises_by_itself_and_each_member_logs_it_once(tmp_path, caplog, count):
    store = await old_store(tmp_path, count)
    for notes in [0], [0, 0]:
        async with store.served(*["new"] * count) as (cluster, replica):
            assert await cluster.resource(NewNotes, "n").command("fancy", 0) == notes
            assert level(replica) == PROGRAM_LEVEL
            assert (await finish(replica)).returncode == 0
    assert [one.levelname for one in ways_back(caplog)] == ["WARNING"] * count
    for number in range(1, count + 1):
        command = rf"from {OLD} to {PROGRAM_LEVEL}.* --data \S+/{number} --before \d+ --machine "
        assert re.search(command, caplog.text)


async def test_a_call_is_resent_while_the_leader_raises_the_level(tmp_path, monkeypatch):
    store = await old_store(tmp_path, 1)
    monkeypatch.setattr(MemberChanges, "_raise_levels", lambda *_: False)
    async with store.served("new") as (cluster, replica), anyio.create_task_group() as tasks:
        notes = cluster.resource(NewNotes, "n")
        for note, name in enumerate(["plain", "fancy", "plain"]):
            tasks.start_soon(notes.command, name, note)
        await anyio.sleep(0.3)
        assert level(replica) == OLD
        monkeypatch.undo()
        assert await notes.command("plain", 3) == [0, 1, 2, 3]


@pytest.mark.parametrize(("third", "why"), [([], "unreachable"), (["old"], "older release")])
async def test_the_level_waits_for_every_member(tmp_path, monkeypatch, third, why):
    newest = MapMachine.commands["set"].function
    monkeypatch.setattr(newest, "folkmoot_level", PROGRAM_LEVEL, raising=False)
    store = await old_store(tmp_path, 3)
    async with store.served("new", "new", *third) as (cluster, replica):
        with pytest.raises(folkmoot.BadCommand, match="member 3"):
            await cluster.resource(NewNotes, "n").command("fancy", 0)
        refusal = f"needs feature level {PROGRAM_LEVEL}, but member 3.*{why}"
        with pytest.raises(folkmoot.BadCommand, match=refusal):
            await cluster.map("m").set("k", 1)
        done = await finish(replica, "--timeout", "1")
        assert done.returncode != 0
        assert re.search(f"because member 3.*{why}", done.stderr.decode())
        assert level(replica) == OLD


async def test_a_fence_of_several_grants_stays_out_of_an_older_members_log(tmp_path):
    store = await old_store(tmp_path, 3)
    async with store.served("new", "new", "old") as (cluster, _):
        async with cluster.pool("gpus", ["a", "b"]).hold(2) as held:
            data = cluster.map("m")
            with pytest.raises(folkmoot.UsageError, match="needs feature level 10"):
                await data.set("k", 1, fence=held)
            joint = JointFence.of(held.fences.values(), held.token)
            with pytest.raises(folkmoot.BadCommand, match="needs feature level 10"):
                await data.set("k", 1, fence=joint)
        assert await data.get("k") is None


async def test_the_level_rises_even_if_the_earlier_state_cannot_be_kept(tmp_path, monkeypatch):
    def fail(*_, **__):
        raise folkmoot.StorageError("no space left")

    store = await old_store(tmp_path, 1)
    monkeypatch.setattr(RescueFolder, "keep_past", fail)
    monkeypatch.setattr(RescueFolder, "extend_past", fail)
    async with store.served("new") as (_, replica):
        assert level(replica) == PROGRAM_LEVEL


class Faulty(Notes):
    can_be_tried = True

    @folkmoot.command
    def fail(self, context) -> None:
        context.accept()
        raise KeyError("a bug")


async def test_the_first_transaction_after_an_upgrade_gets_its_corrections(tmp_path):
    with pytest.MonkeyPatch.context() as patch:
        announce_level(patch, 6)
        patch.setattr("folkmoot.core.replica.replica.SERVING_LEVEL", 6)
        async with folkmoot.open(tmp_path) as cluster:
            await cluster.counter("runs").add()

    async def transact():
        async with cluster.transaction() as t:
            t.do(cluster.map("paid").set, "order", True)
            t.do(cluster.resource(Faulty, "n").command, Faulty.fail)

    async with folkmoot.open(tmp_path, machines=[Faulty]) as cluster:
        with pytest.raises(folkmoot.FolkmootError):
            await transact()
        with pytest.raises(folkmoot.CommandError, match="broken"):
            await cluster.map("paid").get("order")


async def test_the_restore_of_an_old_backup_tells_topic_readers_what_it_discarded(tmp_path):
    extract("0.6.0", tmp_path)
    line = [
        "snapshot",
        "restore",
        "--no-successor",
        f"{tmp_path}/one/backup.fm",
        f"--data-dir={tmp_path}/restored",
    ]
    options = ["--embedded", "--machine=tests.releases.old_data:Tally"]
    assert await anyio.to_thread.run_sync(app.run, [*line, *options]) == 0
    async with folkmoot.open(tmp_path / "restored", machines=[Tally]) as cluster:
        topic = cluster.topic("snapshot/topic")
        await topic.publish("after the restore")
        async with topic.subscribe(since=100_000) as messages:
            assert isinstance(await anext(messages), folkmoot.Resync)
