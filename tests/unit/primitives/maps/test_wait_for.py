"""Waiting for a key or a value."""

import anyio
import pytest

import folkmoot
from tests.support.primitives.rig import rig


async def watched(m):
    with anyio.fail_after(5):
        while not (await m.describe()).watchers:
            await anyio.lowlevel.checkpoint()


@pytest.mark.parametrize(
    ("options", "expected"), [({}, None), ({"equals": {"b": 2, "a": 1}}, {"a": 1, "b": 2})]
)
async def test_wait_for_sees_a_value_that_is_replaced_at_once(options, expected):
    async with rig(2) as it, anyio.create_task_group() as tasks:
        other = it.map(1)

        async def write():
            await watched(other)
            await other.set("kk", "another key")
            for value in (None, {"a": 1, "b": 2}):
                await other.set("k", value)
                await other.delete("k")

        tasks.start_soon(write)
        assert await it.map().wait_for("k", timeout=5, **options) == expected


async def test_the_wait_continues_in_the_next_session():
    async with rig(2) as it, anyio.create_task_group() as tasks:

        async def write():
            await watched(it.map(1))
            it.server.end_session(it.clients[0].session_id, "closed")
            await it.map(1).set("k", 1)

        tasks.start_soon(write)
        assert await it.map().wait_for("k", timeout=5) == 1


async def test_a_timeout_leaves_no_watch():
    async with rig(1) as it:
        m = it.map()
        await m.set("k", 1)
        assert await m.wait_for("k", timeout=0) == 1
        with pytest.raises(folkmoot.OperationTimeout, match="key 'x' was not set within"):
            await m.wait_for("x", timeout=0)
        with pytest.raises(folkmoot.OperationTimeout, match="did not get the expected value"):
            await m.wait_for("k", equals=True, timeout=0.05)
        await m.set("k", 2)
        assert (await m.describe()).watchers == 0
