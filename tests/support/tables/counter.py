"""The counter's cases for the table-driven tests that cover every primitive."""

from random import Random
from typing import Any

import pytest

import folkmoot
from tests.support.tables import SUBSCRIBE, Operation, Table


def operations(random: Random, number: int) -> list[Operation]:
    small = random.randrange(-2, 6)
    settings = {"low": random.choice([None, -3, 0]), "high": random.choice([None, 2, 9])}
    return [
        ("add", [random.randrange(-2, 3)]),
        ("set", [small]),
        ("compare_and_set", [random.randrange(-2, 6), small]),
        ("wait_for", [random.randrange(1, 5), small, None]),
        ("wait_for", [random.randrange(1, 5), None, small]),
        *[("wait_for", [random.randrange(1, 5), small, small + random.randrange(3)])] * 2,
        ("withdraw", [random.randrange(1, 5)]),
        ("folkmoot_reset_settings", []) if number % 5 == 1 else ("folkmoot_configure", [settings]),
        *SUBSCRIBE,
    ]


async def use(cluster: Any, other: Any) -> None:
    mine, its = (one.counter("c", bounds=(0, 10)) for one in (cluster, other))
    assert await mine.add(3) == 3
    assert await its.get_and_add(-1) == 3
    assert await mine.compare_and_set(2, 9)
    with pytest.raises(folkmoot.OutOfBounds):
        await its.add(2)
    assert (await its.wait_for(at_least=9, timeout=30)).value == 9


async def wait(cluster: Any) -> None:
    await cluster.counter("w").wait_for(at_least=5)


TABLE = Table(
    use=use,
    wait=wait,
    operations=operations,
    frees={"withdraw", "unsubscribe"},
    filling=[("wait_for", [1, 5, None]), ("wait_for", [2, 5, 9]), ("wait_for", [3, 7, 7])],
    idle=[
        ("folkmoot_configure", [{}]),
        ("folkmoot_reset_settings", []),
        *(("add", [0]), ("set", [0]), ("compare_and_set", [3, 4]), ("wait_for", [1, 0, None])),
        *(("wait_for", [1, 9, 5]), ("withdraw", [1])),
    ],
    configs=[{"low": -3, "high": 9}, {}],
)
