"""The map's cases for the table-driven tests that cover every primitive."""

from collections.abc import Callable, Set
from random import Random
from typing import Any

import attrs
import pytest

import folkmoot
from folkmoot.primitives.maps.map_machine import MAP_PROXY_COMMANDS
from tests.support.tables import Operation, Table, Use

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


def adoptable(random: Random, number: int) -> list[Operation]:
    """Return random calls of the optional map commands, which a subclass must opt into."""
    key, value = random.choice(KEYS), random.choice([b"x", b"y"])
    version = random.choice([-1, -1, 0, number])
    return [
        ("folkmoot_touch_if", [key, random.choice(TTLS), version, value]),
        ("folkmoot_touch_if", [key, 9, version, None]),
        ("folkmoot_delete_if", [key, version, value]),
        ("folkmoot_delete_many", [random.choices(KEYS, k=random.randrange(3))]),
    ]


def table_of_kin(
    use: Use,
    more: Callable[[Random, int], list[Operation]],
    adopts: Set[str] = frozenset(),
    **changed: Any,
) -> Table:
    """Return the test table for the map's state machine or a subclass of it.

    `more` draws the subclass's own commands, and `adopts` names the optional map commands that it
    supports. `changed` extends the table's `frees`, `idle` and `acts`.
    """

    def all_operations(random: Random, number: int) -> list[Operation]:
        adopted = [one for one in adoptable(random, number) if one[0] in adopts] if adopts else []
        return operations(random, number) + adopted + more(random, number)

    return Table(
        operations=all_operations,
        frees=FREES | (ADOPTABLE_FREES & adopts) | changed.get("frees", set()),
        filling=FILLING,
        idle=IDLE + [one for one in ADOPTABLE_IDLE if one[0] in adopts] + changed.get("idle", []),
        acts=ACTS | changed.get("acts", set()),
        use=use,
    )


def with_history(table: Table) -> Table:
    """Extend a map's test table with the commands for its history and for computed values."""
    settings = [{"history": count} for count in (0, 1, 3, 40, 40, 100, -1)]
    choices = [*settings, {"history_bytes": 200}, {"history_bytes": None}]

    def all_operations(random: Random, number: int) -> list[Operation]:
        # Choose by `number`, because an extra random draw would change the runs of stored seeds.
        changes = choices[number % len(choices)]
        request, key = 1 + number % 2, KEYS[number // 2 % 2]
        return [
            *table.operations(random, number),
            ("folkmoot_reset_settings", [])
            if number % 5 == 1
            else ("folkmoot_configure", [changes]),
            ("folkmoot_compute", [request, key]),
            ("folkmoot_store", [request, key, b"x", TTLS[number % len(TTLS)]]),
            ("folkmoot_stop_waiting", [request]),
            ("folkmoot_end_computing", [request, "Error" * (number % 3 == 0)]),
        ]

    return attrs.evolve(
        table,
        operations=all_operations,
        frees=table.frees | {"folkmoot_stop_waiting", "folkmoot_end_computing"},
        idle=[
            *table.idle,
            *(("folkmoot_configure", [{}]), ("folkmoot_reset_settings", [])),
            *(("folkmoot_compute", [1, "1"]), ("folkmoot_store", [1, "x", b"", 0])),
            *(("folkmoot_stop_waiting", [1]), ("folkmoot_end_computing", [1])),
        ],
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
    assert await other.map("m").wait_for("b", equals=3) == 3
    assert await users.touch("b", 600, if_value=3)
    assert (await users.entries())["b"].ttl
    assert await users.delete("b", if_value=4) is None
    assert await users.delete_many(["b", "c"]) == 1
    assert await users.get_or_compute("computed", lambda: 1) == 1
    assert await other.map("m").get_or_compute("computed", lambda: 2) == 1
    assert await users.create("mine", 0, owned=True)
    with pytest.raises(folkmoot.ConditionFailed, match="is owned by session"):
        await other.map("m").set("mine", 1, owned=True)


FREES = {"check", "delete", "pop", "clear", "delete_prefix", "unsubscribe"}
FILLING: list[Operation] = [("set", [str, b"", 600_000]), ("subscribe", ["key", str])]
ACTS = {"clear", "get_and_set"}
IDLE: list[Operation] = [
    *(("set", ["1", b"", 0, 99999]), ("create", ["1", b""]), ("replace", ["1", b"", 0, b"x"])),
    *(("set_many", [{}]), ("touch", ["x"]), ("delete", ["x"]), ("delete", ["1", 99999])),
    *(("pop", ["x"]), ("delete_prefix", ["x"]), ("check", ["1", 99999])),
]
ADOPTABLE_FREES = {"folkmoot_delete_if", "folkmoot_delete_many"}
ADOPTABLE_IDLE: list[Operation] = [
    *(("folkmoot_touch_if", ["1", 9, -1, b"x"]), ("folkmoot_touch_if", ["1", 9, 99999, None])),
    *(("folkmoot_delete_if", ["1", -1, b"x"]), ("folkmoot_delete_many", [["x"]])),
]
TABLE = with_history(table_of_kin(use, nothing_more, MAP_PROXY_COMMANDS))
