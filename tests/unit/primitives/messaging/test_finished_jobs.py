"""A finished job is acknowledged, whatever its own task groups have done."""

import asyncio
from contextlib import suppress

import anyio
import pytest

import folkmoot

pytestmark = pytest.mark.folkmoot(seeds=1)


@pytest.fixture
def anyio_backend():
    return "asyncio"


async def in_worker(queue, job):
    async with queue.worker(job):
        await asyncio.sleep(100)


async def in_child_task(queue, job):
    async def consume():
        async with queue.take() as task:
            await job(task)

    with anyio.CancelScope(shield=True):
        await asyncio.create_task(consume())


@pytest.mark.parametrize("run", [in_worker, in_child_task])
@pytest.mark.parametrize("fails_after_s", [None, 0.5, 1.5])
async def test_a_job_that_catches_its_task_groups_failure_runs_once(
    folkmoot_simulation, fails_after_s, run
):
    async def fail():
        await asyncio.sleep(fails_after_s)
        raise KeyError

    async def job(_):
        with anyio.CancelScope(shield=True):
            with suppress(ExceptionGroup):
                async with asyncio.TaskGroup() as group:
                    if fails_after_s:
                        group.create_task(fail())
            await asyncio.sleep(2)
        finished.append(1)

    finished = []
    async with folkmoot.open() as cluster:
        await (queue := cluster.queue("q")).put(1)
        with suppress(folkmoot.LockLost):
            async with cluster.lock("x").hold(ttl=1):
                await run(queue, job)
        assert (finished, await queue.size()) == ([1], 0)
