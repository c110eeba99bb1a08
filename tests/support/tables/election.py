"""The election's cases for the table-driven tests that cover every primitive."""

from random import Random
from typing import Any

import anyio
import pytest

import folkmoot
from tests.support.tables import SUBSCRIBE, Operation, Table


def operations(random: Random, number: int) -> list[Operation]:
    request, value = random.randrange(1, 5), random.choice([b"v", b"w"])
    return [
        ("campaign", [request, value, random.randrange(3), random.choice([None, 0, 9])]),
        ("campaign", [request, value, 0, None]),
        ("withdraw", [request]),
        ("release", [number]),
        ("extend" if number % 2 else "folkmoot_add_ttl", [number, 9]),
        ("resign", random.choice([[], [number], [None, True], [number, True]])),
        ("proclaim", [number, value]),
        *[(name, [number]) for name in ("promote", "transfer", "evict")],
        *SUBSCRIBE,
        ("subscribe", ["key", "candidates"]),
        ("unsubscribe", ["key", "candidates"]),
    ]


async def use(cluster: Any, other: Any) -> None:
    mine, its = cluster.election("e", str), other.election("e", str)
    async with mine.lead(value="me") as term:
        assert (await its.leader()).value == "me"
        with pytest.raises(folkmoot.ElectionTimeout):
            async with its.lead(timeout=0):
                pytest.fail("entered")
        await term.proclaim("still me")
        assert (await its.leader()).value == "still me"
    assert await its.leader() is None
    async with its.watch_candidates() as changes:
        term = await mine.acquire()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(its.lead(value="next").obtain)
            joined = await anext(changes)
            assert joined.candidate.value == "next"
            await term.release()
        assert (await anext(changes)).candidate == joined.candidate.number
        await its.resign()


async def wait(cluster: Any) -> None:
    async with cluster.election("w").lead(), anyio.create_task_group() as tasks:
        tasks.start_soon(cluster.election("w").lead().obtain)


TABLE = Table(
    use=use,
    wait=wait,
    operations=operations,
    frees={"folkmoot_add_ttl", "extend", "withdraw", "release", "resign", "evict", "unsubscribe"},
    filling=[("campaign", [1, b"", 0, 1000])],
    idle=[
        ("folkmoot_add_ttl", [1, 9]),
        ("extend", [1, 9]),
        *(("campaign", [1, b"", 0, 0]), ("withdraw", [1]), ("release", [1]), ("resign", [])),
        *(("resign", [1]), ("proclaim", [1, b""]), ("promote", [1]), ("transfer", [1])),
        ("evict", [99999]),
    ],
)
