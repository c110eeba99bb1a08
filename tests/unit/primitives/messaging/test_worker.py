"""`Queue.worker()`, and how jobs end in the other forms."""

import asyncio
import signal
import sys
from contextlib import suppress
from functools import partial, wraps

import anyio
import pytest

import folkmoot
from folkmoot.client.resource import ResourceHandle
from folkmoot.primitives.messaging import worker_pool
from folkmoot.primitives.messaging.queue_machine import QueueMachine
from folkmoot.testing import simulate
from tests.support.polling import until


@pytest.fixture
async def jobs():
    async with folkmoot.open("memory://") as cluster:
        yield cluster.queue("jobs", int, attempts=1)


def in_virtual_time(test, *values):
    """Run `test(cluster, queue)`, and return the (value, attempts, reason) of each job left."""
    left = []

    async def main(_):
        async with folkmoot.open() as observer:
            queue = observer.queue("jobs", attempts=1)
            for value in values:
                await queue.put(value)
            async with folkmoot.open() as cluster:
                await test(cluster, cluster.queue("jobs", int))
            assert not (await queue.describe()).delivered
            left.extend(await queue.next(100) + await queue.dead())

    simulate(main)
    return [(one.value, one.attempts, one.reason) for one in left]


async def sleep(task):
    await anyio.sleep(task.value)


async def shielded(task):
    with anyio.CancelScope(shield=True):
        await sleep(task)


async def checking(task):
    with anyio.CancelScope(shield=True):
        await until(lambda: not task.held)


async def take(queue, function):
    async with queue.take() as task:
        await function(task)


@pytest.mark.heavy
@pytest.mark.parametrize("closes", ["worker", "cluster"])
def test_closing_gives_jobs_their_grace_and_takes_no_more(closes):
    async def test(cluster, queue):
        worker = await queue.worker(sleep, concurrency=3, grace=20).start()
        assert not await worker.wait(timeout=1)
        began = anyio.current_time()
        await (worker if closes == "worker" else cluster).close()
        assert 20 <= anyio.current_time() - began < 21
        assert await worker.wait()

    assert in_virtual_time(test, 2, 18, 99, 0) == [(99, 0, ""), (0, 0, "")]


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("options", "left"), [({"ttl": 2}, (99, 1, "exceeded ttl=2 s")), ({"grace": 1}, (99, 0, ""))]
)
def test_a_stopped_job_cleans_up_under_its_fence(options, left):
    async def test(cluster, queue):
        async def job(task):
            try:
                await sleep(task)
            finally:
                with anyio.CancelScope(shield=True):
                    await anyio.sleep(8)
                    await cluster.map("m").set("cleaned", True, fence=task)

        async with queue.worker(job, **options):
            await anyio.sleep(1)
        assert await cluster.map("m").get("cleaned")

    assert in_virtual_time(test, 99) == [left]


@pytest.mark.heavy
def test_stuck_jobs_are_replaced_up_to_a_limit(monkeypatch, caplog):
    monkeypatch.setattr(worker_pool, "REPLACED_MAX", 1)

    async def test(_, queue):
        async with queue.worker(shielded, ttl=1):
            for delay, dead, ready in (10, 0, 2), (2, 1, 1), (20, 2, 1), (20, 2, 0):
                await anyio.sleep(delay)
                found = await queue.describe()
                assert (found.dead, found.ready) == (dead, ready)

    assert in_virtual_time(test, 40, 40, 0) == [(40, 1, "exceeded ttl=1 s")] * 2
    assert "reduces its concurrency to 0" in caplog.text


@pytest.mark.heavy
@pytest.mark.parametrize("closes", ["worker", "cluster"])
def test_a_job_can_close_its_own_worker_or_cluster(closes):
    async def test(cluster, queue):
        async def job(task):
            await sleep(task)
            if task.value == 1:
                await (worker if closes == "worker" else cluster).close()

        worker = queue.worker(job, concurrency=2)
        assert await worker.wait(timeout=5)

    assert in_virtual_time(test, 1, 3) == ([] if closes == "worker" else [(1, 0, "")])


def test_a_worker_can_be_closed_during_a_hand_over():
    async def test(cluster, queue):
        worker = queue.worker(sleep, concurrency=2)
        await worker.wait(timeout=1)
        async with cluster.hand_over():
            with anyio.fail_after(5):
                await worker.close()

    assert in_virtual_time(test, 99) == [(99, 0, "")]


@pytest.mark.heavy
@pytest.mark.parametrize("form", [take, folkmoot.Queue.run])
@pytest.mark.parametrize("job", [sleep, checking])
def test_a_job_that_notices_a_close_is_put_back(form, job):
    async def test(cluster, queue):
        running = asyncio.create_task(form(queue, job))
        await anyio.sleep(1)
        await cluster.close()
        with suppress(folkmoot.FolkmootError):
            await running

    assert in_virtual_time(test, 3) == [(3, 0, "")]


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("error", "fails"),
    [
        (SystemExit(), False),
        (SystemExit(0), False),
        (SystemExit(2), True),
        (SystemExit("usage"), True),
        (ValueError("bad"), True),
        (BaseException("a timeout"), True),
        (folkmoot.ClosedError("another cluster"), True),
    ],
    ids=repr,
)
async def test_no_job_ends_its_worker(jobs, error, fails, caplog):
    done = []

    async def job(task):
        if task.value == 1:
            raise error
        done.append(task.value)

    async with jobs.worker(job):
        await jobs.put(1)
        await jobs.put(2)
        await until(lambda: done)
    assert [one.reason for one in await jobs.dead()] == [repr(error)] * fails
    assert (await jobs.size(), "has failed" in caplog.text) == (0, fails)


def exit_by_signal(code):
    def handler(*_):
        signal.signal(signal.SIGTERM, before)
        sys.exit(code)

    before = signal.signal(signal.SIGTERM, handler)
    signal.raise_signal(signal.SIGTERM)


async def work(queue, function):
    await queue.worker(function).wait()


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("form", "leave", "dead"),
    [
        *((form, partial(sys.exit, n), n) for form in (take, folkmoot.Queue.run) for n in (0, 1)),
        *((form, partial(exit_by_signal, 143), 0) for form in (take, folkmoot.Queue.run, work)),
        (work, partial(exit_by_signal, 0), 0),
    ],
)
async def test_an_exit_propagates_and_uses_an_attempt_if_the_job_failed(jobs, form, leave, dead):
    async def job(_):
        leave()

    await jobs.put(1)
    with pytest.raises(SystemExit):
        await form(jobs, job)
    found = await jobs.describe()
    assert (found.dead, found.ready) == (dead, 1 - dead)


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("form", "releases", "calls", "kept"),
    [
        (work, False, 0, 1),
        (folkmoot.Queue.run, False, 1, 1),
        (folkmoot.Queue.run, True, 1, 0),
        (take, False, 1, 1),
        (take, True, 1, 0),
    ],
)
def test_an_undecodable_job_is_never_dropped_silently(form, releases, calls, kept, caplog):
    seen = []

    async def job(task):
        seen.append(task.id)
        if releases:
            await task.release()

    async def test(_, queue):
        with anyio.move_on_after(2):
            await form(queue, job)

    left = in_virtual_time(test, "text")
    assert ["cannot be decoded" in reason for *_, reason in left] == [True] * kept
    assert (len(seen), "cannot be decoded" in caplog.text) == (calls, not releases)
    errors = [one.getMessage() for one in caplog.records if one.levelname == "ERROR"]
    assert [" --retry`" in one for one in errors] == [True] * kept


@pytest.mark.parametrize("form", [work, folkmoot.Queue.run])
async def test_the_wrong_kind_of_function_uses_no_attempt(jobs, form):
    await jobs.put(1)
    with pytest.raises(folkmoot.UsageError, match="async def"):
        await form(jobs, lambda _: None)
    assert [one.attempts for one in await jobs.next()] == [0]


@pytest.mark.parametrize("form", [work, folkmoot.Queue.run])
def test_the_next_take_is_issued_before_the_acknowledgement_leaves(form, monkeypatch):
    send, unsent = ResourceHandle.send, []

    def record(handle, operation, *args, **options):
        if operation.__name__ in ("take", "folkmoot_take"):
            unsent.append(len(handle.client.core.pipeline.outbox))
        return send(handle, operation, *args, **options)

    async def test(_, queue):
        with anyio.move_on_after(2):
            await form(queue, sleep)

    monkeypatch.setattr(ResourceHandle, "send", record)
    assert in_virtual_time(test, 0, 0, 0) == []
    assert unsent[1:] == [1, 1, 1]


@pytest.mark.heavy
@pytest.mark.parametrize("form", [work, folkmoot.Queue.run])
@pytest.mark.parametrize("is_noticed", [True, False])
def test_the_loop_continues_after_a_revoked_job_or_a_refused_acknowledgement(form, is_noticed):
    started = []

    async def test(_, queue):
        async def job(task):
            started.append((task.value, task.attempt))
            if task.value:
                queue._resource.send(QueueMachine.revoke, task.id, "bury", "revoked")
                if is_noticed:
                    await sleep(task)

        with anyio.move_on_after(5):
            await form(queue, job)

    assert [value for value, *_ in in_virtual_time(test, 99, 0)] == [99]
    assert started == [(99, 1), (0, 1)]


async def test_a_cancelled_run_acknowledges_its_job_and_starts_no_other(jobs):
    async def job(_):
        scope.cancel()

    await jobs.put(1)
    await jobs.put(2)
    with anyio.CancelScope() as scope:
        await jobs.run(job)
    assert [(one.value, one.attempts) for one in await jobs.next(9)] == [(2, 0)]


async def test_a_long_retry_delay_is_kept(cluster):
    queue = cluster.queue("jobs", retry_delay=86400)
    await queue.put(1)
    await (await queue.obtain()).fail()
    assert (await queue.delayed())[0].delay > 86000


async def test_messages_name_the_job_or_the_mistake(jobs):
    for name, value in ("concurrency", 0), ("concurrency", 10**6), ("ttl", 0), ("grace", -1):
        with pytest.raises(folkmoot.UsageError, match=name):
            jobs.worker(sleep, **{name: value})
    for count in -1, 0, 100_001:
        with pytest.raises(folkmoot.FolkmootError, match=r"\b1 \w+ 100000"):
            await jobs.configure(dead_letters=count)
    with pytest.warns(RuntimeWarning, match="never started"):
        jobs.worker(sleep)
    with pytest.raises(folkmoot.TaskTimeout, match="queue 'jobs' has no job ready"):
        await jobs.obtain(timeout=0)
    number = await jobs.put(1)
    async with jobs.take() as task:
        assert repr(task).startswith(f"<Task of job {number} in queue 'jobs', attempt 1, token")


async def test_a_regular_function_is_refused_before_it_runs(jobs):
    class Handler:
        async def __call__(self, job):
            pass

    for function in print, partial(print), lambda _: None:
        with pytest.raises(folkmoot.UsageError, match="is not async"):
            jobs.worker(function)
    for function in Handler(), Handler().__call__, partial(Handler()), partial(sleep):
        await jobs.worker(function).close()


async def test_leaving_the_block_reports_a_function_that_only_looked_async(jobs):
    await jobs.put(1)
    worker = jobs.worker(wraps(sleep)(lambda _: None))
    with pytest.raises(folkmoot.UsageError, match="async def"):
        async with worker:
            await until(lambda: worker.is_closed)
    assert [one.attempts for one in await jobs.next()] == [0]


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("options", "left"), [({"ttl": 2}, [(5, 1, "exceeded ttl=2 s")]), ({"grace": 1}, [])]
)
def test_a_late_job_that_noticed_nothing_is_acknowledged_only_after_grace(options, left):
    async def test(_, queue):
        async with queue.worker(shielded, **options):
            await anyio.sleep(1)

    assert in_virtual_time(test, 5) == left


@pytest.mark.parametrize("stop", ["ttl", pytest.param("break_lock", marks=pytest.mark.heavy)])
@pytest.mark.parametrize(
    "cancels", [pytest.param("never", marks=pytest.mark.heavy), "before the stop", "after the stop"]
)
def test_a_job_that_its_program_cancels_is_put_back_if_an_enclosing_block_stops(stop, cancels):
    """The job returns with its work undone, so an acknowledgement would lose it."""
    running, done = [], []

    async def job(task):
        running.append(asyncio.current_task())
        try:
            await sleep(task)
            done.append(task.value)
        except asyncio.CancelledError:
            await anyio.sleep(2)  # its cleanup ends after the stop

    async def lead(lock, queue):
        async with lock.hold(ttl=2 if stop == "ttl" else None), queue.worker(job, grace=10):
            try:
                await anyio.sleep_forever()
            finally:
                if cancels == "after the stop":
                    running[0].cancel()

    async def test(cluster, queue):
        leader = asyncio.create_task(lead(cluster.lock("sender"), queue))
        await until(lambda: running)
        await anyio.sleep(1)
        if cancels == "before the stop":
            running[0].cancel()
        await anyio.sleep(0.5)
        if stop == "break_lock":
            await cluster.lock("sender").break_lock()
        with pytest.raises(folkmoot.FolkmootError):
            await leader

    left = [value for value, _, _ in in_virtual_time(test, 5)]
    assert (done, left) == ([], [5])


@pytest.mark.heavy
def test_a_pause_begins_the_grace_and_takes_no_job_until_it_is_resumed():
    async def test(_, queue):
        async with queue.worker(sleep, concurrency=3, grace=5) as worker:
            await anyio.sleep(1)
            worker._pool.pause()
            await anyio.sleep(6)
            assert (await queue.size(), worker._pool.is_busy) == (1, False)
            worker._pool.resume()
            await anyio.sleep(6)

    assert in_virtual_time(test, 3, 9) == []


@pytest.mark.parametrize(("outage_s", "timeout_s"), [(2, 0.5), (30, None)], ids=["late", "expired"])
def test_a_job_whose_transaction_is_unanswered_may_have_been_acknowledged(
    caplog, outage_s, timeout_s
):
    async def worker(simulation):
        async def job(task):
            if task.attempt == 1:
                simulation.partition("worker", seconds=outage_s)
                async with cluster.transaction(timeout=timeout_s) as transaction:
                    transaction.do(task.release)

        async with folkmoot.open() as cluster:
            await cluster.queue("jobs").put(1)
            async with cluster.queue("jobs").worker(job):
                await anyio.sleep(60)

    async def main(simulation):
        await simulation.start(worker, simulation, name="worker")

    simulate(main)
    assert any("may have been acknowledged" in one for one in caplog.messages)
    assert "OutcomeUnknown" in next(one for one in caplog.messages if "been acknowledged" in one)
    assert "was not acknowledged" not in caplog.text
    assert "was lost: released" not in caplog.text
