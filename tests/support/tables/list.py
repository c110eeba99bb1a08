"""List operations and sample usage, for the tests that cover every primitive."""

from random import Random
from typing import Any

import pytest

import folkmoot
from tests.support.tables import SUBSCRIBE, Operation, Table


def operations(random: Random, number: int) -> list[Operation]:
    at, value = random.randrange(-4, 4), random.choice([b"x", b"y"])
    return [
        ("insert", [None, [value]]),
        ("insert", [at, [value] * random.randrange(3)]),
        ("set", [at, value]),
        ("pop", [at]),
        ("remove", [value]),
        ("clear", []) if random.random() < 0.3 else ("pop", [at]),
        *SUBSCRIBE,
    ]


async def use(cluster: Any, other: Any) -> None:
    mine, its = cluster.list("l"), other.list("l")
    assert await mine.append("a") == 1
    assert await its.extend(["c", "d"]) == 3
    assert await its.insert(1, "b") == 4
    assert await mine.all() == ["a", "b", "c", "d"]
    assert (await mine.get(1), await mine.get(-1), await mine.get(9)) == ("b", "d", None)
    async with mine.watch(initial=True) as changes:
        assert (await anext(changes)).snapshot == ["a", "b", "c", "d"]
        await its.set(0, "A")
        change = await anext(changes)
        assert (change.at, change.old, change.value) == (0, "a", "A")
        assert await its.pop(0) == "A"
        assert (await anext(changes)).old == "A"
        await its.append("e")
        assert (await anext(changes)).values == ["e"]
    assert await mine.remove("c")
    assert not await mine.remove("c")
    assert await mine.index("e") == 2
    with pytest.raises(folkmoot.OutOfBounds, match="index 7 is out of range for length 3"):
        await mine.pop(7)
    await mine.clear()
    assert await its.size() == 0


TABLE = Table(
    operations=operations,
    frees={"pop", "remove", "clear", "unsubscribe"},
    filling=[("insert", [None, [b"x"]])],
    idle=[("set", [9999, b""]), ("pop", [9999])],
    acts={"clear", "remove", "insert"},
    use=use,
)
