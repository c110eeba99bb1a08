"""A close or hand-over waits for holders even if it races with another ending or an acquisition."""

import gc
import pickle  # noqa: TID251 - what a process pool does
import queue
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress

import anyio
import anyio.lowlevel
import pytest

import folkmoot
import folkmoot.sync
from tests.support.polling import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform == "win32", reason="no shared://")]
WITHIN_S = 8


@pytest.fixture
def pool():
    with ThreadPoolExecutor(8) as pool:
        yield pool


@pytest.fixture
def cluster(shared_url, pool):
    with folkmoot.sync.open(shared_url) as cluster:
        yield cluster


def hold(pool, block, cleanup):
    """Hold in a thread until it is told. Return the grant, and the future of the cleanup."""
    grants, entered = [], threading.Event()

    def run():
        with suppress(folkmoot.LockLost), block as grant:
            grants.append(grant)
            entered.set()
            assert grant.lost.wait(WITHIN_S)
            try:
                result = cleanup(grant)
            except folkmoot.FolkmootError as error:
                result = error
        return result

    future = pool.submit(run)
    assert entered.wait(WITHIN_S)
    return grants[0], future


def hand_over(cluster, timeout=10):
    with cluster.hand_over(timeout=timeout):
        raise InterruptedError  # releases the grants


@pytest.mark.parametrize(
    "first",
    [folkmoot.sync.Cluster.close, hand_over, lambda cluster: hand_over(cluster, 0.1)],
    ids=["close", "hand-over", "hand-over that times out"],
)
def test_close_during_another_ending_waits_for_the_cleanup(cluster, pool, first, request):
    proceed, value = threading.Event(), cluster.value("result")
    value.get()

    def cleanup(grant):
        proceed.wait(WITHIN_S)
        value.set(1, fence=grant)
        return "written"

    grant, holder = hold(pool, cluster.mutex(request.node.name), cleanup)
    pool.submit(first, cluster)
    assert grant.lost.wait(WITHIN_S)
    wait([pool.submit(cluster.close)], 0.3)
    proceed.set()
    assert holder.result(WITHIN_S) == "written"


def test_holders_that_close_do_not_wait_for_each_other(cluster, pool):
    holders = [hold(pool, cluster.mutex(name), lambda _: cluster.close())[1] for name in "ab"]
    assert not wait([*holders, pool.submit(cluster.close)], WITHIN_S).not_done


def test_a_thread_cannot_enter_a_leased_block_after_the_offer(cluster, pool):
    grant, ran = cluster.lock("late").acquire(lease=cluster.lease(30)), []

    def enter():
        with grant:
            ran.append(True)

    with cluster.hand_over():
        wait([late := pool.submit(enter)], 0.2)
    assert not ran
    assert isinstance(late.exception(WITHIN_S), folkmoot.LockLost)


def test_a_closing_copy_takes_no_more_jobs(cluster, pool):
    copy, sibling = (pickle.loads(pickle.dumps(cluster)).start() for _ in range(2))
    jobs, entered = [], threading.Event()

    def work(task):
        jobs.append(task.id)
        entered.set()
        task.lost.wait(WITHIN_S)

    with sibling:
        copy.queue("jobs").put(1)
        worker = pool.submit(copy.queue("jobs").run, work)
        assert entered.wait(WITHIN_S)
        hold(pool, copy.lock("slow"), lambda _: time.sleep(0.5))
        copy.close()
        assert len(jobs) == 1
        assert isinstance(worker.exception(WITHIN_S), folkmoot.SessionClosed)
        assert sibling.queue("jobs").get(timeout=WITHIN_S) == 1


def test_a_copy_stays_closed_after_its_hand_over(cluster):
    with pickle.loads(pickle.dumps(cluster)) as copy:
        with copy.hand_over():
            pass
        with pytest.raises(folkmoot.ClosedError):
            copy.lock("afterwards").acquire()


def test_a_cleanup_that_acquires_does_not_block_a_hand_over(cluster, pool):
    _, holder = hold(pool, cluster.lock("outer"), lambda _: cluster.lock("inner").acquire())
    with pytest.raises(InterruptedError):
        hand_over(cluster, WITHIN_S / 2)
    assert isinstance(holder.result(WITHIN_S), folkmoot.ClosedError)


def test_on_lost_may_acquire_during_a_close(cluster):
    held = []

    def on_lost(_):
        with cluster.lock("epilogue") as grant:
            held.append(grant.held)

    cluster.election("epilogue's").campaign(on_lost=on_lost).wait_elected()
    cluster.close()
    assert held == [True]


@pytest.mark.parametrize("depth", [1, 2])
def test_a_condition_reports_the_close(cluster, depth):
    condition = threading.Condition(cluster.mutex("condition", reentrant=depth > 1))

    def wait_in_blocks(count):
        with condition:
            wait_in_blocks(count - 1) if count > 1 else (cluster.close(), condition.wait(0))

    with pytest.raises(folkmoot.ClosedError):
        wait_in_blocks(depth)
    with pytest.raises(RuntimeError, match="once for each acquisition"):
        condition.release()


def test_an_interrupted_condition_does_not_release_another_thread(cluster, pool, monkeypatch):
    mutex = cluster.mutex("interrupted")
    mutex.acquire()
    saved = mutex._release_save()
    assert pool.submit(mutex.acquire).result(WITHIN_S)
    monkeypatch.setattr("folkmoot.sync.mutex_hold.Hold.wait_at_gate", lambda *_: sys.exit())
    with pytest.raises(SystemExit):
        mutex._acquire_restore(saved)
    mutex.release()
    assert mutex.grant.held
    mutex.release()
    assert not mutex.locked()


@pytest.mark.parametrize("acquirer", ["the closer", "a cleanup"])
def test_close_waits_for_the_thread_that_was_passed_a_mutex(cluster, pool, acquirer):
    mutex, has_begun, written = cluster.mutex("passed"), threading.Event(), []

    def work(grant):
        while grant.held:
            has_begun.set()
            time.sleep(0.01)
        with cluster.lock("passed/inner"):
            written.append(cluster.value("passed/result").set(1, fence=grant))
        mutex.release()

    def pass_on(_=None):
        mutex.acquire()
        pool.submit(work, mutex.grant)
        assert has_begun.wait(WITHIN_S)

    pass_on() if acquirer == "the closer" else hold(pool, cluster.lock("passed/outer"), pass_on)
    cluster.close()
    assert written


async def test_close_keeps_the_wait_of_a_cleanup_that_began_earlier():
    async def block(name, then, task_status):
        with suppress(folkmoot.LockLost):
            async with cluster.lock(name):
                task_status.started()
                await then()

    async def clean_up():
        with anyio.CancelScope(shield=True):
            async with cluster.lock("inner") as grant:
                held.append(grant.held)

    held = []
    async with folkmoot.open("memory://") as cluster, anyio.create_task_group() as tasks:
        await tasks.start(block, "inner", anyio.sleep_forever)
        await tasks.start(block, "outer", clean_up)
        while not (await cluster.lock("inner").describe()).waiting:
            pass
        await cluster.close()
    assert held == [True]


def test_a_loss_interrupts_a_call_in_a_function_inside_the_block(cluster, pool):
    entered, value = threading.Event(), cluster.value("polled")

    def lead(term):
        entered.set()
        while term.held:  # this does not count as having noticed
            time.sleep(0.01)
        with suppress(folkmoot.GrantLost):
            value.set("not interrupted")
        results.append(value.get())

    def run():
        with cluster.lock("around"):
            cluster.election("inside").run(lead)

    results = []
    pool.submit(run)
    assert entered.wait(WITHIN_S)
    cluster.close()
    assert results == [None]


@pytest.mark.parametrize(("ending", "expected"), [("close", "finished"), ("evict", "evicted")])
def test_only_a_real_loss_interrupts_a_cleanup_again(cluster, shared_url, pool, ending, expected):
    name, results = f"twice/{ending}", queue.Queue()

    def lead(term):
        with suppress(folkmoot.LockLost), cluster.lock(name) as grant:
            results.put(grant)
            assert term.lost.wait(WITHIN_S)
            try:
                cluster.counter(f"{name}/cleanup").wait_for(at_least=1, timeout=WITHIN_S)
                results.put("finished")
            except folkmoot.GrantLost as error:
                results.put(error.cause)

    campaign = cluster.election(f"{name}/election").campaign(on_elected=lead).start()
    grant = results.get(timeout=WITHIN_S)
    pool.submit(campaign.close)
    with folkmoot.sync.open(shared_url) as other:
        counter = other.counter(f"{name}/cleanup")
        wait_until(lambda: counter.describe().waiting)
        pool.submit(cluster.close if ending == "close" else other.lock(name).break_lock)
        while grant.held:
            time.sleep(0.01)
        counter.add(1)
        assert results.get(timeout=WITHIN_S) == expected


async def test_a_lease_block_does_not_begin_while_the_session_closes():
    async with folkmoot.open("memory://") as cluster, anyio.create_task_group() as tasks:
        lease = await cluster.lease(30)
        tasks.start_soon(cluster.close)
        while cluster.client.is_running:
            await anyio.lowlevel.checkpoint()
        with pytest.raises(folkmoot.ClosedError):
            async with lease:
                pytest.fail("the block has begun")


async def test_a_campaign_that_a_close_kept_from_starting_does_not_warn(recwarn):
    async with folkmoot.open("memory://") as cluster:
        campaign = cluster.election("e").campaign(on_lost=lambda _: None)
    with suppress(folkmoot.ClosedError):
        await campaign.start()
    del campaign
    gc.collect()
    assert not [one for one in recwarn if "never started" in str(one.message)]
