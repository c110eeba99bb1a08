"""A handle without limits borrows those of its client's other handles, until they are stored."""

import anyio
import pytest

from folkmoot.client.client import Client
from folkmoot.client.session.declared_limits import DeclaredLimits
from folkmoot.core.errors import CommandError
from folkmoot.core.protocol.codec import pack
from tests.support.core.clients import counter, world
from tests.support.core.lone_node import in_memory


def bounded(client, **bounds):
    return client.resource("n", "counter", config=bounds)


async def takes(handle, amount):
    """Return whether the counter accepts this addition."""
    try:
        await handle.command("add", amount)
    except CommandError:
        return False
    return True


@pytest.mark.parametrize("is_declared_first", [True, False])
async def test_a_limit_binds_other_handles_before_any_write_has_stored_it(is_declared_first):
    async with world() as (client, _, _):
        handles = [] if is_declared_first else [counter(client)]
        handles.append(bounded(client, high=3))
        assert not await takes(counter(client), 4)
        assert await takes(counter(client), 3)


async def test_the_newest_bounds_are_borrowed_whole():
    async with world() as (client, _, _):
        _older, _newer = bounded(client, low=0, high=3), bounded(client, high=5)
        assert not await takes(counter(client), 6)
        assert await takes(counter(client), -1)


async def test_a_counter_with_one_bound_does_not_borrow_the_other():
    async with world() as (client, _, _):
        floored, _capped = bounded(client, low=0), bounded(client, high=3)
        assert await takes(floored, 4)


async def test_each_omitted_limit_of_a_queue_is_borrowed():
    async with world() as (client, _, _):
        _sized = client.resource("q", "queue", config={"size": 5, "attempts": 9})
        own = client.resource("q", "queue", config={"attempts": 2})
        await own.command("put", b"")
        settings, _ = await own.query("folkmoot_get_settings")
        assert (settings["size"], settings["attempts"]) == (5, 2)


async def test_a_dropped_handle_lends_nothing():
    async with world() as (client, _, _):
        plain, capped = counter(client), bounded(client, high=3)
        del capped
        assert await takes(plain, 4)


async def test_a_stored_limit_does_not_undo_the_later_one_of_another_client():
    async with in_memory() as (node, near), Client(node.addresses, near) as client:
        capped = bounded(client, high=3)
        await capped.command("add", 1)
        async with Client(node.addresses, near) as other:
            await bounded(other, high=9).command("add", 1)
        assert await takes(counter(client), 7)


async def test_a_stored_limit_is_lent_again_after_an_idle_resource_was_removed():
    async with world() as (client, node, _):
        declaring = client.resource("s", "semaphore", config={"permits": 2})
        await declaring.command("acquire", 1, 0)
        node.end_session(declaring.session_id, "closed")
        await anyio.sleep(1)
        plain = client.resource("s", "semaphore")
        tokens = [await plain.command("acquire", request, 0) for request in (2, 3, 4)]
        assert [bool(token) for token in tokens] == [True, True, False]


class Handle:
    pass


@pytest.mark.parametrize(("highs", "lent"), [([3, 3], {}), ([3, 5, 3], {"high": 3})])
def test_a_repeated_limit_is_lent_again_only_if_another_came_between(highs, lent):
    limits, handles = DeclaredLimits("counter"), [Handle() for _ in highs]
    for handle, high in zip(handles[:-1], highs, strict=False):
        limits.declare(handle, {"high": high})
        limits.storing({"high": high}, pack("add"))()
    limits.declare(handles[-1], {"high": highs[-1]})
    assert limits.added_to({}) == lent
