"""The double barrier's cases for the table-driven tests that cover every primitive."""

from random import Random
from typing import Any

import anyio
from anyio.lowlevel import checkpoint

from tests.support.tables import SUBSCRIBE, Operation, Table


def operations(random: Random, number: int) -> list[Operation]:
    request = random.randrange(1, 9)
    return [
        *[("enter", [request])] * 3,
        *[("leave", [request])] * 3,
        *[("leave", [request, number]), ("abandon", [number])],
        ("withdraw", [request]),
        *SUBSCRIBE,
    ]


async def use(cluster: Any, other: Any) -> None:
    inside = 0

    async def work(barrier: Any) -> None:
        nonlocal inside
        async with barrier:
            inside += 1
            while inside < 2:
                await checkpoint()
        assert inside == 2, "one has left before both had worked"

    mine, its = (one.double_barrier("b", parties=2) for one in (cluster, other))
    for _ in range(3):
        inside = 0
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(work, mine)
            tasks.start_soon(work, its)
    assert (await mine.describe()).inside == 0


async def wait(cluster: Any) -> None:
    await cluster.double_barrier("w", parties=2).enter()


TABLE = Table(
    use=use,
    wait=wait,
    operations=operations,
    frees={"leave", "abandon", "withdraw", "unsubscribe"},
    filling=[("enter", [1])],
    idle=[("enter", [0]), ("leave", [9]), ("withdraw", [9]), ("abandon", [9])],
    configs=[{"parties": 2}, {"parties": 1000}],
)
