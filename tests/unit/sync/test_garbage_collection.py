"""What the garbage collector frees, and finalizers that it runs in the event loop's thread."""

import asyncio
import gc
import threading
from functools import partial

import pytest

import folkmoot.sync
from folkmoot.sync.runtime import thread
from tests.support.polling import wait_until
from tests.support.sync.interruptions import elsewhere
from tests.support.sync.logs import logged


def finalize_in_loop(function):
    """Call it from a finalizer in the loop's thread, and return its result or exception."""
    outcome = []

    class Job:
        def __del__(self):
            try:
                outcome.append(function())
            except (folkmoot.FolkmootError, RuntimeError) as error:
                outcome.append(error)

    thread.evaluate([Job()].clear)
    return outcome[0]


def leased(cluster):
    lease = cluster.lease(60)
    cluster.lock("x").acquire(lease=lease)
    return lease


def acquired(lock):
    lock.acquire()
    return lock


ENDINGS = {
    "grant": lambda c: c.lock("x").acquire().release,
    "mutex": lambda c: acquired(c.mutex("x")).release,
    "reentrant mutex": lambda c: acquired(c.mutex("x", reentrant=True)).release,
    "lease": lambda c: leased(c).revoke,
    "lease by number": lambda c: partial(c.revoke_lease, leased(c).number),
    "proxy": lambda c: acquired(c.lock("x")).release,
    "proxy and grant": lambda c: partial(c.lock("x").release, c.lock("x").acquire()),
    "deletion": lambda c: partial(c.delete, acquired(c.lock("x")).name),
}


@pytest.mark.heavy
@pytest.mark.parametrize("form", ENDINGS)
def test_a_finalizer_in_the_loop_frees_a_lock(cluster, form):
    def is_free():
        try:
            return not cluster.mutex("x").locked()
        except folkmoot.ResourceDeleted:  # the query overlapped the deletion
            return form == "deletion"

    assert finalize_in_loop(ENDINGS[form](cluster)) is None
    wait_until(is_free)


def test_a_finalizer_in_the_loop_deletes_a_key_and_logs_a_failure(cluster, caplog):
    jobs = cluster.map("jobs")
    jobs.set("a", 1)
    assert finalize_in_loop(partial(jobs.delete, "a", fence=(1, 1))) is None
    assert finalize_in_loop(partial(jobs.delete, "a")) is None
    wait_until(lambda: not jobs.contains("a"))
    assert sum("a finalizer made has failed" in one for one in logged(caplog)) == 1


def test_a_finalizer_does_not_release_the_mutex_of_a_running_block(cluster):
    mutex = cluster.mutex("x", reentrant=True)
    with mutex as held:
        mutex.acquire()
        with pytest.raises(RuntimeError):
            elsewhere(mutex.release)
        assert finalize_in_loop(mutex.release) is None
        assert isinstance(finalize_in_loop(mutex.release), RuntimeError)
        held.check()


def test_any_other_call_names_the_finalizer(cluster):
    error = finalize_in_loop(partial(cluster.map("m").get, "k"))
    assert isinstance(error, folkmoot.UsageError)
    assert "Job.__del__ runs in the event loop" in str(error)


@pytest.mark.heavy
def test_a_collected_cluster_names_the_grants_that_it_releases(caplog):
    cluster = folkmoot.sync.open("memory://")
    cluster.lock("held").acquire()
    cluster.election("led").acquire()
    cluster.lock("released").acquire().release()
    leased(cluster)
    session = cluster._session
    del cluster
    wait_until(lambda: gc.collect() >= 0 and session.state is folkmoot.ConnectionState.CLOSED)
    (warning,) = [one for one in logged(caplog) if "'held'" in one]
    assert [name in warning for name in ("'led'", "'released'", "'x'")] == [True, False, False]


async def in_a_task(lock, lease):
    await asyncio.create_task(lock._async.acquire(lease=lease._async))


REPEATED = {
    "acquire": lambda lock, lease: lock.acquire(lease=lease),
    "in threads": lambda lock, lease: elsewhere(partial(lock.acquire, lease=lease)),
    "in tasks": lambda lock, lease: thread.run(partial(in_a_task, lock, lease)),
    "lost": lambda lock, lease: lock.cluster.find_lease(lease.id).lost,
}


@pytest.mark.heavy
@pytest.mark.parametrize("call", REPEATED)
def test_repeated_calls_of_a_lease_keep_only_the_claims_that_are_observed(cluster, call):
    lock, lease, called = cluster.lock("x"), cluster.lease(60), threading.Semaphore(0)
    lock.acquire(lease=lease)
    grant = lock.acquire(lease=lease)
    events = lock.acquire(lease=lease).lost, cluster.find_lease(lease.id).lost
    lock.acquire(lease=lease).on_lost(called.release)
    cluster.find_lease(lease.id).on_lost(called.release)
    for _ in range(30):
        REPEATED[call](lock, lease)
    gc.collect()
    lock.acquire(lease=lease)
    assert len(cluster._session.requests()) < 15
    assert grant.held
    cluster.revoke_lease(lease.number)
    assert all(one.wait(10) and called.acquire(timeout=10) for one in events)
