"""The semaphore's cases for the table-driven tests that cover every primitive."""

from random import Random
from typing import Any

import pytest

import folkmoot
from tests.support.tables import SUBSCRIBE, Operation, Table


def operations(random: Random, number: int) -> list[Operation]:
    request, permits = random.randrange(1, 5), random.randrange(1, 5)
    settings = {"permits": permits}
    return [
        ("acquire", [request, random.choice([None, None, 0, 4, 15]), permits]),
        ("acquire", [request, None]),
        ("acquire", [request, None, 1, 5, "why"]),
        ("drain", [request]),
        ("keep", [number, permits]),
        ("resize", [random.randrange(5)]),
        ("extend" if number % 2 else "folkmoot_add_ttl", [number, 9]),
        ("withdraw", [request]),
        *[(name, [number]) for name in ("release", "release", "evict")],
        ("folkmoot_reset_settings", []) if number % 5 == 1 else ("folkmoot_configure", [settings]),
        *SUBSCRIBE,
    ]


async def use(cluster: Any, other: Any) -> None:
    mine, its = (one.semaphore("s", permits=3) for one in (cluster, other))
    async with mine, its.hold(2, timeout=30) as held:
        assert held.part == 2
        with pytest.raises(folkmoot.WouldBlock):
            await mine.acquire_nowait()
        await its.keep(held, 1)
        rest = await mine.drain()
        assert rest.part == 1
        await rest.release()
    assert await its.resize(5) == 3


async def wait(cluster: Any) -> None:
    await cluster.semaphore("w").acquire()
    await cluster.semaphore("w").acquire()


TABLE = Table(
    use=use,
    wait=wait,
    operations=operations,
    frees={"folkmoot_add_ttl", "withdraw", "release", "extend", "evict", "keep", "unsubscribe"},
    filling=[("acquire", [1, 1000])],
    idle=[
        ("folkmoot_configure", [{}]),
        ("folkmoot_reset_settings", []),
        ("folkmoot_add_ttl", [1, 9]),
        *(("acquire", [1, 0]), ("extend", [1, 9]), ("withdraw", [1]), ("release", [1])),
        *(("evict", [99_999]), ("keep", [1, 1]), ("resize", [1]), ("drain", [1])),
    ],
    configs=[{"permits": 3}, {}],
)
