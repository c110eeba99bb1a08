"""A resource that breaks: whoever holds, waits, watches or listens is told, and told why."""

from typing import Any

import anyio
import attrs
import pytest

from folkmoot.client.client import Client
from folkmoot.core.errors import LockLost, ResourceBroken
from folkmoot.core.state.machine import Machine
from folkmoot.primitives.data.counter_machine import CounterMachine
from folkmoot.primitives.locking.lock import Lock
from folkmoot.primitives.locking.lock_machine import LockMachine
from folkmoot.primitives.maps.map_machine import MapMachine
from folkmoot.primitives.messaging.topic import Topic
from folkmoot.primitives.messaging.topic_machine import TopicMachine
from tests.support.primitives.rig import rig


def crash(machine: Machine, context: Any, *args: Any) -> None:
    raise KeyError("a bug")


@pytest.fixture(autouse=True)
def withdrawing_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    for kind, name in (
        (MapMachine, "clear"),
        (LockMachine, "withdraw"),
        (CounterMachine, "subscribe"),
        (TopicMachine, "unsubscribe"),
    ):
        operation = attrs.evolve(kind.commands[name], function=crash)
        monkeypatch.setitem(kind.commands, name, operation)


async def fail(client: Client, name: str, type_name: str, command: str, *args: Any) -> None:
    with pytest.raises(ResourceBroken, match=f"'{command}' raised KeyError"):
        await client.resource(name, type_name).command(command, *args)


async def test_a_watch_of_a_map_ends_with_the_reason() -> None:
    async with rig(2) as it:
        await it.map(0).set("a", 1)
        async with it.map(0).watch() as changes:
            await fail(it.clients[1], "m", "map", "clear")
            with pytest.raises(ResourceBroken, match="'clear' raised KeyError"):
                await anext(changes)
        with pytest.raises(ResourceBroken):
            await it.map(0).get("a")


async def test_a_machine_fault_fails_the_locks_holder_and_its_waiters() -> None:
    async with rig(3) as it, anyio.create_task_group() as tasks:
        one, two = (Lock(it.clients[number].resource("l", "lock")) for number in (0, 1))

        async def wait() -> None:
            with pytest.raises(ResourceBroken, match="'withdraw' raised KeyError"):
                async with two.hold():
                    pass

        with pytest.raises(LockLost) as lost:  # noqa: PT012
            async with one.hold():
                tasks.start_soon(wait)
                while not (await one.describe()).waiting:
                    await it.settle()
                await fail(it.clients[2], "l", "lock", "withdraw", 1)
                await anyio.sleep_forever()
        assert lost.value.cause == "broken"


async def test_a_machine_fault_fails_the_counters_waiters() -> None:
    async with rig(2) as it, anyio.create_task_group() as tasks:

        async def wait() -> None:
            with pytest.raises(ResourceBroken, match="'subscribe' raised KeyError"):
                await it.counter(0).wait_for(at_least=5)

        tasks.start_soon(wait)
        while not (await it.counter(1).describe()).waiting:
            await it.settle()
        await fail(it.clients[1], "n", "counter", "subscribe", "all", "")


async def test_a_subscription_to_a_topic_ends_with_the_reason() -> None:
    async with rig(2) as it:
        topic: Topic[Any] = Topic(it.clients[0].resource("t", "topic"), None)
        async with topic.subscribe() as messages:
            await fail(it.clients[1], "t", "topic", "unsubscribe", "all", "")
            with pytest.raises(ResourceBroken, match="'unsubscribe' raised KeyError"):
                await anext(messages)
