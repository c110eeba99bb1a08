"""What feature level 2 permits again, and that level 1 behaves as it was released."""

from contextlib import asynccontextmanager
from unittest.mock import Mock

import pytest

import folkmoot
from folkmoot import kit
from folkmoot.cli.local.processes import free_ports
from folkmoot.core.protocol.batch import Group, Kind
from folkmoot.core.state import machine
from tests.support.core.scratch import Log, named

pytestmark = pytest.mark.parametrize("anyio_backend", ["asyncio"])

MANY = {f"{n:x}": 0 for n in range(33_000)}
"""With a TTL, these are more items than an entry may own at level 1."""


class Announcer(kit.WatchedMachine):
    type_name = "example.announcer"

    @kit.command
    def say(self, context, kind: str):
        context.publish(context.session, kind)

    @kit.query
    def read(self, context):
        return 0

    def snapshot(self):
        return 0

    def restore(self, data):
        pass


@asynccontextmanager
async def large_frames(directory):
    peer, client = (f"127.0.0.1:{port}" for port in free_ports(2))
    member = folkmoot.Member(node_id=1, peer_address=peer, client_address=client)
    limits = folkmoot.LimitsConfig(frame_bytes_max=2 << 20)
    config = folkmoot.NodeConfig(members=(member,), data_dir=str(directory), limits=limits)
    async with folkmoot.Node(config), folkmoot.open(f"folkmoot://{client}") as cluster:
        await cluster.wait_ready()
        yield cluster


@pytest.fixture
def level_1(monkeypatch):
    """Serve at level 1, in order to write the log of such a release."""
    monkeypatch.setattr(machine, "PROGRAM_LEVEL", 1)
    monkeypatch.setattr("folkmoot.core.replica.replica.SERVING_LEVEL", 1)
    return monkeypatch


async def test_machine_publishes_the_kinds_that_servers_use():
    heard, kinds = [], ["deleted", "broken", "resync"]
    listener = Mock(on_event=lambda *event: heard.append(event[1]), on_state=lambda *change: None)
    async with folkmoot.open("memory://", machines=[Announcer]) as cluster:
        resource = cluster.resource(Announcer, "a")
        resource.listen(listener)
        for kind in [*kinds, "other"]:
            await resource.command("say", kind)
    assert heard[:3] == kinds


async def test_only_a_real_deletion_ends_a_watch():
    async with folkmoot.open("memory://", machines=[Announcer]) as cluster:
        resource = cluster.resource(Announcer, "a")
        changes = {"deleted": lambda payload, index: "custom"}
        async with kit.Proxy(resource)._watch(Announcer.read, changes) as watch:
            await resource.command("say", "deleted")
            assert await anext(watch) == "custom"
            await cluster.delete("a")
            with pytest.raises(folkmoot.ResourceDeleted):
                await anext(watch)


@pytest.mark.real_time
async def test_level_1_replays_as_written_and_is_raised_before_the_first_command(level_1, tmp_path):
    async with folkmoot.open(tmp_path, machines=[Announcer]) as cluster:
        with pytest.raises(folkmoot.ResourceBroken):
            await cluster.resource(Announcer, "old").command("say", "deleted")
    level_1.undo()
    async with folkmoot.open(tmp_path, machines=[Announcer]) as cluster:
        await cluster.resource(Announcer, "new").command("say", "deleted")
        assert [one.name for one in await cluster.resources() if one.broken] == ["old"]


async def test_entry_of_the_first_release_may_publish_any_kind():
    log = Log(folkmoot.LimitsConfig(), machine.Registry.of([Announcer]))
    log.batch(Group(Kind.INITIALIZE, 1, b""))  # as a leader of 0.1.0 wrote it
    log.client().do(named("a", Announcer.type_name), "say", "deleted")
    assert log.mux.directory.named("a").fault is None


@pytest.mark.slow
async def test_bulk_operations_are_bounded_by_the_frame(tmp_path):
    async with large_frames(tmp_path) as cluster:
        await cluster.map("m").set_many(MANY, ttl=600)
    async with large_frames(tmp_path) as cluster:
        assert await cluster.map("m").get_many(MANY) == MANY
