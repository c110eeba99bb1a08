"""Maps, counters, topics, and resources of the application's own."""

from __future__ import annotations

from typing import Any

import anyio
import attrs
import pytest

import folkmoot
from tests.support.core.lone_node import LoneNode
from tests.support.core.sample_machines import Shop
from tests.support.sync.threads import Join

pytestmark = pytest.mark.real_time


@attrs.frozen
class User:
    name: str
    age: int = 0


async def test_a_map_keeps_typed_values(cluster: Any) -> None:
    users = cluster.map("users", User)
    revision = await users.set("ada", User("Ada", 36))
    assert users.revision == revision
    assert await users.get("ada") == User("Ada", 36)
    assert await users.get("bob") is None
    assert await users.get("bob", User("nobody")) == User("nobody")
    assert (await users.entry("ada")).version == revision
    assert await users.create("ada", User("Eve")) is None
    assert await users.modify("ada", lambda user: attrs.evolve(user, age=37)) == User("Ada", 37)
    assert await users.items() == [("ada", User("Ada", 37))]
    assert await users.pop("ada") == User("Ada", 37)
    assert await users.size() == 0


async def test_invalid_map_calls_raise_and_change_nothing(cluster: Any) -> None:
    plain = cluster.map("m")
    await plain.set("k", 1)
    with pytest.raises(folkmoot.ConditionFailed):
        await plain.set("k", 2, if_version=1)
    with pytest.raises(folkmoot.UsageError, match="keys are str"):
        await plain.set(1, 2)
    with pytest.raises(folkmoot.UsageError, match="takes no expires="):
        await plain.get("k", expires=1)
    with pytest.raises(ZeroDivisionError):
        await plain.modify("k", lambda value: value // 0)
    with pytest.raises(folkmoot.ResourceTypeError):
        await cluster.counter("m").add(1)
    with pytest.raises(folkmoot.UsageError):
        cluster.map("")
    assert await plain.get("k") == 1


@pytest.mark.heavy
async def test_a_maps_watch_misses_nothing(cluster: Any, join: Join) -> None:
    async with join() as other, cluster.map("m").watch(prefix="a", initial=True) as changes:
        assert (await anext(changes)).snapshot == {}
        await other.map("m").set("b", 0)
        for number in range(50):
            await other.map("m").set("a", number)
        await other.map("m").delete("a")
        seen = [await anext(changes) for _ in range(51)]
        assert [one.value for one in seen[:50]] == list(range(50))
        assert isinstance(seen[50], folkmoot.Deleted)
        assert changes.revision < seen[0].revision
        await other.delete("m")
        with pytest.raises(folkmoot.ResourceDeleted):
            await anext(changes)


async def test_time_to_live_is_log_time(cluster: Any, server: LoneNode) -> None:
    await cluster.map("m").set("k", 1, ttl=60)
    assert await cluster.map("m").get("k") == 1
    server.advance(61_000)
    assert await cluster.map("m").get("k") is None


async def test_a_counter_counts_and_is_waited_for(cluster: Any, join: Join) -> None:
    counter = cluster.counter("n", bounds=(0, 100))
    assert await counter.add(5) == 5
    assert await counter.get_and_add(-1) == 5
    assert await counter.compare_and_set(4, 10)
    with pytest.raises(folkmoot.OutOfBounds):
        await counter.add(-11)
    with pytest.raises(folkmoot.OperationTimeout):
        await counter.wait_for(at_least=11, timeout=0.05)

    async def add() -> None:
        async with join() as other:
            await other.counter("n", bounds=(0, 100)).add(1)

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(add)
        assert (await counter.wait_for(at_least=11, timeout=30)).value == 11


async def test_a_topic_reaches_all_who_subscribe(cluster: Any, join: Join) -> None:
    topic = cluster.topic("t")
    first = await topic.publish("before")
    async with join() as other, other.topic("t").subscribe(since=0) as messages:
        assert (await anext(messages)).value == "before"
        for number in range(20):
            await topic.publish(number)
        assert [(await anext(messages)).value for _ in range(20)] == list(range(20))
        assert messages.revision == topic.revision > first


async def test_a_cursor_goes_on_where_it_was(cluster: Any, join: Join) -> None:
    topic = cluster.topic("t")
    for number in range(5):
        await topic.publish(number)
    async with topic.cursor("billing", since=0, auto_ack=False) as messages:
        assert (await anext(messages)).value == 0
        second = await anext(messages)
        await second.ack()
        assert (await anext(messages)).value == 2
    async with join() as other, other.topic("t").cursor("billing") as messages:
        assert [(await anext(messages)).value for _ in range(3)] == [2, 3, 4]


async def test_a_machine_of_ones_own(cluster: Any) -> None:
    shop = cluster.resource(Shop, "corner", {"stock": 3})
    assert await shop.command(Shop.reserve, 2) == 1
    with pytest.raises(folkmoot.CommandError, match="1 left"):
        await shop.command(Shop.reserve, 2)


async def test_the_cluster_itself(cluster: Any, join: Join) -> None:
    await cluster.wait_ready(timeout=30)
    assert cluster.state is folkmoot.ConnectionState.CONNECTED
    await cluster.map("m").set("k", 1)
    assert [one.name for one in await cluster.resources(prefix="m")] == ["m"]
    assert await cluster.delete("m")
    assert not await cluster.delete("m")
    assert (await cluster.status())["node_id"] == 1
    closed = join()
    async with closed:
        counter = closed.counter("n")
        await counter.add(1)
    with pytest.raises(folkmoot.ClosedError):
        await counter.add(1)
    assert closed.state is folkmoot.ConnectionState.CLOSED


async def test_states_are_observed(cluster: Any, server: LoneNode) -> None:
    await cluster.wait_ready(timeout=30)
    async with cluster.states() as changes:
        server.cut()
        states = [(await anext(changes)).state for _ in range(2)]
        assert states == [folkmoot.ConnectionState.SUSPENDED, folkmoot.ConnectionState.CONNECTED]
