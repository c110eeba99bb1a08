"""Watchers learn of every change to the holders, the size and the order of candidates."""

import anyio
import pytest

import folkmoot


async def next_of(changes):
    with anyio.fail_after(5):
        return await anext(changes)


async def test_keep_is_reported_before_the_grant_that_it_allows():
    async with folkmoot.open("memory://") as cluster, anyio.create_task_group() as tasks:
        pool = cluster.semaphore("pool", permits=3)
        grant = await pool.acquire(permits=3)
        async with pool.watch() as changes:
            tasks.start_soon(pool.acquire)
            await anyio.sleep(1)
            await pool.keep(grant, 3)
            await pool.keep(grant, 2)
            reduced, taken = await next_of(changes), await next_of(changes)
        assert reduced == folkmoot.Reduced(grant.token, 2, taken.revision)
        assert isinstance(taken, folkmoot.Taken)


async def test_a_downgrade_is_reported():
    async with folkmoot.open("memory://") as cluster:
        lock = cluster.read_write_lock("doc")
        grant = await lock.acquire_write()
        async with lock.watch() as changes:
            await lock.downgrade(grant)
            change = await next_of(changes)
        assert change == folkmoot.Reduced(grant.token, 1, change.revision)


@pytest.mark.parametrize("order", ["promote", "transfer_to"])
async def test_a_promotion_is_reported(order):
    async with folkmoot.open("memory://") as cluster:
        election = cluster.election("chief")
        for request in range(1, 4):
            number, _ = await election._resource.command("campaign", request, b"", 0, None)
        async with election.watch_candidates() as changes:
            assert await getattr(election, order)(number)
            change = await next_of(changes)
        assert change == folkmoot.CandidatePromoted(number, change.revision)


async def test_each_new_size_is_reported():
    async with folkmoot.open("memory://") as cluster, cluster.semaphore("pool").watch() as changes:

        async def next_size():
            while not isinstance(change := await next_of(changes), folkmoot.Resized):
                pass
            return change.size

        for permits in 2, 3:  # the first argument creates the semaphore, and the second binds it
            pool = cluster.semaphore("pool", permits=permits)
            await (await pool.acquire()).release()
            assert await next_size() == permits
        await pool.resize(3)
        await pool.resize(4)
        await pool.configure(permits=5)
        await pool.reset_settings()
        assert [await next_size() for _ in range(3)] == [4, 5, 3]
