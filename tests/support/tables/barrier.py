"""The barrier's cases for the table-driven tests that cover every primitive."""

from random import Random
from typing import Any

import anyio
import pytest

import folkmoot
from tests.support.tables import SUBSCRIBE, Operation, Table


def operations(random: Random, number: int) -> list[Operation]:
    request = random.randrange(1, 5)
    return [
        *[("wait", [request])] * 4,
        ("withdraw", [request]),
        ("abort", []),
        *[("reset", [])] * 2,
        *SUBSCRIBE,
    ]


async def use(cluster: Any, other: Any) -> None:
    places: list[int] = []

    async def come(barrier: Any) -> None:
        places.append(await barrier.wait(timeout=30))

    mine, its = (one.barrier("b", parties=2) for one in (cluster, other))
    for _ in range(3):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(come, mine)
            tasks.start_soon(come, its)
    assert sorted(places) == [0, 0, 0, 1, 1, 1]
    await mine.abort()
    with pytest.raises(folkmoot.BarrierBroken):
        await its.wait()
    await its.reset()
    assert not (await mine.describe()).is_broken


async def wait(cluster: Any) -> None:
    await cluster.barrier("w", parties=2).wait()


TABLE = Table(
    use=use,
    wait=wait,
    acts={"abort", "reset"},
    operations=operations,
    frees={"withdraw", "unsubscribe"},
    filling=[("wait", [1])],
    idle=[("wait", [0]), ("withdraw", [9])],
    configs=[{"parties": 3}, {"parties": 1000}],
)
