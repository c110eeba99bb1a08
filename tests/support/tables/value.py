"""The value's cases for the table-driven tests that cover every primitive."""

from typing import Any

import folkmoot
from tests.support.tables.map import nothing_more, table_of_kin


async def use(cluster: Any, other: Any) -> None:
    mine, its = cluster.value("v"), other.value("v")
    assert await mine.get() is None
    assert await mine.create("a")
    assert not await its.create("b")
    assert not await its.replace("c", if_value="b")
    assert await its.replace("c", if_value="a")
    assert await mine.get_and_set("d") == "c"
    async with mine.watch(initial=True) as changes:
        assert (await anext(changes)).snapshot == {"": "d"}
        revision = await its.set("e", if_version=(await its.entry()).version)
        change = await anext(changes)
        assert isinstance(change, folkmoot.Changed)
        assert (change.value, change.old, change.revision) == ("e", "d", revision)
    assert await mine.modify(lambda value: value + "!") == "e!"
    assert await mine.modify(lambda value: value, ttl=60) == "e!"
    assert await mine.delete()
    assert not await mine.delete()


TABLE = table_of_kin(use, nothing_more, {"folkmoot_delete_if", "folkmoot_touch_if"})
