"""The id generator's cases for the table-driven tests that cover every primitive."""

from random import Random
from typing import Any

import attrs

from tests.support.tables import Operation, counter


def operations(random: Random, number: int) -> list[Operation]:
    others = [one for one in counter.operations(random, number) if one[0] != "add"]
    return [("add", [random.randrange(3)]), *others]


async def use(cluster: Any, other: Any) -> None:
    mine, its = cluster.id_generator("i"), other.id_generator("i", block=10)
    ids = [await one.next() for one in (mine, its, mine, its, mine)]
    assert ids == [1, 2, 12, 3, 13]
    assert await mine.block(3) == range(14, 17)
    assert (await its.describe()).value == 16


TABLE = attrs.evolve(counter.TABLE, operations=operations, use=use, wait=None, configs=[{}])
