"""The map's part in the tests that go through all primitives."""

from collections.abc import Callable
from random import Random
from typing import Any

import pytest

import folkmoot
from tests.tables import Operation, Table, Use

KEYS = ["a", "b", "c"]
TTLS = [0, 0, 0, 3, 20]


def operations(random: Random, number: int) -> list[Operation]:
    key, value, ttl = random.choice(KEYS), random.choice([b"", b"x", b"y"]), random.choice(TTLS)
    many = {random.choice(KEYS): value for _ in range(random.randrange(4))}
    text = random.choice(["", "a", "b"])
    kind = "prefix" if not text else random.choice(["key", "prefix"])
    return [
        ("set", [key, value]),
        ("set", [key, value, ttl, -1, -1]),
        ("create", [key, value, ttl, -1]),
        ("get_and_set", [key, value, ttl]),
        ("set", [key, value, random.choice([*TTLS, -1])]),
        ("set", [key, value, ttl, random.choice([0, number, number])]),
        ("create", [key, value, ttl]),
        ("replace", [key, value, ttl]),
        ("replace", [key, value, random.choice([*TTLS, -1]), random.choice([b"x", b"y"])]),
        ("set_many", [many, random.choice([*TTLS, -1])]),
        ("set_many", [many]),
        ("touch", [key, ttl]),
        ("touch", [key, 9]),
        ("delete", [key]),
        ("delete", [key, number]),
        ("pop", [key]),
        ("check", [key, random.choice([0, number])]),
        ("delete_prefix", [key]),
        ("clear", []) if random.random() < 0.5 else ("touch", [key]),
        ("subscribe", [kind, text]),
        ("subscribe", ["prefix", ""]),
        ("unsubscribe", [kind, text]),
    ]


def table_of_kin(use: Use, more: Callable[[Random, int], list[Operation]], **changed: Any) -> Table:
    """Make the table of a machine that is derived from the map's, and has `more` commands."""
    return Table(
        operations=lambda random, number: operations(random, number) + more(random, number),
        frees=FREES | changed.get("frees", set()),
        filling=FILLING,
        idle=IDLE + changed.get("idle", []),
        acts=ACTS | changed.get("acts", set()),
        use=use,
    )


def nothing_more(random: Random, number: int) -> list[Operation]:
    return []


async def use(cluster: Any, other: Any) -> None:
    users = cluster.map("m")
    await users.set("ada", 1)
    assert await other.map("m").get_and_set("ada", 2) == 1
    assert await users.modify("ada", lambda age: age + 1) == 3
    assert await users.modify("ada", lambda age: folkmoot.DELETE) is None
    await users.set_many({"a/1": 1, "a/2": 2, "b": 3})
    assert await other.map("m").delete_prefix("a/") == 2
    assert await users.items() == [("b", 3)]
    assert await users.create("mine", 0, owned=True)
    with pytest.raises(folkmoot.ConditionFailed, match="is owned by session"):
        await other.map("m").set("mine", 1, owned=True)


FREES = {"check", "delete", "pop", "clear", "delete_prefix", "unsubscribe"}
FILLING: list[Operation] = [("set", [str, b"", 1000]), ("subscribe", ["key", str])]
ACTS = {"clear", "get_and_set"}
IDLE: list[Operation] = [
    *(("set", ["1", b"", 0, 99999]), ("create", ["1", b""]), ("replace", ["1", b"", 0, b"x"])),
    *(("set_many", [{}]), ("touch", ["x"]), ("delete", ["x"]), ("delete", ["1", 99999])),
    *(("pop", ["x"]), ("delete_prefix", ["x"]), ("check", ["1", 99999])),
]
TABLE = Table(operations=operations, frees=FREES, filling=FILLING, idle=IDLE, acts=ACTS, use=use)
