"""Each job starts from a fresh context, and cancelling one job ends only that attempt."""

import asyncio
from contextlib import suppress
from contextvars import ContextVar, copy_context

import anyio
import pytest

import folkmoot
import folkmoot.sync
from tests.contracts.grants.runtimes import Tasks, Threads, drive, result

TENANT = ContextVar("tenant", default=None)
on_asyncio = pytest.mark.parametrize("anyio_backend", ["asyncio"])
each_loop = pytest.mark.parametrize("loop", ["worker", "run"])
each_kind = pytest.mark.parametrize("kind", ["queue", "schedule"])


async def source_of(cluster, kind):
    if kind == "schedule":
        return cluster.schedule("jobs", every=0.1)
    for number in range(2):
        await result(cluster.queue("jobs").put(number))
    return cluster.queue("jobs")


async def tenants(runtime, cluster, kind, loop):
    """Return the tenant at the start and at the end of two jobs."""
    seen, source = [], await source_of(cluster, kind)

    @runtime.function
    async def job(_):
        before = TENANT.get()
        TENANT.set("job")
        await runtime.sleep(0.001)
        seen.append((before, TENANT.get()))
        if loop == "run" and len(seen) == 2:
            raise EOFError

    TENANT.set("starter")
    if loop == "run":
        with suppress(EOFError):
            await result(source.run(job, ends_on_error=True))
    else:
        await runtime.within(source.worker(job), lambda _: runtime.until(lambda: len(seen) >= 2))
    return seen[:2]


@pytest.mark.heavy
@each_kind
@each_loop
async def test_an_async_job_starts_with_the_context_of_its_starter(kind, loop):
    async with folkmoot.open("memory://") as cluster:
        assert await tenants(Tasks(None), cluster, kind, loop) == [("starter", "job")] * 2


@each_kind
@each_loop
def test_a_blocking_job_starts_with_the_context_of_its_thread(kind, loop):
    with folkmoot.sync.open("memory://") as cluster:
        seen = copy_context().run(drive, tenants(Threads(), cluster, kind, loop))
    assert seen == [("starter" if loop == "run" else None, "job")] * 2


@each_kind
@pytest.mark.folkmoot(seeds=1)
@on_asyncio
async def test_cancelling_a_job_ends_only_that_attempt(folkmoot_simulation, kind, caplog):
    attempts = []

    async def job(grant):
        attempts.append(getattr(grant, "attempt", 1))
        if len(attempts) == 1:
            asyncio.current_task().cancel()
            await anyio.sleep_forever()

    async with folkmoot.open() as cluster:
        await cluster.wait_ready()
        async with (await source_of(cluster, kind)).worker(job) as worker:
            await asyncio.sleep(3)
            assert not worker.is_closed
    assert attempts[:3] == [1, 1, 1]
    assert caplog.text.count("was cancelled, and the worker continues") == 1


def test_cancelling_all_tasks_stops_the_worker(caplog):
    async def main():
        async def job(_):
            began.set()
            await anyio.sleep_forever()

        async with folkmoot.open("memory://") as cluster:
            began = asyncio.Event()
            worker = await (await source_of(cluster, "queue")).worker(job, concurrency=3).start()
            await began.wait()
            for task in asyncio.all_tasks() - {asyncio.current_task()}:
                task.cancel()
            assert await worker.wait(timeout=20)

    asyncio.run(main())
    assert "worker continues" not in caplog.text


@pytest.mark.heavy
@pytest.mark.folkmoot(seeds=1)
@on_asyncio
async def test_a_job_that_is_always_cancelled_does_not_starve_others(folkmoot_simulation, caplog):
    runs = []

    async def job(task):
        runs.append((task.value, task.attempt))
        if task.value == "hangs":
            asyncio.current_task().cancel()
            await anyio.sleep_forever()

    async with folkmoot.open() as cluster:
        queue = cluster.queue("jobs", attempts=2)
        first, _ = await queue.put("hangs"), await queue.put("next")
        async with queue.worker(job):
            await asyncio.sleep(8)
    assert runs == [("hangs", 1), ("hangs", 1), ("next", 1), ("hangs", 2)]
    assert f"job {first} of {queue!r} (attempt 2) was cancelled" in caplog.text


@pytest.mark.folkmoot(seeds=1)
@on_asyncio
async def test_a_job_does_not_inherit_a_swallowed_cancellation(folkmoot_simulation):
    counts = []

    async def job(_):
        counts.append(asyncio.current_task().cancelling())
        asyncio.current_task().cancel()
        with suppress(asyncio.CancelledError):
            await anyio.sleep_forever()

    async with folkmoot.open() as cluster, (await source_of(cluster, "queue")).worker(job):
        await asyncio.sleep(1)
    assert counts == [0, 0]
