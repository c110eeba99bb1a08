"""A reader learns of a deletion that happened while it had no session."""

import anyio
import pytest

import folkmoot
from folkmoot.core.protocol import deletions
from folkmoot.core.protocol.batch import Group, Kind
from folkmoot.core.protocol.codec import pack
from folkmoot.core.protocol.levels import PROGRAM
from folkmoot.primitives.watching.subscribe_request import SubscribeRequest
from folkmoot.testing import simulate
from tests.support.core.scratch import Log

pytestmark = pytest.mark.slow


def run(read, meanwhile):
    """Run `read(cluster, outage)`. During `await outage()`, another client runs `meanwhile`."""

    async def main(simulation):
        async def reader():
            async def outage():
                simulation.partition("reader", seconds=40)
                await anyio.sleep(60)

            async with folkmoot.open() as cluster:
                await read(cluster, outage)

        async def operator():
            async with folkmoot.open() as cluster:
                await anyio.sleep(30)
                await meanwhile(cluster)

        simulation.start(operator)
        await simulation.start(reader, name="reader")

    simulate(main, seed=1)


async def delete(cluster):
    assert await cluster.delete("r")


@pytest.mark.parametrize("history", [None, 100])
def test_a_following_view_keeps_its_contents_and_creates_nothing(history):
    async def read(cluster, outage):
        flags = cluster.map("r", history=history)
        await flags.set("old", 1)
        async with flags.cached(follow=True) as view:
            await outage()
            assert (dict(view), view.is_stale) == ({"old": 1}, True)
            assert not await cluster.exists("r")
            await view.wait_for(await cluster.map("r").set("new", 2), timeout=5)
            assert (dict(view), view.is_stale) == ({"new": 2}, False)

    run(read, delete)


def test_a_following_view_loads_a_successor_that_already_exists():
    async def replace(cluster):
        await delete(cluster)
        await cluster.map("r", codec="json").set("new", {"a": 2})

    async def read(cluster, outage):
        await cluster.map("r").set("old", 1)
        async with cluster.map("r").cached(follow=True) as view:
            await outage()
            assert (dict(view), view.is_stale) == ({"new": {"a": 2}}, False)

    run(read, replace)


def test_a_view_raises_resource_deleted():
    async def read(cluster, outage):
        await cluster.map("r").set("old", 1)
        async with cluster.map("r").cached() as view:
            await outage()
            with pytest.raises(folkmoot.ResourceDeleted):
                dict(view)
        assert not await cluster.exists("r")
        assert not cluster.client.requests.all()

    run(read, delete)


def test_a_deletion_just_before_the_new_subscription_is_noticed(monkeypatch):
    check, pending = SubscribeRequest._end_if_deleted, []

    async def delete_after_check(request):
        found = await check(request)
        if pending and request._is_unwatched:
            await delete(pending.pop())
        return found

    async def read(cluster, outage):
        await cluster.map("r").set("old", 1)
        async with cluster.map("r").cached(follow=True) as view:
            pending.append(cluster)
            await outage()
            assert not pending
            assert (dict(view), view.is_stale) == ({"old": 1}, True)

    monkeypatch.setattr(SubscribeRequest, "_end_if_deleted", delete_after_check)
    run(read, lambda cluster: anyio.sleep(1))


def test_a_map_that_was_removed_as_idle_was_not_deleted():
    async def is_gone(cluster):
        assert not await cluster.exists("r")

    async def read(cluster, outage):
        await cluster.map("r").set("earlier", 1)
        await delete(cluster)
        await cluster.map("r").set("mine", 1, owned=True)
        async with cluster.map("r").cached() as view:
            await outage()
            assert (dict(view), view.is_stale) == ({}, False)

    run(read, is_gone)


def test_a_following_subscriber_gets_a_gap():
    async def replace(cluster):
        await cluster.topic("r").publish("missed")
        await delete(cluster)
        await cluster.topic("r").publish("new")

    async def read(cluster, outage):
        async with cluster.topic("r").subscribe(follow=True) as messages:
            await outage()
            assert isinstance(await anext(messages), folkmoot.Resync)
            assert (await anext(messages)).value == "new"

    run(read, replace)


def test_the_latest_deletions_survive_a_snapshot(monkeypatch):
    monkeypatch.setattr(deletions, "DELETIONS_MAX", 2)
    log = Log()
    log.batch(Group(Kind.CONFIGURATION, 1, pack({"levels": {PROGRAM: 9}})))
    client, indexes = log.client(), {}
    for name in "abac":
        client.do(0, "delete", client.open(name))
        indexes[name] = log.mux.index
    log.restart()
    found = {name: log.query(0, "folkmoot_deleted_at", name) for name in "abcd"}
    assert found == indexes | {"b": 0, "d": 0}
