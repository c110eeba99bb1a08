"""The set's cases for the table-driven tests that cover every primitive."""

from typing import Any

from tests.support.tables.map import nothing_more, table_of_kin


async def use(cluster: Any, other: Any) -> None:
    mine, its = cluster.set("s"), other.set("s")
    assert await mine.add("b")
    assert not await its.add("b")
    await its.add_many(["a", "c"])
    assert await mine.elements() == ["a", "b", "c"]
    assert await mine.contains("a")
    assert await mine.discard("a")
    assert not await mine.discard("a")
    assert await mine.size() == 2
    async with mine.watch() as changes:
        await its.add("new")
        assert (await anext(changes)).key == "new"
    await mine.clear()
    assert await its.elements() == []


TABLE = table_of_kin(use, nothing_more)
