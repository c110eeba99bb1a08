"""The latch's cases for the table-driven tests that cover every primitive."""

from random import Random
from typing import Any

import anyio
import pytest

import folkmoot
from tests.support.tables import SUBSCRIBE, Operation, Table


def operations(random: Random, number: int) -> list[Operation]:
    return [
        ("count_down", []),
        ("count_down", [random.randrange(4), "", random.choice([None, 3])]),
        ("count_down", [1, random.choice("abc")]),
        ("reset", [random.randrange(4)]),
        ("wait", [random.randrange(1, 5)]),
        ("wait", [random.randrange(1, 5), 3]),
        ("withdraw", [random.randrange(1, 5)]),
        *SUBSCRIBE,
    ]


async def use(cluster: Any, other: Any) -> None:
    mine, its = cluster.latch("l", count=2), other.latch("l")
    assert await its.count_down(key="done before anybody knows of how much") is None
    assert await its.count_down(key="done before anybody knows of how much") is None
    await mine.reset(2)
    async with anyio.create_task_group() as tasks, mine.watch() as changes:
        tasks.start_soon(mine.wait)
        assert await its.count_down() == 1
        assert (await anext(changes)).count == 1
        assert await its.count_down(5) == 0
    await its.wait(timeout=30)
    await mine.reset(1)
    assert await its.count() == 1
    with pytest.raises(folkmoot.ConditionFailed, match="reset"):
        await cluster.latch("l", count=7).wait()


async def wait(cluster: Any) -> None:
    await cluster.latch("w").wait()


TABLE = Table(
    use=use,
    wait=wait,
    operations=operations,
    frees={"withdraw", "unsubscribe"},
    filling=[("wait", [1])],
    idle=[("count_down", [0]), ("wait", [0]), ("withdraw", [9])],
    acts={"reset"},
)
