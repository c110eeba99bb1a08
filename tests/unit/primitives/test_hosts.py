"""Pauses, default timeouts, task groups and shutdown, as applications meet them."""

import asyncio
from contextlib import AsyncExitStack, suppress

import anyio
import pytest

import folkmoot
from folkmoot.testing import simulate
from tests.support.primitives.simulated import pause, run

pytestmark = pytest.mark.slow


async def add_in_transaction(cluster):
    async with cluster.transaction() as transaction:
        transaction.do(cluster.counter("n").add)


async def add_under_lock(cluster):
    async with cluster.lock("l") as held:
        await cluster.counter("n").add(fence=held)


async def add_while_watching(cluster):
    async with cluster.counter("n").watch() as changes:
        await cluster.counter("n").add()
        assert not isinstance(await anext(changes), folkmoot.Resync)


@pytest.mark.rotating
@pytest.mark.parametrize(
    "add", [lambda c: c.counter("n").add(), add_in_transaction, add_under_lock, add_while_watching]
)
async def test_the_call_after_a_pause_uses_a_new_session(cluster, add):
    await cluster.counter("n").add()
    before = cluster.client.session_id
    pause(cluster)
    await add(cluster)
    assert await cluster.counter("n").get() == 2
    assert cluster.client.session_id != before


@pytest.mark.rotating
@pytest.mark.parametrize("hold", [lambda c: c.lock("l"), lambda c: c.group("g").join(1)])
async def test_a_write_after_a_pause_fails_if_something_was_held(cluster, hold):
    with suppress(folkmoot.LockLost, folkmoot.SessionExpired):
        async with hold(cluster):
            pause(cluster)
            await cluster.counter("n").add()
    assert await cluster.counter("n").add() == 1


async def test_a_block_that_outlives_its_session_does_not_write_in_the_next(cluster):
    with suppress(folkmoot.LockLost):
        async with cluster.lock("l"):
            with anyio.CancelScope(shield=True):  # as while it waits for a worker thread
                pause(cluster)
                await cluster.counter("n").get()
            await cluster.counter("n").add()
    assert await cluster.counter("n").add() == 1


def test_the_default_timeout_limits_requests_but_not_waits():
    async def main(simulation):
        config = folkmoot.ClientConfig(operation_timeout_s=1)
        async with folkmoot.open(config=config) as cluster, cluster.map("m").watch() as changes:
            simulation.partition(1)
            simulation.partition(2)
            await anyio.sleep(10)
            waits = asyncio.gather(
                anext(changes), cluster.lock("l").acquire(), cluster.locks("a", "b").obtain()
            )
            flags = cluster.map("m")
            for request, limit_s in [
                (flags.get("k"), 1),
                (flags.set("k", 1), 1),
                (flags.items(), 1),
                (add_in_transaction(cluster), 1),
                (flags.set("k", 1, timeout=3), 3),
            ]:
                began = simulation.time
                with pytest.raises(folkmoot.OperationTimeout):
                    await request
                assert simulation.time - began == pytest.approx(limit_s, abs=0.1)
            simulation.heal()
            assert all(await waits)

    simulate(main, seed=1)


async def handle_a_failed_task_group():
    async def fail():
        raise ValueError

    with suppress(ExceptionGroup):
        async with asyncio.TaskGroup() as group:
            group.create_task(fail())


@pytest.mark.parametrize("kind", ["election", "queue", "schedule"])
def test_run_survives_a_loss_after_a_failed_task_group(kind):
    async def program(a, b):
        tokens = []

        async def work(grant):
            await handle_a_failed_task_group()
            tokens.append(grant.token)
            await anyio.sleep_forever()

        await b.queue("q").put(1)
        proxy = {
            "election": a.election("e"),
            "queue": a.queue("q"),
            "schedule": a.schedule("s", every=1),
        }
        task = asyncio.create_task(proxy[kind].run(work))
        await anyio.sleep(2)
        pause(a)
        await anyio.sleep(4)
        assert len(tokens) == 2
        task.cancel()
        await asyncio.wait([task], timeout=1)
        assert task.cancelled()

    run(program)


def test_a_cancellation_survives_a_loss_during_its_cleanup():
    async def program(a, b):
        async def work(_):
            try:
                await anyio.sleep_forever()
            finally:
                await anyio.sleep(10)

        task = asyncio.create_task(a.election("e").run(work))
        await anyio.sleep(1)
        task.cancel()
        await b.election("e").evict(await b.election("e").leader())
        await asyncio.wait([task], timeout=1)
        assert task.cancelled()

    run(program)


def test_closing_costs_a_running_job_no_attempt():
    async def program(a, b):
        queue = a.queue("q", attempts=1)
        await queue.put("job")
        async with folkmoot.open() as worker:
            await worker.queue("q").obtain()
        assert (await queue.obtain(timeout=1)).attempt == 1

    run(program)


def test_a_block_that_another_task_leaves_releases_its_lock():
    async def program(a, b):
        stack = AsyncExitStack()
        await asyncio.create_task(stack.enter_async_context(a.lock("l")))
        with pytest.raises(folkmoot.UsageError, match="another"):
            await asyncio.create_task(stack.aclose())
        assert (await b.lock("l").acquire(timeout=1)).held

    run(program)


async def test_a_second_acquire_waits_for_a_grant_that_was_handed_on(caplog):
    async with folkmoot.open("memory://") as cluster, anyio.create_task_group() as tasks:
        first = await cluster.lock("l").acquire()
        tasks.start_soon(first.release)
        assert (await cluster.lock("l").acquire()).token > first.token
    assert "which this task or thread acquired earlier" in caplog.text


def test_a_member_of_a_deleted_group_cannot_return_by_an_update():
    """Nothing would remove it when its block ends."""

    async def program(a, b):
        async with a.group("g").join(1) as me:
            await a.delete("g")
            me._resource.target.deleted = False  # as if a request by name had created it again
            me._resource.target.forget()
            with pytest.raises(folkmoot.ResourceDeleted):
                await me.update(2)
        assert not await b.group("g").members()

    run(program)


@pytest.mark.rotating
@pytest.mark.parametrize("add", [lambda c: c.counter("n").add(), add_in_transaction])
@pytest.mark.parametrize("noticed_by", ["write", "check", "acquire"])
async def test_a_lost_bare_grant_is_reported_before_its_acquirer_writes(cluster, add, noticed_by):
    grant = await cluster.lock("l").acquire()
    pause(cluster)
    await cluster.counter("n").get()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(add, cluster)  # other tasks are unaffected
    if noticed_by == "write":
        with pytest.raises(folkmoot.SessionExpired, match="the lock 'l'"):
            await add(cluster)
    elif noticed_by == "check":
        assert not grant.held
    else:
        await cluster.lock("l").acquire()
    assert await cluster.counter("n").add() == 2
    assert not cluster.client.unreported
