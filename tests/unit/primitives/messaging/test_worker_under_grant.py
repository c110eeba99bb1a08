"""A worker that is started in a grant's block is stopped with that block."""

import threading

import anyio
import pytest

import folkmoot
import folkmoot.sync
from tests.support.polling import wait_until


class Job:
    """Runs until it is cancelled, and then cleans up for a second."""

    def __init__(self):
        self.began, self.is_running = anyio.Event(), False

    async def __call__(self, task):
        self.is_running = True
        self.began.set()
        try:
            await anyio.sleep_forever()
        finally:
            with anyio.CancelScope(shield=True):
                await anyio.sleep(1)
            self.is_running = False


async def in_a_block(worker):
    async with worker:
        await anyio.sleep_forever()


async def waited_for(worker):
    await worker.wait()


async def only_started(worker):
    await worker.start()


@pytest.mark.parametrize("use", [in_a_block, waited_for, only_started])
@pytest.mark.parametrize("ending", ["resign", "evict"])
async def test_a_leaders_worker_stops_with_the_leadership(use, ending, caplog):
    async with folkmoot.open("memory://") as cluster:
        queue, election, job = cluster.queue("jobs"), cluster.election("leader"), Job()
        await queue.put(1)
        worker = queue.worker(job)

        async def lead(term):
            await use(worker)

        async with election.campaign(on_elected=lead) as campaign:
            await job.began.wait()
            if ending == "resign":
                await campaign.close()
                assert not job.is_running or use is only_started
            else:
                await election.evict(await election.leader())
            assert await worker.wait(timeout=2)
        [again] = await queue.next()
    assert (job.is_running, again.attempts) == (False, 0)
    assert "'leader', which is ending" in caplog.text


async def test_a_lock_is_not_released_before_the_jobs_of_its_cancelled_worker_have_stopped():
    async with folkmoot.open("memory://") as cluster:
        queue, job = cluster.queue("jobs"), Job()
        await queue.put(1)
        async with cluster.lock("lock").hold():
            with anyio.move_on_after(1):
                await in_a_block(queue.worker(job))
            assert job.began.is_set()
            assert not job.is_running


async def test_a_worker_outlives_a_block_that_ends_normally():
    async with folkmoot.open("memory://") as cluster:
        queue, job = cluster.queue("jobs"), Job()
        async with cluster.lock("lock").hold():
            worker = await queue.worker(job).start()
        await queue.put(1)
        await job.began.wait()
        assert not worker.is_closed


@pytest.mark.parametrize("kind", ["queue", "schedule"])
def test_a_blocking_worker_stops_with_its_lock(kind):
    began, stopped = threading.Event(), []

    def job(grant):
        began.set()
        stopped.append(grant.lost.wait(10))

    with folkmoot.sync.open("memory://") as cluster:
        lock = cluster.lock("lock")
        cluster.queue("jobs").put(1)
        source = cluster.queue("jobs") if kind == "queue" else cluster.schedule("s", every=0.05)
        threading.Thread(target=lambda: began.wait(20) and lock.break_lock()).start()
        with pytest.raises(folkmoot.LockLost), lock.hold(), source.worker(job) as worker:
            assert worker.wait(timeout=5)
        assert wait_until(lambda: stopped) == [True]
        assert worker.is_closed
