"""An abandoned async generator gives up its grant, and a block that is still reachable keeps it."""

import asyncio
import gc
import math
from contextlib import AsyncExitStack
from itertools import pairwise
from types import SimpleNamespace

import anyio
import pytest

import folkmoot
from folkmoot.primitives.grants import abandoned

pytestmark = pytest.mark.folkmoot(seeds=1)


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture(autouse=True)
def collector(monkeypatch):
    """Stand in for `gc`, which a simulation disables, and record the forced collections."""

    def now():
        return asyncio.get_running_loop().time()

    def collect():
        fake.times.append(now())
        gc.collect()

    fake = SimpleNamespace(
        isenabled=lambda: True, get_threshold=gc.get_threshold, collect=collect, times=[]
    )
    monkeypatch.setattr(abandoned, "gc", fake)
    monkeypatch.setattr(abandoned, "real_time", SimpleNamespace(monotonic=now))
    monkeypatch.setattr(abandoned.GcTrigger, "allowed_at", -math.inf)
    return fake


async def rows(*blocks):
    async with AsyncExitStack() as stack:
        for block in blocks:
            await stack.enter_async_context(block)
        while True:
            yield


async def abandon(make_generator, ending=ValueError):
    """Read one item in a task that then ends, and leave the generator in a reference cycle."""

    async def read():
        cycle = [make_generator()]
        cycle.append(cycle)
        await anext(cycle[0])
        if ending:
            raise ending

    await asyncio.gather(read(), return_exceptions=True)


BLOCKS = {
    "lock": lambda cluster: [cluster.lock("x")],
    "semaphore": lambda cluster: [cluster.semaphore("x", permits=1).hold()],
    "election": lambda cluster: [cluster.election("x").lead()],
    "queue": lambda cluster: [cluster.queue("x").take()],
    "cursor": lambda cluster: [cluster.topic("x").cursor("reader")],
    "transaction": lambda cluster: [cluster.lock("x"), cluster.transaction()],
}


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("kind", "ending"),
    [*((kind, ValueError) for kind in BLOCKS), ("lock", None), ("lock", asyncio.CancelledError)],
)
async def test_an_abandoned_generator_gives_up_its_grant_with_one_warning(
    folkmoot_simulation, kind, ending, caplog
):
    async with folkmoot.open() as cluster:
        if kind == "queue":
            await cluster.queue("x").put(1)
        await abandon(lambda: rows(*BLOCKS[kind](cluster)), ending)
        async with asyncio.timeout(5), BLOCKS[kind](cluster)[0]:
            gc.collect()
    (warning,) = caplog.messages
    assert "'x' has ended inside the block" in warning


async def test_an_abandoned_generator_revokes_its_lease(folkmoot_simulation, caplog):
    async with folkmoot.open() as cluster:
        lease = await cluster.lease(60)
        await cluster.lock("x").acquire(lease=lease)
        await abandon(lambda: rows(lease))
        await asyncio.sleep(3)
        assert (await cluster.lock("x").describe()).holder is None
    assert "has ended inside the block" in caplog.text


async def test_a_block_that_another_task_continues_keeps_its_grant(folkmoot_simulation, collector):
    async with folkmoot.open() as cluster:
        lock, stack = cluster.lock("x"), AsyncExitStack()
        grant = await asyncio.create_task(stack.enter_async_context(lock))
        await asyncio.sleep(3)
        assert collector.times
        assert grant.held
        with pytest.raises(folkmoot.UsageError, match="left in another"):
            await stack.aclose()
        await lock.acquire(timeout=1)


async def test_a_loss_cancels_the_children_of_a_block_whose_task_has_ended(folkmoot_simulation):
    async def child():
        try:
            await anyio.sleep_forever()
        finally:
            stopped.set()

    async def enter():
        await cluster.lock("x").hold().__aenter__()
        (await anyio.create_task_group().__aenter__()).start_soon(child)

    async with folkmoot.open() as cluster:
        stopped = asyncio.Event()
        await asyncio.create_task(enter())
        await cluster.lock("x").break_lock()
        await asyncio.wait_for(stopped.wait(), 1)


@pytest.mark.heavy
async def test_collections_are_30_seconds_apart_in_a_process(folkmoot_simulation, collector):
    async with folkmoot.open() as first, folkmoot.open() as second:
        for number, cluster in enumerate([first, second] * 2):
            await asyncio.create_task(cluster.lock(f"x{number}").hold().__aenter__())
        await asyncio.sleep(70)
    assert len(collector.times) == 3
    assert all(later - earlier >= 30 for earlier, later in pairwise(collector.times))


@pytest.mark.parametrize(("name", "value"), [("isenabled", False), ("get_threshold", (0, 10, 10))])
async def test_a_disabled_collector_is_not_run(folkmoot_simulation, collector, name, value, caplog):
    setattr(collector, name, lambda: value)
    async with folkmoot.open() as cluster:
        await asyncio.create_task(cluster.lock("x").hold().__aenter__())
        await asyncio.sleep(5)
    assert not collector.times
    assert "the lock 'x' has ended inside the block" in caplog.text


@pytest.mark.heavy
@pytest.mark.parametrize("ending", ["returns", "raises", "hangs"])
async def test_a_job_that_abandons_a_generator_frees_its_grant_and_spares_the_worker(
    folkmoot_simulation, ending, caplog
):
    async def job(task):
        ran.append(task.value)
        if task.value == "first":
            cycle = [rows(cluster.lock("x"))]
            cycle.append(cycle)
            await anext(cycle[0])
            await asyncio.sleep(100 * (ending == "hangs"))
            assert ending != "raises", "a mistake"

    async with folkmoot.open() as cluster:
        ran, queue = [], cluster.queue("jobs", attempts=1)
        await queue.put("first")
        await queue.put("second")
        async with queue.worker(job, ttl=0.5):
            await asyncio.sleep(1)
            for record in caplog.records:
                record.exc_info = record.args = None  # pytest keeps these, and so the generator
            await cluster.lock("x").acquire(timeout=4)
    assert ran == ["first", "second"]
    assert caplog.text.count("'x' has ended inside the block") == 1
    assert ("a mistake" in caplog.text) == (ending == "raises")
    assert "RuntimeError" not in caplog.text


async def test_a_leader_that_abandons_a_generator_frees_its_grant(folkmoot_simulation):
    async def lead(_):
        async for _ in rows(cluster.lock("x")):
            await anyio.sleep_forever()

    async with folkmoot.open() as cluster:
        async with cluster.election("e").campaign(on_elected=lead) as campaign:
            await campaign.wait_elected()
            await asyncio.sleep(1)
        assert campaign.error is None
        await cluster.lock("x").acquire(timeout=4)
