"""What finishes an upgrade, and what does not."""

import logging
from contextlib import AsyncExitStack, asynccontextmanager

import anyio
import pytest

import folkmoot
from folkmoot.cli.local.ports import free_ports
from folkmoot.core.protocol.levels import PROGRAM_LEVEL, calls_of
from folkmoot.core.protocol.releases import AUTOMATIC_LEVEL, RELEASES
from folkmoot.core.state.machine import needs_level
from folkmoot.primitives.data.counter_machine import CounterMachine
from tests.releases.old_store import announce_level, level
from tests.support.asyncio_only import anyio_backend  # noqa: F401

pytestmark = pytest.mark.anyio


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
    @needs_level(PROGRAM_LEVEL, feature="fancy notes")
    def fancy(self, context, note: int) -> list[int]:
        return self.plain(context, note)

    @folkmoot.command
    @needs_level(PROGRAM_LEVEL)
    def corrected(self, context, note: int) -> list[int]:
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
                with pytest.MonkeyPatch.context() as patch:
                    if release == "old":
                        announce_level(patch, AUTOMATIC_LEVEL)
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


async def test_a_new_store_starts_at_the_newest_level(tmp_path):
    async with Store(tmp_path, 1).served("new") as (_, replica):
        assert level(replica) == PROGRAM_LEVEL == max(RELEASES)
        assert replica.upgrade.status()["upgrade"]["finished"]


@pytest.mark.parametrize("way", ["create", "open", "configure"])
async def test_map_history_finishes_the_upgrade(tmp_path, caplog, way):
    caplog.set_level(logging.INFO)
    store = await old_store(tmp_path, 1)
    async with store.served("new") as (cluster, replica):
        plain = cluster.map("plain", history=0)
        async with plain.watch(since=await plain.set("k", 1)) as changes:
            assert isinstance(await anext(changes), folkmoot.Resync)
        assert (await plain.settings())["history"] == 0
        assert level(replica) == AUTOMATIC_LEVEL
        m = cluster.map("m", history=5 if way == "create" else None)
        if way == "open":
            await cluster.client.directory.command("open", "m", "map", 1, {"history": 5})
        elif way == "configure":
            await m.configure(history=5)
        since = await m.set("k", 1)
        assert level(replica) == 5
        await m.set("k", 2)
        async with m.watch(since=since) as changes:
            assert (await anext(changes)).value == 2
    assert "the first use of map history finished the upgrade" in caplog.text


@pytest.mark.parametrize("count", [1, 3])
async def test_a_feature_finishes_the_upgrade_and_a_correction_waits(tmp_path, caplog, count):
    caplog.set_level(logging.INFO)
    store = await old_store(tmp_path, count)
    async with store.served(*["new"] * count) as (cluster, replica):
        notes = cluster.resource(NewNotes, "n")
        with pytest.raises(folkmoot.BadCommand, match="upgrade finish"):
            await notes.command("corrected", 0)
        with pytest.raises(folkmoot.BadCommand):
            await notes.command("fancy", "not a number")
        assert level(replica) == AUTOMATIC_LEVEL
        old_calls = calls_of({"notes": Notes.folkmoot_shapes})["notes"]
        assert replica.raft.configuration.calls["notes"] == old_calls

        async with anyio.create_task_group() as tasks:
            for note, name in enumerate(["plain", "fancy", "plain"]):
                tasks.start_soon(notes.command, name, note)
        assert await notes.command("corrected", 3) == [0, 1, 2, 3]
        assert level(replica) == PROGRAM_LEVEL
        assert replica.raft.configuration.calls["notes"] != old_calls
    assert caplog.text.count("the first use of fancy notes finished the upgrade") == 1
    (warning,) = (one for one in caplog.records if "raises the feature level" in one.message)
    assert (warning.name, warning.levelname) == ("folkmoot.client", "WARNING")


@pytest.mark.parametrize(("third", "why"), [([], "unreachable"), (["old"], "older release")])
async def test_nothing_finishes_until_every_member_is_known_to_be_upgraded(tmp_path, third, why):
    store = await old_store(tmp_path, 3)
    async with store.served("new", "new", *third) as (cluster, replica):
        with pytest.raises(folkmoot.BadCommand, match="member 3"):
            await cluster.resource(NewNotes, "n").command("fancy", 0)
        assert why in replica.upgrade.status()["upgrade"]["obstacle"]
        assert level(replica) == AUTOMATIC_LEVEL


async def test_a_built_in_version_waits_and_a_custom_one_rises(tmp_path, monkeypatch):
    store = await old_store(tmp_path, 1)
    monkeypatch.setattr(CounterMachine, "type_version", 2)
    monkeypatch.setattr(NewNotes, "type_version", 2)
    async with store.served("new") as (cluster, replica):
        await cluster.resource(CounterMachine, "by class").command("add", 1)
        assert replica.multiplexer.directory.named("by class").version == 1
        assert replica.multiplexer.levels["notes"] == 2
        assert "counter" not in replica.multiplexer.levels
        await cluster.resource(NewNotes, "n").command("fancy", 0)
        assert replica.multiplexer.levels["counter"] == 2
