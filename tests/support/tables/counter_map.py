"""The counter map's cases for the table-driven tests that cover every primitive."""

from random import Random
from typing import Any

import pytest

import folkmoot
from folkmoot.primitives.maps.map_machine import MAP_PROXY_COMMANDS
from tests.support.tables import Operation
from tests.support.tables.map import KEYS, table_of_kin

EXPIRING = "folkmoot_add_expiring", "folkmoot_add_ensuring_expiry"


def more(random: Random, number: int) -> list[Operation]:
    args = [random.choice([*KEYS, "n", "n"]), random.randrange(-2, 3)]
    with_ttl = [*args, random.choice([3, 20])]
    return [("add", args)] * 5 + [(name, with_ttl) for name in EXPIRING] * 2


async def use(cluster: Any, other: Any) -> None:
    mine, its = cluster.counter_map("c"), other.counter_map("c")
    assert await mine.add("a") == 1
    assert await its.add("a", 5) == 6
    assert await its.add("b", -2, ttl=600) == -2
    assert await mine.items() == [("a", 6), ("b", -2)]
    with pytest.raises(folkmoot.OutOfBounds, match="does not fit in 64 bits"):
        await mine.add("a", (1 << 63) - 1)
    with pytest.raises(folkmoot.UsageError, match="pass ttl= or expires_at="):
        await mine.add("a", ensure_expiry=True)
    assert await mine.add("a", 0, ttl=600, ensure_expiry=True) == 6
    assert (await its.entry("a")).ttl
    assert await mine.pop("a") == 6


TABLE = table_of_kin(use, more, MAP_PROXY_COMMANDS, acts={"add", *EXPIRING})
