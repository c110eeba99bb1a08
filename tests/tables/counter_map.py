"""The counter map's part in the tests that go through all primitives."""

from random import Random
from typing import Any

import pytest

import folkmoot
from folkmoot.primitives.maps.map_machine import MAP_PROXY_COMMANDS
from tests.tables import Operation
from tests.tables.map import KEYS, table_of_kin


def more(random: Random, number: int) -> list[Operation]:
    args = [random.choice([*KEYS, "n", "n"]), random.randrange(-2, 3)]
    return [("add", args)] * 6 + [("folkmoot_add_expiring", [*args, random.choice([3, 20])])] * 3


async def use(cluster: Any, other: Any) -> None:
    mine, its = cluster.counter_map("c"), other.counter_map("c")
    assert await mine.add("a") == 1
    assert await its.add("a", 5) == 6
    assert await its.add("b", -2, ttl=600) == -2
    assert await mine.items() == [("a", 6), ("b", -2)]
    with pytest.raises(folkmoot.OutOfBounds, match="more than 64 bits"):
        await mine.add("a", (1 << 63) - 1)
    assert await mine.pop("a") == 6


TABLE = table_of_kin(use, more, MAP_PROXY_COMMANDS, acts={"add", "folkmoot_add_expiring"})
