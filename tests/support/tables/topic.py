"""The topic's cases for the table-driven tests that cover every primitive."""

from random import Random
from typing import Any

from tests.support.tables import SUBSCRIBE, Operation, Table


def operations(random: Random, number: int) -> list[Operation]:
    cursor, request = random.choice(["p", "p", "q"]), random.randrange(1, 4)
    settings = {random.choice(["count", "bytes", "age_ms"]): random.choice([None, 2, 9])}
    return [
        *[("publish", [b"." * random.randrange(5)])] * 4,
        ("consume", [cursor, request]),
        ("consume", [cursor, request, random.choice([0, number])]),
        ("resume", [cursor, request]),
        *[("acknowledge", [cursor, number, number + random.randrange(9)])] * 3,
        ("withdraw", [cursor, request]),
        ("delete_cursor", [cursor]) if random.random() < 0.3 else ("consume", [cursor, request]),
        ("folkmoot_reset_settings", []) if number % 5 == 1 else ("folkmoot_configure", [settings]),
        *SUBSCRIBE,
    ]


async def use(cluster: Any, other: Any) -> None:
    mine, its = cluster.topic("t"), other.topic("t")
    async with mine.subscribe() as messages:
        await its.publish("hello")
        assert (await anext(messages)).value == "hello"
    async with mine.cursor("c", since=0) as messages:
        assert (await anext(messages)).value == "hello"


TABLE = Table(
    use=use,
    acts={"publish"},
    operations=operations,
    frees={"unsubscribe", "resume", "acknowledge", "withdraw", "delete_cursor"},
    filling=[("publish", [b""]), ("consume", [str, 1]), ("consume", ["1", 2])],
    idle=[
        ("folkmoot_configure", [{}]),
        ("folkmoot_reset_settings", []),
        *(("acknowledge", ["1", 1, 1]), ("withdraw", ["1", 1]), ("delete_cursor", ["x"])),
        *(("consume", ["1", 0]), ("resume", ["x", 1]), ("resume", ["1", 9])),
    ],
    configs=[{"count": 1}, {"age_ms": 9, "count": 2}, {"bytes": 8}],
)
