"""The multimap's cases for the table-driven tests that cover every primitive."""

from typing import Any

import pytest

import folkmoot
from tests.support.tables.map import nothing_more, table_of_kin


async def use(cluster: Any, other: Any) -> None:
    mine, its = cluster.multi_map("m"), other.multi_map("m")
    assert await mine.put("fruit", "apple")
    assert not await its.put("fruit", "apple")
    assert await its.put("fruit", "pear")
    assert await its.put("fruits", "none of them")
    assert sorted(await mine.get("fruit")) == ["apple", "pear"]
    assert await mine.get("nothing") == []
    assert await mine.contains("fruit", "pear")
    assert await mine.keys() == ["fruit", "fruits"]
    assert (await mine.items())["fruits"] == ["none of them"]
    assert await mine.size() == 3
    assert await mine.remove("fruit", "pear")
    assert await mine.delete("fruit") == 1
    assert await its.keys() == ["fruits"]
    with pytest.raises(folkmoot.UsageError):
        await mine.get("a\0b")


TABLE = table_of_kin(use, nothing_more)
