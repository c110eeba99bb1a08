"""`Queue.result()` and `Queue.join()` in the async API."""

import asyncio
import dataclasses
import datetime
from contextlib import AsyncExitStack
from typing import TypedDict

import anyio
import pytest

import folkmoot
from folkmoot.core.protocol.levels import PROGRAM_LEVEL, SERVING_LEVEL
from folkmoot.core.protocol.space_shortage import Shortage
from folkmoot.core.replica.cluster_space import ClusterSpace
from folkmoot.primitives.messaging import _kept_results
from folkmoot.primitives.messaging.queue_machine import QueueMachine
from folkmoot.primitives.messaging.task import not_stored
from folkmoot.testing import simulate
from tests.releases.old_store import announce_level, on_old_store
from tests.support.low_bounds import set_bound


@dataclasses.dataclass
class Page:
    title: str
    day: datetime.date


class Summary(TypedDict):
    page: Page
    words: int
    days: set[datetime.date]
    scan: bytes


PAGE = Page("news", datetime.date(2027, 1, 9))


@pytest.fixture
async def cluster():
    async with folkmoot.open("memory://") as cluster:
        yield cluster


async def missing(queue, job):
    with pytest.raises(folkmoot.NoResult, match=f"job {job} of queue 'q'") as caught:
        await queue.result(job)
    return caught.value


async def finish(queue, result):
    async with queue.take(timeout=0) as task:
        task.set_result(result)


@pytest.mark.parametrize(
    ("value", "kind"),
    [
        (None, None),
        ({"a": [1, "b"]}, None),
        ("long" * 10_000, str),
        (PAGE, Page),
        ({1: [PAGE]}, dict[int, list[Page]]),
        ({"a": [PAGE, None], "b": []}, dict[str, list[Page | None]]),
        ({"page": PAGE, "words": 3, "days": {PAGE.day}, "scan": b"\xff"}, Summary),
    ],
    ids=["none", "plain", "large", "class", "nested", "gaps", "mixed"],
)
@pytest.mark.parametrize("codec", [None, "json"])
async def test_a_result_is_what_the_last_attempt_returned(cluster, value, kind, codec):
    async def work(task):
        await anyio.sleep(1)
        if task.attempt == 1:
            task.set_result("from a failed attempt")
            raise ValueError
        return value

    queue = cluster.queue("q", int, codec=codec)
    async with cluster.queue("q", int).worker(work):
        job = await queue.put(1, keep_result=60)
        assert await queue.result(job, type=kind) == value
    assert await queue.result(job, timeout=0, type=kind) == value
    with pytest.raises(folkmoot.DecodeError):
        await queue.result(job, type=float)
    await anyio.sleep(70)
    assert (await missing(queue, job)).cause == "not_kept"


async def test_run_keeps_a_set_result_unless_its_function_returns_another(cluster):
    async def work(task):
        task.set_result("set")
        return task.value

    queue = cluster.queue("q")
    jobs = [await queue.put(value, keep_result=60) for value in (None, "returned")]
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(queue.run, work)
        assert [await queue.result(job) for job in jobs] == ["set", "returned"]
        tasks.cancel_scope.cancel()


@pytest.mark.parametrize("is_leased", [False, True])
async def test_a_transaction_stores_the_result_only_if_it_commits(cluster, is_leased):
    queue, lease = cluster.queue("q"), await cluster.lease(60) if is_leased else None
    async with cluster.transaction() as t:
        job = t.do(queue.put, 1, keep_result=60)
    task = await queue.obtain(lease=lease)
    task.set_result("done")

    async def commit(version):
        async with cluster.transaction() as t:
            t.do(task.release)
            t.do(queue.put, 2, keep_result=60)
            t.do(cluster.map("m").set, "k", 1, if_version=version)

    with pytest.raises(folkmoot.ConditionFailed):
        await commit(99)
    with pytest.raises(folkmoot.OperationTimeout):
        await queue.result(job.value, timeout=1)
    await commit(0)
    assert await queue.result(job.value) == "done"
    with pytest.raises(folkmoot.NotHeld, match="before that"):
        task.set_result("late")


async def bury(queue):
    await (await queue.obtain()).fail(is_hopeless=True, reason="no such film")


ENDINGS = {
    "dead": lambda queue, job: bury(queue),
    "discarded": lambda queue, job: queue.discard(job),
    "expired": lambda queue, job: anyio.sleep(10),
    "not_set": lambda queue, job: queue.get(),
    "not_stored": lambda queue, job: finish(queue, object()),
}


@pytest.mark.parametrize("cause", ENDINGS)
async def test_waiting_and_later_readers_learn_why_there_is_no_result(cluster, cause):
    async def end_soon():
        await anyio.sleep(1)
        await ENDINGS[cause](queue, job)

    queue = cluster.queue("q")
    job = await queue.put(1, expires=5, keep_result=60)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(end_soon)
        assert (await missing(queue, job)).cause == cause
    assert (await missing(queue, job)).cause == cause


async def test_a_retried_dead_letter_gets_a_result_and_a_dropped_one_does_not(cluster):
    queue = cluster.queue("q", dead_letters=1)
    first, second = [await queue.put(value, keep_result=60) for value in "ab"]
    await bury(queue)
    await bury(queue)
    assert (await missing(queue, first)).cause == "dropped"
    await anyio.sleep(100)
    assert (await missing(queue, second)).reason == "no such film"
    await queue.retry(second)
    await finish(queue, "at last")
    assert await queue.result(second) == "at last"


async def test_an_unusable_result_is_logged_and_its_job_runs_once(cluster, caplog):
    (cycle := []).append(cycle)
    results, runs = {"large": b"x" * (1 << 20), "object": object(), "cycle": cycle}, []

    async def work(task):
        runs.append(task.value)
        return results[task.value]

    queue = cluster.queue("q")
    async with queue.worker(work):
        await queue.put("object")
        await queue.join()
        assert not caplog.text
        errors = [await missing(queue, await queue.put(one, keep_result=60)) for one in results]
        await queue.join()
    assert runs == ["object", *results]
    assert {one.cause for one in errors} == {"not_stored"}
    assert "value_bytes_max" in errors[0].reason
    assert caplog.text.count("will not be stored") == 3


def test_a_reason_that_is_too_long_shows_that_it_was_cut():
    (_, short), (_, long) = (not_stored(text).args for text in ("no disk", "é" * 300))
    assert (short, long) == ("no disk", "é" * 97 + "...")


async def test_a_job_without_keep_result_and_a_missing_queue_are_not_waited_for(cluster):
    queue = cluster.queue("q")
    assert (await missing(queue, 7)).cause == "not_kept"
    await queue.join(timeout=0)
    assert not await cluster.exists("q")
    assert (await missing(queue, await queue.put(1))).cause == "not_kept"


async def test_a_duplicate_keeps_the_longer_time(cluster):
    queue = cluster.queue("q")
    [job] = {await queue.put(1, unique="u", keep_result=one) for one in (None, 10, 100, 20, None)}
    await finish(queue, "done")
    await anyio.sleep(90)
    assert await queue.result(job) == "done"


async def test_the_limit_on_results_refuses_puts_until_one_expires(cluster, monkeypatch):
    set_bound(monkeypatch, _kept_results, "RESULTS_MAX", 2)
    queue = cluster.queue("q", size=2)
    jobs = [await queue.put(value, keep_result=10) for value in "ab"]
    await finish(queue, "a")
    with pytest.raises(folkmoot.LimitExceeded, match="shorter keep_result"):
        await queue.put("c", keep_result=10)
    await queue.put("c", unique="u")
    with pytest.raises(folkmoot.LimitExceeded, match="shorter keep_result"):
        await queue.put("c", unique="u", keep_result=10)
    await finish(queue, "b")
    assert [await queue.result(job) for job in jobs] == ["a", "b"]
    await anyio.sleep(20)
    await queue.put("d", keep_result=10)


async def test_the_limit_on_bytes_refuses_puts_but_no_acknowledgement(cluster, monkeypatch):
    set_bound(monkeypatch, _kept_results, "RESULT_BYTES_MAX", 100)
    queue = cluster.queue("q")
    jobs = [await queue.put(value, keep_result=10) for value in "ab"]
    async with queue.take() as task:
        task.set_result("x" * 100)
        transaction = cluster.transaction()
        with pytest.raises(folkmoot.LimitExceeded, match="smaller results"):  # noqa: PT012
            async with transaction as t:
                t.do(task.release)
                t.do(queue.put, "c", keep_result=10)
    await finish(queue, "x" * 100)
    assert [await queue.result(job) for job in jobs] == ["x" * 100] * 2


def test_compaction_drops_the_value_of_a_deleted_job():
    args = [b"secret", 0, 0, "key", "unique", 0, 60]
    assert QueueMachine.trim("folkmoot_put_keeping", args, [0, 3])[1] == args
    assert QueueMachine.trim("folkmoot_put_keeping", args, [3])[1] == [b"", 0, 0, "", "", 0, 60]


async def test_deleting_the_queue_ends_the_waits(cluster):
    async def expect_deletion(wait, *args):
        with pytest.raises(folkmoot.ResourceDeleted):
            await wait(*args)

    queue = cluster.queue("q")
    job = await queue.put(1, keep_result=60)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(expect_deletion, queue.result, job)
        tasks.start_soon(expect_deletion, queue.join)
        await anyio.sleep(1)
        await cluster.delete("q")
    assert (await missing(cluster.queue("q"), job)).cause == "not_kept"


async def test_join_waits_for_delays_retries_and_the_successor_in_a_transaction(cluster):
    queue, done = cluster.queue("q", attempts=2), []

    async def work(task):
        await anyio.sleep(1)
        if task.value == "bad":
            raise ValueError
        done.append(task.value)
        if task.value:
            async with cluster.transaction() as t:
                t.do(task.release)
                t.do(queue.put, task.value - 1)

    await queue.put("bad")
    await queue.put(2, delay=30)
    async with queue.worker(work):
        for timeout in 0, 20:
            with pytest.raises(folkmoot.OperationTimeout, match="all jobs"):
                await queue.join(timeout=timeout)
        await queue.join()
        assert (done, len(await queue.dead())) == ([2, 1, 0], 1)


async def test_bad_arguments_are_refused(cluster):
    queue = cluster.queue("q")
    for keep_result in 0, -1, True, "long", float("inf"):
        with pytest.raises(folkmoot.UsageError, match="keep_result"):
            await queue.put(1, keep_result=keep_result)
    for job in None, "7", 0, 1 << 70:
        with pytest.raises(folkmoot.UsageError, match="job_id"):
            await queue.result(job)
    assert await queue.size() == 0


def test_an_older_feature_level_refuses_results_and_still_runs_jobs(monkeypatch):
    async def main(simulation):
        async with folkmoot.open(simulation.url) as cluster:
            queue = cluster.queue("q")
            with pytest.raises(folkmoot.FolkmootError, match="level 10"):
                await queue.put(1, keep_result=60)
            job = await queue.put(1)
            with pytest.raises(folkmoot.FolkmootError, match="level 10"):
                await queue.join()
            await finish(queue, "ignored")
            assert (await missing(queue, job)).cause == "not_kept"

    announce_level(monkeypatch, SERVING_LEVEL)
    simulate(main, seed=1)


@pytest.mark.parametrize("is_leased", [False, True])
async def test_a_full_disk_loses_a_large_result_but_not_the_acknowledgement(
    cluster, monkeypatch, is_leased
):
    queue, lease = cluster.queue("q"), await cluster.lease(60) if is_leased else None
    job = await queue.put(1, keep_result=60)
    async with queue.take(lease=lease) as task:
        task.set_result("x" * 2000)
        full = Shortage(1, 0, 1 << 20, is_spent=True)
        monkeypatch.setattr(
            ClusterSpace, "own_shortage", property(lambda _: full, lambda *_: None), raising=False
        )
    assert (await missing(queue, job)).reason == "a disk was full"


@pytest.mark.heavy
@pytest.mark.parametrize("seed", range(4))
def test_overlapping_callers_get_their_own_results_through_faults(seed):
    async def work(task):
        await asyncio.sleep(2)
        return [task.value] * 1000 if task.value % 2 else task.value

    async def serve():
        async with folkmoot.open() as cluster:
            await cluster.queue("q", attempts=0).worker(work, concurrency=2).wait(timeout=400)

    async def read(jobs):
        async with folkmoot.open() as cluster:
            queue = cluster.queue("q")
            return await asyncio.gather(queue.join(), *map(queue.result, jobs))

    async def main(simulation):
        async with folkmoot.open(simulation.url) as cluster:
            jobs = [await cluster.queue("q").put(n, keep_result=9999) for n in range(30)]
        simulation.start(serve)
        reader = simulation.start(read, jobs)
        simulation.disturb(40)
        assert await reader == [None, *([n] * 1000 if n % 2 else n for n in range(30))]

    simulate(main, seed=seed)


async def restrict(admin, who, action):
    directory = admin.client.directory
    await directory.command("set_rules", "client/admin", "", ["admin"], True)
    await directory.command("set_rules", who, "q", [action], True)
    await directory.command("enforce_rules", True)


def test_a_reader_needs_only_read_even_if_the_queue_is_removed_before_it_waits(monkeypatch):
    async def main(store):
        async def look_and_remove(*args):
            found = await look(*args)
            await admin.delete("q")
            return found

        async def connect(identity):
            with store.identity(identity):
                cluster = await stack.enter_async_context(store.open())
                await cluster.wait_ready()
                return cluster

        async with AsyncExitStack() as stack:
            admin = await connect("client/admin")
            await restrict(admin, "client/reader", "read")
            job = await admin.queue("q").put(1, keep_result=60)
            queue = (await connect("client/reader")).queue("q")
            with pytest.raises(folkmoot.OperationTimeout):
                await queue.result(job, timeout=1)
            await finish(admin.queue("q"), "done")
            assert await queue.result(job) == "done"
            await admin.queue("q").put(2)
            monkeypatch.setattr(folkmoot.Queue, "_look", look_and_remove)
            await (await connect("client/reader")).queue("q").join()

    look = folkmoot.Queue._look
    on_old_store(main, level=PROGRAM_LEVEL, servers=1)


def test_a_byte_quota_counts_results_and_refuses_only_puts():
    async def main(store):
        with store.identity("client/admin"):
            async with store.open() as cluster:
                await restrict(cluster, "client/admin", "write")
                await cluster.client.directory.command("set_quota", "client/admin", {"bytes": 1000})
                queue = cluster.queue("q")
                jobs = [await queue.put(value, keep_result=60) for value in "ab"]
                for _ in jobs:
                    await finish(queue, "x" * 1000)
                with pytest.raises(folkmoot.LimitExceeded, match="quota"):
                    await queue.put("c")
                assert [await queue.result(job) for job in jobs] == ["x" * 1000] * 2

    on_old_store(main, level=PROGRAM_LEVEL, servers=1)
