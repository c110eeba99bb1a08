"""The read-write lock's cases for the table-driven tests that cover every primitive."""

from random import Random
from typing import Any

import anyio
import pytest

import folkmoot
from tests.support.tables import SUBSCRIBE, Operation, Table


def operations(random: Random, number: int) -> list[Operation]:
    request = random.randrange(1, 5)
    return [
        ("acquire", [request, random.choice([None, None, 0, 4, 15]), random.random() < 0.4]),
        ("acquire", [request, None]),
        ("acquire", [request, None, True, 5, "why"]),
        ("downgrade", [number]),
        ("extend" if number % 2 else "folkmoot_add_ttl", [number, 9]),
        ("withdraw", [request]),
        *[(name, [number]) for name in ("release", "release", "evict")],
        *SUBSCRIBE,
    ]


async def use(cluster: Any, other: Any) -> None:
    mine, its = cluster.read_write_lock("l"), other.read_write_lock("l")
    async with mine.read(), its.read(timeout=30):
        assert (await mine.describe()).holding == 2
        with pytest.raises(folkmoot.LockTimeout):
            await other.read_write_lock("l").acquire_write(timeout=0)
    async with mine.write() as held:
        with pytest.raises(folkmoot.LockTimeout):
            await its.acquire_read(timeout=0)
        await mine.downgrade(held)
        await (await its.acquire_read(timeout=30)).release()


async def wait(cluster: Any) -> None:
    await cluster.read_write_lock("w").acquire_read()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(cluster.read_write_lock("w").acquire_write)


TABLE = Table(
    use=use,
    wait=wait,
    operations=operations,
    frees={
        "folkmoot_add_ttl",
        "withdraw",
        "release",
        "extend",
        "evict",
        "downgrade",
        "unsubscribe",
    },
    filling=[("acquire", [1, 1000, True])],
    idle=[
        ("folkmoot_add_ttl", [1, 9]),
        *(("acquire", [1, 0]), ("extend", [1, 9]), ("withdraw", [1]), ("release", [1])),
        *(("evict", [99_999]), ("downgrade", [1])),
    ],
)
