"""How `Group.assign()` shares the event loop."""

import asyncio
from contextlib import AsyncExitStack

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
