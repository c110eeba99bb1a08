"""Dead letters are kept; unique and expiring jobs; pauses; and arguments that are refused."""

import anyio
import pytest

import folkmoot
import folkmoot.sync
from folkmoot.primitives.messaging import queue_jobs
from folkmoot.primitives.messaging.queue_machine import QueueMachine
from folkmoot.server.reports import queues
from folkmoot.testing import MachineHarness
from tests.support.low_bounds import set_bound


@pytest.fixture
async def cluster():
    async with folkmoot.open("memory://") as cluster:
        yield cluster


@pytest.fixture
def _few_dead_letters(monkeypatch):
    set_bound(monkeypatch, queue_jobs, "DEAD_MAX", 2)
    set_bound(monkeypatch, queue_jobs, "DEAD_SETTING_MAX", 4)
    monkeypatch.setattr(queues, "DEAD_WARNED", 2)
    monkeypatch.setattr(queues, "DEAD_REFUSED", 4)


async def bury(queue, count):
    for number in range(count):
        await queue.put(number)
    for _ in range(count):
        await (await queue.obtain()).fail(is_hopeless=True)


async def warnings(cluster):
    return [one.text for one in await queues.diagnose_queues(cluster.client.admin) if one.state]


@pytest.mark.usefixtures("_few_dead_letters")
async def test_a_queue_refuses_new_jobs_instead_of_deleting_dead_letters(cluster, caplog):
    queue = cluster.queue("q", size=3)
    await bury(queue, 3)
    assert "refuses new jobs at" in caplog.text
    assert await warnings(cluster) == [
        "queue 'q' has 3 dead letter(s), and will refuse new jobs at 4"
    ]
    await bury(queue, 3)
    dead = await queue.dead()
    assert len(dead) == 6
    assert await warnings(cluster) == ["queue 'q' has 6 dead letter(s), and refuses new jobs"]
    with pytest.raises(folkmoot.LimitExceeded, match="6 dead letters: retry or discard") as refusal:
        await queue.put("new")
    assert "size" not in str(refusal.value)
    for job in dead[:3]:
        assert await queue.retry(job)
    assert await queue.get() == 0
    await queue.put("new")


@pytest.mark.usefixtures("_few_dead_letters")
@pytest.mark.parametrize("is_configured", [False, True])
async def test_an_explicit_limit_drops_dead_letters_even_at_the_former_default(
    cluster, is_configured
):
    queue = cluster.queue("q") if is_configured else cluster.queue("q", dead_letters=2)
    if is_configured:
        await queue.configure(dead_letters=2)
    await bury(queue, 5)
    status = await queue.status()
    assert (status.dead, status.dropped, status.dead_max) == (2, 3, 2)


@pytest.mark.usefixtures("_few_dead_letters")
def test_version_3_still_drops_dead_letters():
    harness = MachineHarness(QueueMachine)
    harness.version = 3
    assert "dead_letters" not in harness.command(1, "folkmoot_configure", {"dead_letters": 2})
    for harness.version, added, kept in (3, 3, 2), (4, 2, 4):
        for _ in range(added):
            harness.command(1, "put", b"job")
            harness.command(1, "nack", harness.command(1, "take", 1)[0], 0, True)
        assert harness.query(1, "describe")["dead"] == kept


async def test_unique_counts_only_waiting_jobs(cluster):
    queue = cluster.queue("q", size=2)
    first = await queue.put("a", unique="u", delay=5)
    assert await queue.put("delayed", unique="u") == first
    await anyio.sleep(6)
    assert await queue.put("ready", unique="u") == first
    task = await queue.obtain()
    second = await queue.put("during the run", unique="u")
    assert await queue.put("the queue is full", unique="u") == second != first
    await task.fail(is_hopeless=True)
    assert await queue.get() == "during the run"
    assert await queue.put("beside a dead letter", unique="u") > second


async def test_unique_works_in_a_transaction(cluster):
    queue, flags = cluster.queue("q"), cluster.map("flags")
    first = await queue.put(0, unique="old")
    async with cluster.transaction() as t:
        outcomes = [t.do(queue.put, 1, unique=key) for key in ("old", "new", "new")]
        t.do(flags.set, "done", True)
    old, new, again = (one.value for one in outcomes)
    assert (old, again, await queue.size(), await flags.get("done")) == (first, new, 2, True)


async def test_an_expired_job_is_counted_and_reported_but_never_run(cluster, caplog):
    queue = cluster.queue("q")
    await queue.put("late", expires=5, key="k", unique="u")
    await queue.put("in time", expires=60, key="k")
    await anyio.sleep(6)
    await (await queue.obtain()).fail(delay=100)
    assert await queue.get() == "in time"  # a retry does not expire
    assert (await queue.status()).expired == 1
    assert "'q' deleted 1 job(s) that expired" in caplog.text
    assert (await cluster.client.admin("metrics"))["jobs_expired"] == 1
    assert await warnings(cluster) == ["queue 'q' has deleted 1 job(s) that did not start in time"]


async def test_an_abandoned_queue_is_removed_once_its_jobs_have_expired(cluster):
    await cluster.queue("reply").put("unread", expires=100)
    await anyio.sleep(90)
    assert [one.name for one in await cluster.resources()] == ["reply"]
    await anyio.sleep(90)
    assert not await cluster.resources()
    assert (await cluster.client.admin("metrics"))["jobs_expired"] == 1


async def test_a_job_that_has_started_does_not_expire_when_it_is_put_back(cluster):
    queue = cluster.queue("q")
    await queue.put("half done", expires=5)
    task = await queue.obtain()
    await anyio.sleep(6)
    await task.put_back()
    await anyio.sleep(1)
    assert await queue.get(timeout=1) == "half done"


async def test_a_duplicate_without_an_expiry_keeps_the_waiting_job_from_expiring(cluster):
    queue = cluster.queue("q")
    first = await queue.put("old", unique="u", expires=5)
    assert await queue.put("new", unique="u") == first
    await anyio.sleep(6)
    assert await queue.get(timeout=1) == "old"


async def test_a_duplicate_keeps_the_later_expiry(cluster):
    queue = cluster.queue("q")
    first = await queue.put("old", unique="u", expires=10)
    await queue.put("behind")
    for expires in 10, 10, 1:
        await anyio.sleep(4)
        assert await queue.put("new", unique="u", expires=expires) == first
    await anyio.sleep(5)
    task = await queue.obtain()
    assert (task.id, task.value) == (first, "old")
    await queue.put("other", unique="v", expires=5)
    await queue.put("other", unique="v", expires=8)
    await anyio.sleep(9)
    assert (await queue.status()).expired == 1


def test_a_postponed_expiry_survives_a_restart():
    harness = MachineHarness(QueueMachine)
    for expires_ms in 5, 10, 20:
        harness.command(1, "folkmoot_put", b"a", 0, 0, "", "u", expires_ms)
        harness.restart()
    harness.advance(19)
    assert harness.machine.stored_bytes
    harness.advance(1)
    assert not harness.machine.stored_bytes


def test_a_job_whose_deadline_fires_late_is_neither_run_nor_a_duplicate():
    harness = MachineHarness(QueueMachine, thorough=False)
    first = harness.command(1, "folkmoot_put", b"a", 0, 0, "", "u", 5)
    harness.time += 5  # as when thousands of other deadlines come first
    assert not harness.command(1, "take", 1, False)[0]
    assert harness.command(1, "folkmoot_put", b"b", 0, 0, "", "u", 0) != first


async def test_a_pause_lets_running_jobs_finish_and_starts_no_other(cluster):
    queue, done = cluster.queue("q"), []

    async def job(task):
        await anyio.sleep(2)
        done.append(task.value)

    await queue.put(1)
    async with queue.worker(job, concurrency=2):
        await anyio.sleep(1)
        assert [await queue.pause(), await queue.pause()] == [True, False]
        await queue.put(2)
        await anyio.sleep(100)
        assert (done, (await queue.status()).reasons) == ([1], ["the queue is paused"])
        assert await warnings(cluster) == ["queue 'q' is paused"]
        assert [await queue.resume(), await queue.resume()] == [True, False]
        await anyio.sleep(3)
    assert (done, await warnings(cluster)) == ([1, 2], [])


def test_the_pause_of_an_empty_queue_survives_a_restart(tmp_path):
    for is_first in True, False:
        with folkmoot.sync.open(tmp_path / "data") as cluster:
            assert cluster.queue("q").pause() == is_first


async def test_next_lists_jobs_with_large_values(cluster):
    queue = cluster.queue("q")
    numbers = [await queue.put(bytes(100_000)) for _ in range(7)]
    assert [job.id for job in await queue.next(6)] == numbers[:6]


@pytest.mark.parametrize(
    ("call", "text"),
    [
        (lambda queue, _: queue.discard(None), "pass a job's ID"),
        (lambda queue, _: queue.discard(None, if_dead=True), "pass a job's ID"),
        (lambda queue, _: queue.put(1, unique=""), "not empty"),
        (lambda queue, _: queue.put(1, unique=5), "unique"),
        (lambda queue, _: queue.put(1, expires=0), "before it can start"),
        (lambda queue, _: queue.put(1, expires=5, delay=5), "more than 5 s"),
        (lambda queue, task: queue.revoke(task.id, "requeue", reason="why"), "unused reason"),
        (lambda _, task: task.fail(is_hopeless=True, delay=5), "only one of them"),
    ],
)
async def test_a_bad_argument_changes_nothing(cluster, call, text):
    queue = cluster.queue("q")
    await bury(queue, 1)
    await queue.put("runs")
    task = await queue.obtain()
    with pytest.raises(folkmoot.UsageError, match=text):
        await call(queue, task)
    status = await queue.status()
    assert (status.dead, status.running, status.ready, task.held) == (1, 1, 0, True)
