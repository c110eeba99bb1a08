"""Pool threads serve many requests, and a block may be entered and left on different threads."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from contextvars import copy_context

import pytest

import folkmoot
import folkmoot.sync
from tests.support.primitives.simulated import pause


@pytest.fixture(params=["executor", "context"])
def request_on_pool(request):
    """Run each call as another request on one thread, as an executor or as FastAPI does."""
    if request.param == "context":
        yield lambda function: copy_context().run(function)
        return
    with ThreadPoolExecutor(1) as pool:
        yield lambda function: pool.submit(function).result(20)


@contextmanager
def dependency(entered, cleanup=lambda: None):
    with entered as held:
        yield held
        cleanup()


def leave_elsewhere(manager):
    with ThreadPoolExecutor(1) as pool:
        pool.submit(manager.__exit__, None, None, None).result(20)


FORMS = {
    "lock": lambda c, t: c.lock("l").hold(timeout=t),
    "locks": lambda c, t: c.locks("l", "m", timeout=t),
    "writer": lambda c, t: c.read_write_lock("l").write(timeout=t),
    "semaphore": lambda c, t: c.semaphore("l", permits=1).hold(timeout=t),
    "election": lambda c, t: c.election("l").lead(timeout=t),
}


@pytest.mark.heavy
@pytest.mark.parametrize("form", FORMS)
def test_another_request_waits_without_a_false_error(cluster, request_on_pool, form, caplog):
    first = dependency(FORMS[form](cluster, 20))
    request_on_pool(first.__enter__)
    with pytest.raises(folkmoot.OperationTimeout):
        request_on_pool(FORMS[form](cluster, 0.02).__enter__)
    leave_elsewhere(first)
    with FORMS[form](cluster, 0) as held:
        assert held.held
    assert "acquired earlier" not in caplog.text


def test_a_loss_reaches_only_its_own_request(cluster, request_on_pool):
    counter, lock = cluster.counter("n"), cluster.lock("l")
    first = dependency(lock, cleanup=counter.add)
    held = request_on_pool(first.__enter__)
    lock.break_lock()
    assert held.lost.wait(20)
    assert request_on_pool(counter.add) == 1
    with pytest.raises(folkmoot.LockLost):
        leave_elsewhere(first)
    assert counter.get() == 1


def test_a_call_without_a_grant_finds_only_that_of_its_own_request(cluster, request_on_pool):
    lock = cluster.lock("l")
    first = dependency(lock, cleanup=lambda: lock.extend(None, 60))
    held = request_on_pool(first.__enter__)
    with pytest.raises(folkmoot.NotHeld):
        request_on_pool(lock.release)
    assert held.held
    leave_elsewhere(first)


def test_reentry_raises_through_a_wrapper_and_on_another_thread(cluster):
    lock = cluster.lock("l")
    first = dependency(lock, cleanup=lambda: lock.acquire(timeout=1))
    first.__enter__()
    with pytest.raises(folkmoot.UsageError, match="not reentrant"):
        lock.acquire(timeout=1)
    with pytest.raises(folkmoot.UsageError, match="not reentrant"):
        leave_elsewhere(first)


@pytest.mark.parametrize("with_stack", [False, True])
def test_each_statement_on_a_shared_object_releases_its_own_grant(
    cluster, request_on_pool, with_stack
):
    shared = cluster.semaphore("s", permits=3)
    managers = [ExitStack() if with_stack else dependency(shared) for _ in range(3)]
    grants = [
        request_on_pool(
            (lambda one=one: one.enter_context(shared)) if with_stack else one.__enter__
        )
        for one in managers
    ]
    request_on_pool(lambda: managers[1].__exit__(None, None, None))
    assert [one.held for one in grants] == [True, False, True]
    leave_elsewhere(managers[0])
    assert [one.held for one in grants] == [False, False, True]
    leave_elsewhere(managers[2])


def test_threads_enter_and_leave_a_shared_object_concurrently(cluster):
    shared = cluster.semaphore("s", permits=8)

    def work(_):
        with shared as held:
            cluster.counter("n").add(fence=held)
        return held.held

    with ThreadPoolExecutor(8) as pool:
        assert not any(pool.map(work, range(100)))


def test_a_cursor_is_not_reentrant(cluster):
    topic = cluster.topic("t")
    for _ in range(2):
        with (
            topic.cursor("c"),
            topic.cursor("d"),
            pytest.raises(folkmoot.UsageError, match="reent"),
        ):
            topic.cursor("c").__enter__()


def test_a_lost_bare_grant_stops_a_write_of_its_own_request_only(cluster, request_on_pool):
    counter = cluster.counter("n")

    def acquire_and_pause():
        cluster.lock("l").acquire()
        pause(cluster.session().cluster)
        return counter.get()

    with pytest.raises(folkmoot.SessionExpired, match="the lock 'l'"):
        request_on_pool(lambda: counter.set(acquire_and_pause() + 10))
    request_on_pool(acquire_and_pause)
    assert request_on_pool(counter.add) == 1
