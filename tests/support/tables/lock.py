"""The lock's cases for the table-driven tests that cover every primitive."""

from random import Random
from typing import Any

import anyio
import pytest

import folkmoot
from tests.support.tables import SUBSCRIBE, Operation, Table


def _breaking(args: list[int], number: int) -> Operation:
    return "folkmoot_end_delay" if args and number % 4 == 2 else "break_lock", args


def operations(random: Random, number: int) -> list[Operation]:
    request = random.randrange(1, 5)
    settings = {"lock_delay_ms": random.choice([0, 3, 7])}
    return [
        ("acquire", [request, random.choice([None, None, 0, 4, 15])]),
        ("acquire", [request, None]),
        ("acquire", [request, None, 5, "why"]),
        ("extend" if number % 2 else "folkmoot_add_ttl", [number, 9]),
        ("withdraw", [request]),
        ("release", [number]),
        ("release" if number % 2 else "folkmoot_abandon", [number]),
        _breaking(random.choice([[], [number]]), number),
        ("folkmoot_reset_settings", []) if number % 5 == 1 else ("folkmoot_configure", [settings]),
        *SUBSCRIBE,
    ]


async def use(cluster: Any, other: Any) -> None:
    mine, its = cluster.lock("l"), other.lock("l")
    async with mine.hold(label="why", ttl=60) as held:
        with pytest.raises(folkmoot.WouldBlock):
            await its.acquire_nowait()
        assert (await its.describe()).holder.label == "why"
        await mine.extend(held, 90)
        await mine.extend(None, 90)
    grant = await its.acquire(timeout=30)
    assert grant.token > held.token
    await its.release()
    async with cluster.locks("l", "k", timeout=30) as several:
        assert several["k"].token == several["l"].token + 1
        with pytest.raises(folkmoot.LockTimeout):
            async with other.locks("j", "k", timeout=0):
                pytest.fail("entered")
    async with other.locks("k", "l", "j", timeout=30):
        pass


async def wait(cluster: Any) -> None:
    await cluster.lock("w").acquire(timeout=0)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(cluster.lock("w").acquire)


TABLE = Table(
    use=use,
    wait=wait,
    operations=operations,
    frees={
        *("folkmoot_add_ttl", "withdraw", "release", "folkmoot_abandon"),
        *("break_lock", "folkmoot_end_delay", "extend", "unsubscribe"),
    },
    filling=[("acquire", [1, 1000])],
    idle=[
        ("folkmoot_configure", [{}]),
        ("folkmoot_reset_settings", []),
        ("folkmoot_add_ttl", [1, 9]),
        ("acquire", [1, 0]),
        ("extend", [1, 9]),
        ("withdraw", [1]),
        ("release", [1]),
        ("folkmoot_abandon", [1]),
        ("break_lock", [1]),
        ("folkmoot_end_delay", [1]),
    ],
    configs=[{"lock_delay_ms": 7}, {}],
)
