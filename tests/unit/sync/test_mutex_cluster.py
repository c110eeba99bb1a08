"""A mutex works together with the other grants of its cluster."""

import itertools
import pickle  # noqa: TID251 - what a process pool does
import sys
import threading
from contextlib import suppress

import pytest

import folkmoot
import folkmoot.sync
from tests.support.polling import wait_until
from tests.support.sync.interruptions import SoftTimeLimit, is_a_moment, started

pytestmark = pytest.mark.slow
WITHIN_S = 8
"""Less than the time after which a close stops waiting."""


@pytest.fixture
def name(request):
    return request.node.name


@pytest.fixture(params=["memory", "shared", "copy"])
def cluster(request, shared_url):
    opened = folkmoot.sync.open("memory://" if request.param == "memory" else shared_url)
    with pickle.loads(pickle.dumps(opened)) if request.param == "copy" else opened as cluster:
        yield cluster


@pytest.mark.rotating
@pytest.mark.parametrize("kinds", [("mutex", "lock"), ("lock", "mutex")], ids="-".join)
def test_reentry_is_refused(cluster, name, kinds):
    outer, inner = (getattr(cluster, kind)(name) for kind in kinds)

    def nest():
        for _ in range(5):  # later rounds take the direct path
            with outer, pytest.raises(folkmoot.UsageError, match="not reentrant"), inner:
                pass

    started(nest).result(WITHIN_S)
    assert cluster.lock(name).describe().waiting == 0


def test_waiting_for_ones_own_acquired_mutex_is_logged(cluster, name, caplog):
    cluster.mutex(name).acquire()
    with pytest.raises(folkmoot.LockTimeout):
        cluster.lock(name).acquire(timeout=0.05)
    cluster.mutex(name).release()
    wait_until(lambda: "acquired earlier" in caplog.text, WITHIN_S)


@pytest.mark.parametrize(
    "kinds", ["mutex lock lock lock", "mutex lock lock mutex", "lock mutex lock mutex"]
)
def test_a_cycle_between_two_clusters_is_detected(shared_url, name, kinds):
    kinds, both = kinds.split(), threading.Barrier(2)

    def nest(kinds, names):
        with folkmoot.sync.open(shared_url) as cluster:
            outer, inner = (getattr(cluster, kinds[at])(name + names[at]) for at in (0, 1))
            with outer:
                both.wait()
                with inner:
                    pass

    threads = started(lambda: nest(kinds[:2], "ab")), started(lambda: nest(kinds[2:], "ba"))
    (error,) = filter(None, [one.exception(WITHIN_S) for one in threads])
    assert isinstance(error, folkmoot.Deadlock)
    for words in ("who waits for", "which this task holds", "cluster.locks("):
        assert str(error).count(words) == 1


@pytest.mark.rotating
@pytest.mark.parametrize("commits", [True, False])
def test_a_transaction_releases_it_only_if_it_commits(cluster, name, commits):
    mutex, values = cluster.mutex(name), cluster.map(f"{name}/values")
    with mutex as grant:
        with suppress(folkmoot.ConditionFailed), cluster.transaction() as t:
            t.do(grant.release)
            t.do(values.set, "k", 1, if_version=0 if commits else 99)
        assert values.contains("k") is commits
        assert grant.held is not commits
        assert (cluster.lock(name).describe().holder is None) is commits


def test_a_transaction_of_another_cluster_cannot_release_it(cluster, shared_url, name):
    with folkmoot.sync.open(shared_url) as other, cluster.mutex(name) as grant:
        with pytest.raises(folkmoot.UsageError), other.transaction() as t:
            t.do(grant.release)
        assert grant.held


def end(cluster, ending):
    if ending == "close":
        cluster.close()
    else:
        with cluster.hand_over():
            pass


@pytest.mark.rotating
@pytest.mark.parametrize("ending", ["close", "hand-over"])
@pytest.mark.parametrize("cluster", ["memory", "shared"], indirect=True)
@pytest.mark.parametrize("inner", ["holds a lock", "awaits a lock", "awaits a mutex"])
def test_an_ending_is_not_delayed_by_what_a_holder_nests(cluster, name, ending, inner):
    mutex, inside = cluster.mutex(name), threading.Event()
    other = getattr(cluster, inner.split()[-1])(f"{name}/inner")

    def work():
        mutex.acquire()
        try:
            if inner.startswith("awaits"):
                inside.set()
            with other as grant:
                inside.set()
                grant.lost.wait()
        finally:
            mutex.release()

    def main():
        if inner.startswith("awaits"):
            other.acquire()
        worker = started(work)
        inside.wait()
        wait_until(lambda: inner != "awaits a lock" or other.describe().waiting)
        end(cluster, ending)
        return worker.exception()

    assert isinstance(started(main).result(WITHIN_S), folkmoot.LockLost)


@pytest.mark.parametrize("cluster", ["memory", "shared"], indirect=True)
def test_the_cleanup_at_close_can_take_another_lock(cluster, name):
    inside, checks = threading.Event(), []

    def work():
        with suppress(folkmoot.LockLost), cluster.mutex(name) as grant:
            inside.set()
            grant.lost.wait()
            with cluster.lock(f"{name}/inner") as inner:
                checks.append(inner.lost.wait(0.05))

    started(work)
    assert inside.wait(WITHIN_S)
    started(cluster.close).result(WITHIN_S)
    assert checks == [False]


def test_a_mutex_is_handed_over(shared_url, name):
    def leave(cluster):
        with cluster.hand_over() as offer, cluster.mutex(f"{name}/file"):
            return offer

    with (
        folkmoot.sync.open(shared_url) as first,
        folkmoot.sync.open(shared_url) as second,
        folkmoot.sync.open(shared_url) as third,
    ):
        first.mutex(name).acquire()
        assert second.take_over(leave(first)) == [name]
        assert third.take_over(leave(second)) == [name], "although it was never acquired"
        assert third.mutex(name).acquire(blocking=False)
        with pytest.raises(folkmoot.LockLost, match="handed over"):
            first.mutex(name).release()
    with folkmoot.sync.open(shared_url) as idle:
        leave(idle)
        with pytest.raises(folkmoot.ClosedError):
            idle.mutex(name).acquire()


@pytest.mark.rotating
@pytest.mark.parametrize("lifetime", ["heartbeat", "process"])
@pytest.mark.parametrize("second_is", ["closed", "dropped"])
def test_a_mutex_is_held_until_the_last_copy_of_its_cluster_is_closed(
    shared_url, name, lifetime, second_is
):
    with folkmoot.sync.open(shared_url, session_lifetime=lifetime) as cluster:
        job, lock = pickle.dumps((cluster, cluster.mutex(name))), cluster.lock(name)
        (first, unused), (second, mutex) = pickle.loads(job), pickle.loads(job)
        assert mutex is unused
        if second_is == "dropped":
            del second
        mutex.acquire()
        first.close()
        assert lock.describe().holder.token == mutex.grant.token
        second.close() if second_is == "closed" else mutex.release()
        assert lock.describe().holder is None


def interrupt_release(mutex, moment):
    """Raise at one moment after `release()` has begun. Return False if there are fewer."""
    moments, raised = itertools.count(-1), []

    def profile(frame, event, _):
        if is_a_moment(frame, event) and next(moments) == moment:
            raised.append(True)
            raise SoftTimeLimit

    with suppress(SoftTimeLimit):
        try:
            sys.setprofile(profile)
            mutex.release()
        finally:
            sys.setprofile(None)
    return bool(raised)


@pytest.mark.rotating
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")  # in a finalizer
@pytest.mark.parametrize("depth", [0, 1, 2], ids=["plain", "reentrant", "nested"])
def test_an_interrupted_release_counts_exactly_once(cluster, name, depth):
    mutex = cluster.mutex(name, reentrant=depth > 0)
    for moment in itertools.count():
        for _ in range(depth or 1):
            assert mutex.acquire(timeout=WITHIN_S), f"stuck before moment {moment}"
        was_interrupted = interrupt_release(mutex, moment)
        if depth == 2:
            mutex.grant.check()
            mutex.release()
        with pytest.raises(RuntimeError):
            mutex.release()
        if not was_interrupted:
            break
    assert moment > 10


def test_a_long_wait_at_the_gate_is_logged(monkeypatch, caplog):
    monkeypatch.setattr("folkmoot.sync.mutex_hold.LONG_WAIT_S", 0.01)
    with folkmoot.sync.open("memory://") as cluster, cluster.mutex("report"):
        assert not started(lambda: cluster.mutex("report").acquire(timeout=0.6)).result()
    assert caplog.text.count("for the mutex 'report', which thread 'MainThread'") == 1
