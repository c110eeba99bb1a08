"""How `Group.assign()` shares the event loop."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack

import pytest

from folkmoot.primitives.coordination import group as group_module
from tests.support.asyncio_only import anyio_backend  # noqa: F401


async def test_overlapping_assignments_of_a_modest_size_return_in_order(cluster):
    """A program may start a task for each change, and keep the result that arrives last."""
    group, sizes, returned = cluster.group("workers"), [10_000, 2_000, 100], []

    async def rebalance(size):
        shares = await group.assign(f"shard{number}" for number in range(size))
        returned.append(sum(map(len, shares.values())))

    async with AsyncExitStack() as members:
        for number in range(20):
            await members.enter_async_context(group.join(f"member{number}"))
        await asyncio.gather(*map(rebalance, sizes))
    assert returned == sizes


@pytest.mark.parametrize("members", [1, 7])
async def test_a_large_assignment_yields_and_stays_the_same(cluster, monkeypatch, members):
    group, keys = cluster.group("workers"), [f"shard{number}" for number in range(500)]
    weigh, turn, weighed = group_module._weight, 0, Counter()

    def count_weight(name, key):
        weighed[turn] += 1
        return weigh(name, key)

    async with AsyncExitStack() as joined:
        for number in range(members):
            await joined.enter_async_context(group.join(None, name=f"member{number}"))
        at_once = await group.assign(keys)
        monkeypatch.setattr(group_module, "_UNINTERRUPTED_WEIGHTS", 100)
        monkeypatch.setattr(group_module, "_STEP_WEIGHTS", 50)
        monkeypatch.setattr(group_module, "_weight", count_weight)
        assigning = asyncio.create_task(group.assign(keys))
        while not assigning.done():
            await asyncio.sleep(0)
            turn += 1
    assert assigning.result() == at_once
    assert max(weighed.values()) <= 50
