"""Calls that name no grant, after another task has run the call that acquired it."""

import asyncio
import inspect
from unittest import mock

import pytest

import folkmoot
from tests.support.asyncio_only import anyio_backend  # noqa: F401


async def awaited(call):
    return await call


WRAPPERS = {
    "wait_for": lambda call: asyncio.wait_for(call, 5),
    "shield": asyncio.shield,
    "nested": lambda call: asyncio.wait_for(asyncio.shield(awaited(call)), 5),
}
CALLS = {
    "lock": ("lock", lambda _, lock: lock.acquire()),
    "lock, nowait": ("lock", lambda _, lock: lock.acquire_nowait()),
    "hold": ("lock", lambda _, lock: lock.hold().obtain()),
    "locks": ("lock", lambda cluster, _: cluster.locks("other", "r").obtain()),
    "wait_any": ("lock", lambda cluster, lock: cluster.wait_any(lock)),
    "permits": ("semaphore", lambda _, permits: permits.acquire()),
    "permits, nowait": ("semaphore", lambda _, permits: permits.acquire_nowait()),
    "drain": ("semaphore", lambda _, permits: permits.drain()),
    "read": ("read_write_lock", lambda _, lock: lock.acquire_read()),
    "write": ("read_write_lock", lambda _, lock: lock.acquire_write()),
}


@pytest.mark.heavy
@pytest.mark.parametrize("case", CALLS)
async def test_the_task_that_created_the_call_extends_and_releases(cluster, case):
    kind, call = CALLS[case]
    proxy = getattr(cluster, kind)("r")
    for wrap in WRAPPERS.values():
        result = await wrap(call(cluster, proxy))
        if case == "locks":
            await result["other"].release()
        grant = result["r"] if case == "locks" else result[1] if case == "wait_any" else result
        await proxy.extend(None, 60)
        await proxy.release()
        assert not grant.held


async def test_keep_and_downgrade_find_the_grant(cluster):
    permits, lock = cluster.semaphore("s", permits=3), cluster.read_write_lock("rw")
    grant = await asyncio.shield(permits.acquire(3))
    await permits.keep(None, 1)
    assert grant.part == 1
    await asyncio.shield(lock.acquire_write())
    await lock.downgrade()
    assert (await lock.acquire_read(timeout=0)).held


async def test_the_task_that_runs_the_call_can_still_release(cluster):
    lock = cluster.lock("l")

    async def use(call):
        grant = await call
        await lock.release()
        return grant

    assert not (await asyncio.create_task(use(lock.acquire()))).held


async def test_a_waiter_that_timed_out_cannot_release_the_holders_grant(cluster):
    lock = cluster.lock("l")

    async def hold():
        return await asyncio.wait_for(lock.acquire(), 5)

    grant = await asyncio.create_task(hold())
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(lock.acquire(), 0.01)
    with pytest.raises(folkmoot.NotHeld, match=r"still held.*grant\.release\(\).*mutex"):
        await lock.release()
    assert grant.held


async def test_a_stale_holder_cannot_release_its_successors_grant(cluster):
    lock = cluster.lock("l")
    await asyncio.shield(lock.acquire())
    await lock.break_lock()
    with pytest.raises(folkmoot.NotHeld, match="nor does any other"):
        await lock.release()

    async def hold():
        return await lock.acquire()

    successor = await asyncio.create_task(hold())
    with pytest.raises(folkmoot.NotHeld, match="still held"):
        await lock.release()
    assert successor.held


async def test_acquire_behaves_like_any_coroutine_function(cluster):
    lock = cluster.lock("l")
    for method in (lock.acquire, lock.acquire_nowait, cluster.semaphore("s").acquire):
        assert inspect.iscoroutinefunction(method)
        call = method()
        assert inspect.iscoroutine(call)
        assert call.__name__ == method.__name__
        call.close()  # without a warning that something else was never awaited
    await (await asyncio.create_task(lock.acquire())).release()
    await mock.create_autospec(folkmoot.Lock, instance=True).acquire_nowait()
    with pytest.raises(TypeError, match="nonsense"):
        lock.acquire_nowait(nonsense=1)
    with pytest.raises(TypeError, match="blocking"):
        lock.acquire(blocking=False)


@pytest.mark.real_time
async def test_a_thread_without_a_loop_can_create_the_call(cluster):
    lock, loop = cluster.lock("l"), asyncio.get_running_loop()
    grant = await asyncio.to_thread(
        lambda: asyncio.run_coroutine_threadsafe(lock.acquire(), loop).result(5)
    )
    assert grant.held
