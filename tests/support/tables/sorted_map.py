"""The sorted map's cases for the table-driven tests that cover every primitive."""

from random import Random
from typing import Any

from folkmoot.primitives.maps.map_machine import MAP_PROXY_COMMANDS
from tests.support.tables import Operation
from tests.support.tables.map import table_of_kin, with_history


def more(random: Random, number: int) -> list[Operation]:
    return [("pop_end", [random.random() < 0.5])]


async def use(cluster: Any, other: Any) -> None:
    mine, its = cluster.sorted_map("s"), other.sorted_map("s")
    assert await mine.first() is None
    assert await mine.pop_last() is None
    await mine.set_many({"b": 1, "d": 2, "f": 3})
    assert (await its.first(), await its.last()) == (("b", 1), ("f", 3))
    assert (await its.floor("d"), await its.lower("d")) == (("d", 2), ("b", 1))
    assert (await its.ceiling("d"), await its.higher("d")) == (("d", 2), ("f", 3))
    assert (await its.floor("a"), await its.higher("f")) == (None, None)
    assert (await its.floor("e"), await its.ceiling("e")) == (("d", 2), ("f", 3))
    assert await its.pop_first() == ("b", 1)
    assert await its.pop_last() == ("f", 3)
    assert await mine.keys(start="a", stop="e") == ["d"]


TABLE = with_history(
    table_of_kin(use, more, MAP_PROXY_COMMANDS, frees={"pop_end"}, acts={"pop_end"})
)
