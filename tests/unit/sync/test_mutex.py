"""`cluster.mutex()` in one process. tests/e2e/shared/test_mutex.py uses several."""

import gc
import signal
import threading
from datetime import timedelta

import pytest

import folkmoot.sync
from tests.support.polling import wait_until
from tests.support.sync.interruptions import elsewhere


def test_a_mutex_and_a_lock_of_one_name_exclude_each_other(cluster):
    mutex, lock = cluster.mutex("a"), cluster.lock("a")
    grant = elsewhere(lock.acquire)
    assert mutex.locked()
    assert not mutex.acquire(False)
    assert not mutex.acquire(timeout=timedelta(milliseconds=10))
    with pytest.raises(RuntimeError, match="this process does not hold the mutex 'a'"):
        mutex.release()
    grant.release()
    assert not mutex.locked()
    with mutex, pytest.raises(folkmoot.WouldBlock):
        elsewhere(lock.acquire_nowait)


def test_the_grant_of_a_mutex_can_fence_writes(cluster):
    mutex = cluster.mutex("a")
    with mutex as held:
        assert held is mutex.grant
        cluster.map("m").set("k", 1, fence=mutex.grant)
    with pytest.raises(folkmoot.NotHeld, match="acquire it before"):
        cluster.map("m").set("k", 2, fence=mutex.grant)
    assert cluster.map("m").get("k") == 1


@pytest.mark.parametrize("reentrant", [False, True])
def test_a_lost_lock_raises_at_release_and_still_excludes_other_threads(cluster, reentrant):
    mutex = cluster.mutex("a", reentrant)
    mutex.acquire()
    elsewhere(cluster.lock("a").break_lock)
    assert mutex.grant.lost.wait(5)
    assert not elsewhere(mutex.acquire, False)
    if reentrant:
        with pytest.raises(folkmoot.LockLost):
            mutex.acquire()
    with pytest.raises(folkmoot.LockLost):
        mutex.release()
    with mutex:
        assert mutex.grant.held


def test_a_loss_interrupts_the_calls_inside_a_with_statement(cluster):
    def write_after_a_loss():
        with cluster.mutex("a") as held:
            elsewhere(cluster.lock("a").break_lock)
            held.lost.wait(5)
            cluster.map("m").set("k", 1)

    with pytest.raises(folkmoot.LockLost):
        write_after_a_loss()
    assert cluster.map("m").get("k") is None
    assert not cluster.mutex("a").locked()


def test_helpers_that_name_the_same_reentrant_mutex_can_nest(cluster):
    cluster.mutex("a", reentrant=True).acquire()
    gc.collect()
    with cluster.mutex("a", reentrant=True):
        pass
    assert cluster.lock("a").describe().holder is not None
    cluster.mutex("a", reentrant=True).release()
    assert cluster.lock("a").describe().holder is None


@pytest.mark.parametrize("reentrant", [False, True])
def test_a_condition_releases_the_lock_while_it_waits(cluster, reentrant):
    mutex = cluster.mutex("a", reentrant)
    condition = threading.Condition(mutex)

    def notify():
        with cluster.lock("a"):
            pass
        with condition:
            condition.notify()

    with condition:
        before = mutex.grant.token
        (thread := threading.Thread(target=notify)).start()
        assert condition.wait(10)
        assert mutex.grant.token > before
    thread.join()
    assert not mutex.locked()


def test_a_loss_before_a_wait_is_raised_by_the_last_release(cluster):
    mutex = cluster.mutex("a")
    condition = threading.Condition(mutex)
    condition.acquire()
    elsewhere(cluster.lock("a").break_lock)
    assert mutex.grant.lost.wait(5)
    assert not condition.wait(0)
    with pytest.raises(folkmoot.LockLost):
        condition.release()
    assert not mutex.locked()


def test_an_interrupted_wait_leaves_nothing_behind(cluster):
    mutex, lock = cluster.mutex("a"), cluster.lock("a")
    grant = elsewhere(lock.acquire)

    def interrupt():
        wait_until(lambda: lock.describe().waiting)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    previous = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    try:
        (thread := threading.Thread(target=interrupt)).start()
        with pytest.raises(KeyboardInterrupt), mutex:
            pass
    finally:
        thread.join()
        signal.signal(signal.SIGUSR1, previous)
    grant.release()
    assert mutex.acquire(timeout=5)
    mutex.release()


def test_a_bad_name_is_refused_at_once(cluster):
    with pytest.raises(folkmoot.FolkmootError, match="name"):
        cluster.mutex("")


@pytest.mark.parametrize("duration", [5, 0.5, 1.0, timedelta(seconds=5)])
def test_a_duration_as_blocking_warns_and_still_acquires(cluster, duration):
    with pytest.warns(UserWarning, match=r"write acquire\(timeout=") as caught:
        assert cluster.mutex("a").acquire(duration)
    assert caught[0].filename == __file__
    cluster.mutex("a").release()


def test_the_hint_for_is_locked_says_that_locked_differs(cluster):
    with pytest.raises(AttributeError, match="any holder"):
        _ = cluster.mutex("a").is_locked
