"""`Cluster.pool()` through the blocking API."""

import multiprocessing
import pickle  # noqa: TID251 - what a process pool does
import sys
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import suppress
from operator import methodcaller

import pytest

import folkmoot.sync
from folkmoot import LockLost, LockTimeout, NotHeld, UsageError


@pytest.fixture
def pool():
    with folkmoot.sync.open("memory://") as cluster:
        yield cluster.pool("gpus", iter(range(3)))


def test_threads_never_share_a_slot(pool):
    users = {}

    def job(number):
        with pool.hold(1 + number % 3, timeout=60) as held:
            assert all(users.setdefault(slot, number) == number for slot in held.slots)
            pool.cluster.map("m").set("k", number, fence=held)
            return [users.pop(slot) for slot in held.slots]

    with ThreadPoolExecutor(6) as threads:
        assert list(threads.map(job, range(18))) == [[one] * (1 + one % 3) for one in range(18)]
    assert pool.describe().free == (0, 1, 2)


def test_a_fence_covers_every_slot_on_a_shared_directory(tmp_path):
    with folkmoot.sync.open(f"shared://{tmp_path}/data") as cluster:
        data = cluster.map("m")
        with suppress(LockLost), cluster.pool("gpus", range(3)).hold(3) as held:
            for number in range(20):
                data.set("k", number, fence=held)
            fence = held.fence  # taken before the client can know of the loss
            with ThreadPoolExecutor(1) as other:
                other.submit(cluster.lock("gpus/slots/2").break_lock).result()
                error = other.submit(data.set, "k", -1, fence=fence).exception()
        assert isinstance(error, folkmoot.Fenced)
        assert data.get("k") == 19


@pytest.mark.parametrize("slot", [0, 1])
def test_losing_one_slot_tells_the_thread_and_frees_the_others(pool, slot):
    def work():
        with ThreadPoolExecutor(1) as operator, pool.hold(2) as held:
            operator.submit(pool.cluster.lock(f"gpus/slots/{slot}").break_lock).result()
            assert held.lost.wait(60)
            assert not held.held
            assert len(operator.submit(pool.describe).result().holders) == 1
            with pytest.raises(LockLost):
                pool.describe()

    with pytest.raises(LockLost, match=f"gpus/slots/{slot}"):
        work()
    assert pool.describe().free == (0, 1, 2)


def test_failing_block_frees_its_slots(pool):
    with pytest.raises(UsageError, match="above zero"), pool.hold(3, ttl=60) as held:
        pool.extend(held, 0)
    assert not held.lost.is_set()
    assert pool.describe().free == (0, 1, 2)


def test_nested_request_never_waits_for_itself(pool):
    with pool.hold(2), pool.hold() as inner:
        assert inner.slot == 2
        with pytest.raises(UsageError, match="would wait for itself"):
            pool.hold().obtain()


@pytest.mark.parametrize("end", ["release", "block", "transaction"])
def test_grant_without_a_block_keeps_its_slots_until_it_ends(pool, end):
    held = pool.hold(2).obtain()
    with pytest.raises(LockTimeout):
        pool.hold(2, timeout=0).obtain()
    with pytest.raises(UsageError, match="cannot be sent"):
        pickle.dumps(held)
    if end == "release":
        held.release()
    elif end == "block":
        with held:
            held.check()
    else:
        with pool.cluster.transaction() as transaction:
            transaction.require(held)
            transaction.do(held.release)
    assert pool.describe().free == (0, 1, 2)
    with pytest.raises(NotHeld):
        held.check()


def take(pool):
    with pool.hold(timeout=60) as held:
        return pool.name, held.slot


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="starts a shared server")
def test_pool_can_be_sent_to_another_process(tmp_path):
    context = multiprocessing.get_context("spawn")
    with folkmoot.sync.open(f"shared://{tmp_path}") as cluster:
        pool = cluster.pool("ports", iter(range(8000, 8003)))
        with pool.hold(2), ProcessPoolExecutor(1, mp_context=context) as processes:
            assert processes.submit(take, pool).result() == ("ports", 8002)
            found = processes.submit(methodcaller("describe"), pool).result()
            assert list(found.holders) == [8000, 8001]
