"""The group's cases for the table-driven tests that cover every primitive."""

from random import Random
from typing import Any

import pytest

import folkmoot
from tests.support.tables import Operation
from tests.support.tables.map import table_of_kin


def more(random: Random, number: int) -> list[Operation]:
    name = random.choice(["a", "a", "", "b/"])
    return [
        *[("join", [name, b"x", random.randrange(3)])] * 3,
        ("leave", [name, random.randrange(3)]),
        ("folkmoot_leave_if_silent", []),
        ("send", [random.choice(["", "a"]), "s", b"m"]),
    ]


async def use(cluster: Any, other: Any) -> None:
    mine, its = cluster.group("g"), other.group("g")
    async with mine.watch(initial=True) as changes:
        assert (await anext(changes)).snapshot == {}
        async with mine.join({"cores": 8}, name="one") as one, its.join({}) as two:
            assert await mine.members() == {"one": {"cores": 8}, two.name: {}}
            assert [(await anext(changes)).key for _ in range(2)] == ["one", two.name]
            with pytest.raises(folkmoot.ConditionFailed, match="name 'one' is in use"):
                async with its.join({}, name="one", timeout=0):
                    pytest.fail("entered")
            await one.update({"cores": 4})
            assert (await anext(changes)).value == {"cores": 4}
            shared = await its.assign(map(str, range(100)))
            assert shared == await mine.assign(map(str, range(100)))
            assert min(len(shared["one"]), len(shared[two.name])) > 20
            async with two.messages() as inbox:
                assert await one.send("hello", two.name) == 1
                assert await mine.send("all") == 2
                assert await mine.send("nobody", "three") == 0
                first, second = await anext(inbox), await anext(inbox)
                assert (first.value, first.sender, first.for_all) == ("hello", "one", False)
                assert (second.value, second.sender, second.for_all) == ("all", "", True)
        assert {(await anext(changes)).key for _ in range(2)} == {"one", two.name}
    assert await mine.members() == {}


TABLE = table_of_kin(
    use,
    more,
    frees={"leave", "folkmoot_leave_if_silent"},
    idle=[("leave", ["x"]), ("folkmoot_leave_if_silent", [])],
    acts={"join", "send"},
)
