"""The registry's cases for the table-driven tests that cover every primitive."""

from typing import Any

import folkmoot
from tests.support.tables.group import more
from tests.support.tables.map import table_of_kin


async def use(cluster: Any, other: Any) -> None:
    mine, its = cluster.registry("r"), other.registry("r")
    assert await mine.pick("api") is None
    async with mine.register("api", "a:1") as first, its.register("api", "b:2", {"zone": 3}):
        instances = await mine.instances("api")
        assert sorted(instances, key=lambda one: one.address) == [
            folkmoot.Instance("a:1"),
            folkmoot.Instance("b:2", {"zone": 3}),
        ]
        assert {(await its.pick("api")).address for _ in range(2)} == {"a:1", "b:2"}
        await first.set_healthy(False)
        assert [one.address for one in await its.instances("api")] == ["b:2"]
        assert len(await its.instances("api", unhealthy=True)) == 2
        assert await its.services() == ["api"]
        async with its.watch("api") as changes:
            await first.set_healthy(True)
            assert (await anext(changes)).value.is_healthy
    assert await its.services() == []


TABLE = table_of_kin(
    use,
    more,
    frees={"leave", "folkmoot_leave_if_silent"},
    idle=[("leave", ["x"]), ("folkmoot_leave_if_silent", [])],
    acts={"join", "send"},
)
