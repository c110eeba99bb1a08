"""The rate limiter's cases for the table-driven tests that cover every primitive."""

from random import Random
from typing import Any

import pytest

import folkmoot
from tests.support.tables import Operation, Table


def operations(random: Random, number: int) -> list[Operation]:
    count = random.randrange(1, 6)
    settings = {random.choice(["rate", "per_ms", "burst"]): count}
    return [
        ("acquire", [count, random.choice([None, 0, 5])]),
        ("enqueue", [random.randrange(1, 5), count, random.choice([None, 5])]),
        ("withdraw", [random.randrange(1, 5)]),
        ("folkmoot_configure", [settings]),
        ("refund", [count, number]),
    ]


async def use(cluster: Any, other: Any) -> None:
    mine, its = (one.rate_limiter("r", rate=2, per=3600) for one in (cluster, other))
    assert await mine.describe() == {"available": 2}
    await mine.acquire()
    await its.acquire_nowait()
    assert await mine.describe() == {"available": 0}
    with pytest.raises(folkmoot.WouldBlock):
        await mine.acquire_nowait()
    with pytest.raises(folkmoot.OperationTimeout):
        await mine.acquire(timeout=5)
    with pytest.raises(folkmoot.LimitExceeded, match="but burst=2"):
        await its.acquire(3)


TABLE = Table(
    operations=operations,
    frees={"refund", "withdraw"},
    filling=[("acquire", [1, None]), ("enqueue", [1, 1, None])],
    idle=[
        ("folkmoot_configure", [{}]),
        ("acquire", [99, None]),
        ("refund", [1, 9]),
        ("enqueue", [1, 99, None]),
        ("withdraw", [99]),
    ],
    configs=[{"rate": 5, "per_ms": 7}, {"rate": 1, "per_ms": 1000, "burst": 3}],
    use=use,
)
