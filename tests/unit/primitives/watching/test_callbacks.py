"""`on_change()` and `on_message()` in the async API."""

import asyncio

import anyio
import pytest

import folkmoot
import folkmoot.sync
from folkmoot.testing import simulate
from tests.support.polling import until


@pytest.mark.parametrize("api", [folkmoot, folkmoot.sync])
def test_every_watchable_primitive_has_on_change(api):
    watchable = [one for name in api.__all__ if hasattr(one := getattr(api, name), "watch")]
    assert len(watchable) > 15
    assert [one for one in watchable if not hasattr(one, "on_change")] == []


async def test_callbacks_run_in_order_and_continue_after_an_exception(cluster, caplog):
    table, seen = cluster.map("m"), []

    async def copy(change):
        await cluster.list("copy").append(change.value)
        seen.append(change.value)
        raise folkmoot.ClosedError("from the application")

    async with table.on_change(copy, prefix="a") as handle:
        await table.set_many({"a1": 1, "a2": 2, "b": 0})
        await table.set("a1", 3)
        await until(lambda: len(seen) == 3)
    assert (seen, handle.is_closed, handle.error) == ([1, 2, 3], True, None)
    assert sum("from the application" in text for text in caplog.messages) == 3
    assert (await table.describe(consistency="sequential")).watchers == 0


async def test_callback_can_close_its_handle(cluster):
    topic, seen = cluster.topic("t"), []

    async def once(message):
        handle.close()
        await anyio.sleep(0.01)
        seen.append(message.value)

    await topic.publish(1)
    await topic.publish(2)
    handle = topic.on_message(once, since=0)
    async with handle:
        await until(lambda: handle.is_closed)
    assert seen == [1]


async def test_callback_can_close_the_cluster():
    async with folkmoot.open("memory://") as cluster:
        handle = cluster.map("m").watch(initial=True).on_change(lambda _: cluster.close())
        await until(lambda: handle.is_closed)
        assert cluster.state == "closed"


async def test_cancelling_the_block_cancels_the_call(cluster):
    async def hang(_):
        scope.cancel()
        await anyio.sleep_forever()

    with anyio.CancelScope() as scope:
        async with cluster.map("m").on_change(hang, initial=True) as handle:
            await anyio.sleep_forever()
    await until(handle._finished.is_set)
    assert handle.error is None


async def test_errors_are_reported(cluster):
    for function in (None, lambda: None, lambda change: (yield)):
        with pytest.raises(folkmoot.UsageError, match="callback"):
            cluster.map("m").on_change(function)
    handle = await cluster.map("m").on_change(print)
    with pytest.raises(folkmoot.ResourceTypeError):
        await cluster.counter("m").on_change(print)
    await cluster.delete("m")
    await until(lambda: handle.is_closed)
    assert isinstance(handle.error, folkmoot.ResourceDeleted)


@pytest.mark.slow
def test_callbacks_continue_after_failover_and_session_loss():
    changes, messages = [], []

    def receive(message):
        messages.append(message.value)
        raise asyncio.CancelledError  # as from awaiting a cancelled task

    async def follow():
        async with folkmoot.open() as cluster:
            await cluster.map("m").on_change(changes.append)
            await cluster.topic("t").on_message(receive)
            await anyio.sleep(45)

    async def main(sim):
        async def write(number):
            await cluster.map("m").set("k", number)
            await cluster.topic("t").publish(number)

        async with folkmoot.open() as cluster:
            process = sim.start(follow)
            await sim.sleep(3)
            sim.kill_leader()
            await write(1)
            await sim.sleep(3)
            sim.partition(process, seconds=25)
            await write(2)
            await sim.sleep(32)
            await write(3)
            await process

    simulate(main, seed=1)
    first, resync, last = changes
    assert (first.value, resync.snapshot, last.value, messages) == (1, {"k": 2}, 3, [1, 2, 3])


async def test_a_refused_second_callback_leaves_the_first_running():
    async with folkmoot.open("memory://") as cluster:
        watch, called = cluster.map("m").watch(), anyio.Event()
        async with watch.on_change(lambda _: called.set()):
            with pytest.raises(folkmoot.UsageError, match="entered before"):
                await watch.on_change(print)
            await cluster.map("m").set("k", 1)
            with anyio.fail_after(10):
                await called.wait()
