"""The tree's cases for the table-driven tests that cover every primitive."""

from random import Random
from typing import Any

import pytest

import folkmoot
from tests.support.tables import Operation
from tests.support.tables.map import table_of_kin


def more(random: Random, number: int) -> list[Operation]:
    path = random.choice(["/a", "/a/b", "/a/b", "/a/b/c", "/a-1"])
    return [
        *[("grow", [path, b"x", random.choice([0, 0, -1])])] * 4,
        *[("cut", [path, random.random() < 0.5])] * 2,
        ("cut_leaf", [path, random.choice([-1, -1, 1])]),
    ]


async def use(cluster: Any, other: Any) -> None:
    mine, its = cluster.tree("t"), other.tree("t")
    with pytest.raises(folkmoot.ConditionFailed, match="create '/a' first"):
        await mine.create("/a/b", 1)
    assert await mine.create("/a/b", 1, parents=True)
    assert not await its.create("/a/b", 2)
    for path in ("/a-1", "/a/b/c", "/a/b-1", "/b"):
        assert await its.create(path, path)
    assert await mine.children() == ["a", "a-1", "b"]
    assert await mine.children("/a") == ["b", "b-1"]
    assert await mine.set("/a/b", 2)
    assert not await mine.set("/c", 2)
    assert await its.get("/a/b") == 2
    assert [path for path, _ in await mine.items("/a")] == ["/a/b", "/a/b-1", "/a/b/c"]
    async with mine.watch("/b") as changes:
        await its.create("/b/x", 0, owned=True)
        assert (await anext(changes)).key == "/b/x"
        with pytest.raises(folkmoot.ConditionFailed, match="cannot have children"):
            await mine.create("/b/x/y", 0)
    with pytest.raises(folkmoot.ConditionFailed, match="has children"):
        await mine.delete("/a")
    assert await mine.delete("/a", recursive=True) == 4
    assert await mine.delete("/a") == 0
    for path in ("a", "/", "/a/", "/a//b", ""):
        with pytest.raises(folkmoot.UsageError):
            await mine.get(path)


TABLE = table_of_kin(
    use,
    more,
    frees={"cut", "cut_leaf"},
    idle=[("grow", ["/x/y", b""]), ("cut", ["x", True]), ("cut_leaf", ["x", -1])],
)
