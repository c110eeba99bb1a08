"""A subscriber learns of messages that were deleted with their topic while it had no session."""

import anyio
import pytest

import folkmoot
from folkmoot.testing import simulate


@pytest.mark.parametrize("is_live", [True, False])
@pytest.mark.parametrize(("is_deleted", "expected"), [(False, [1, 2, 3]), (True, [1, "gap", 3])])
def test_a_deletion_between_two_sessions_is_a_gap(is_live, is_deleted, expected):
    seen = []

    async def subscriber():
        await anyio.sleep(0 if is_live else 6)  # a late one reads its first message from a page
        async with (
            folkmoot.open() as cluster,
            cluster.topic("t").subscribe(since=0, follow=True) as messages,
        ):
            async for message in messages:
                seen.append("gap" if isinstance(message, folkmoot.Resync) else message.value)  # noqa: PERF401

    async def publisher(simulation):
        async with folkmoot.open() as cluster:
            await anyio.sleep(5)
            await cluster.topic("t").publish(1)
            await anyio.sleep(5)
            simulation.expire_session("subscriber")
            while await cluster.topic("t").subscribers():  # noqa: ASYNC110
                await anyio.sleep(0.01)
            await cluster.topic("t").publish(2)
            if is_deleted:
                await cluster.delete("t")
            await cluster.topic("t").publish(3)

    async def main(simulation):
        process = simulation.start(subscriber, name="subscriber")
        await simulation.start(lambda: publisher(simulation))
        await anyio.sleep(20)
        simulation.kill(process)

    simulate(main, seed=1)
    assert seen == expected
