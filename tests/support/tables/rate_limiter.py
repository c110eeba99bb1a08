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
        ("folkmoot_reset_settings", []) if number % 5 == 1 else ("folkmoot_configure", [settings]),
        ("refund", [count, number]),
        ("folkmoot_acquire", [count - 1, []]),
        ("folkmoot_enqueue", [count, count, None if number % 2 else 5]),
        ("folkmoot_refund", [count, number * 1000 if number % 2 else number - number % 20]),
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
    mine, its = (one.rate_limiter("q", rate=9, window=1e9) for one in (cluster, other))
    await mine.refund(await mine.acquire(5), 2)
    assert (await its.acquire_nowait()).remaining == 5


TABLE = Table(
    operations=operations,
    frees={"refund", "withdraw", "folkmoot_refund"},
    filling=[("acquire", [1, None]), ("enqueue", [1, 1, None])],
    idle=[
        ("folkmoot_configure", [{}]),
        ("folkmoot_reset_settings", []),
        ("acquire", [99, None]),
        ("refund", [1, 9]),
        ("enqueue", [1, 99, None]),
        ("withdraw", [99]),
        ("folkmoot_acquire", [0, []]),
        ("folkmoot_enqueue", [1, 99, None]),
        ("folkmoot_refund", [1, 0]),
    ],
    configs=[{"rate": 5, "per_ms": 7}, {"rate": 1, "per_ms": 1000, "burst": 3}],
    use=use,
)
