"""Pickled and deep-copied clusters and proxies."""

import asyncio
import copy
import gc
import multiprocessing
import pickle  # noqa: TID251 - as a process pool does
import threading
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor

import attrs
import pytest

import folkmoot
import folkmoot.sync
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.sync.workers import sharing
from tests.support.polling import wait_until

URL = "folkmoot://127.0.0.1:1"
"""The fixture redirects it to a server in this process."""
OPTIONS = {
    "barrier": {"parties": 2},
    "double_barrier": {"parties": 2},
    "rate_limiter": {"rate": 3},
    "schedule": {"cron": "0 3 * * *", "timezone": "Europe/Oslo"},
}


@attrs.frozen
class Point:
    x: int


@pytest.fixture
def cluster(folkmoot_app_cluster):
    return folkmoot.sync.open(URL)


def pickled(value):
    return pickle.loads(pickle.dumps(value))


def session_of(cluster):
    lock = cluster.lock("probe")
    with lock:
        return lock.describe().holder.session


def is_free(cluster, name):
    return cluster.lock(name).describe().holder is None


@pytest.mark.parametrize("api", [folkmoot, folkmoot.sync])
@pytest.mark.parametrize("duplicate", [pickled, copy.deepcopy])
def test_every_proxy_is_copied_with_its_cluster(api, duplicate):
    cluster, kinds = api.open(URL), [machine.type_name for machine in BUILTIN_MACHINES]
    proxies = [getattr(cluster, kind)(kind, **OPTIONS.get(kind, {})) for kind in kinds]
    *copies, other = duplicate([*proxies, cluster])
    assert [(type(one), one.name) for one in copies] == [(type(one), one.name) for one in proxies]
    assert other is not cluster
    assert all(one.cluster is other for one in copies)


def test_a_copy_keeps_options_but_not_state(cluster):
    points = pickled(cluster.map("points", Point, codec="json"))
    points.set("p", Point(1))
    assert (points.get("p"), cluster.codec_of("points")) == (Point(1), "json")
    assert pickled(cluster.semaphore("s", permits=3)).describe().size == 3
    ids = cluster.id_generator("ids", block=10)
    first = ids.next()
    assert pickled(ids).next() == first + 10


def test_an_async_copy_works_once_its_cluster_is_entered(cluster):
    points = pickled(folkmoot.open(URL).map("points", Point, codec="json"))

    async def use():
        async with points.cluster:
            await points.set("p", Point(2))
            return await copy.copy(points).get("p")

    assert asyncio.run(use()) == Point(2)
    assert cluster.map("points").get("p") == {"x": 2}


def test_a_grant_is_refused_with_a_pointer_to_leases(cluster):
    with pytest.raises(folkmoot.UsageError, match="lease="):
        pickle.dumps(cluster.lock("l").acquire())


def test_only_equal_descriptions_share_a_session(cluster):
    first, second = pickled(cluster), pickled(cluster.lock("l")).cluster
    assert session_of(first) == session_of(second) != session_of(cluster)
    assert session_of(pickled(folkmoot.sync.open(URL, name="other"))) != session_of(first)


@pytest.mark.heavy
def test_a_dropped_copy_releases_its_grants_and_leaves_the_session(cluster):
    lock = pickled(cluster.lock("l"))
    lock.acquire()
    session = session_of(lock.cluster)
    del lock
    gc.collect()
    wait_until(lambda: is_free(cluster, "l"))
    assert session_of(pickled(cluster)) == session


def test_an_unused_session_ends(cluster, monkeypatch):
    monkeypatch.setattr(sharing, "LINGER_S", 0.01)
    client = pickled(cluster).start().session().cluster
    gc.collect()
    wait_until(lambda: client.state is folkmoot.ConnectionState.CLOSED)
    assert session_of(pickled(cluster))


def test_closing_a_copy_ends_only_what_it_opened(cluster):
    first, second = pickled(cluster), pickled(cluster)
    mine, others = first.lock("a").acquire(), second.lock("b").acquire()
    cluster.queue("jobs").put("job")
    first.queue("jobs").obtain()
    first.group("g").join("x", name="first").obtain()
    second.group("g").join("x", name="second").obtain()
    lease = first.lease(60)
    first.lock("leased").acquire(lease=lease)
    with first.map("m").watch() as ended, second.map("m").watch() as changes:
        first.close()
        assert (mine.held, others.held) == (False, True)
        assert [is_free(cluster, name) for name in ("a", "b", "leased")] == [True, False, False]
        assert list(cluster.group("g").members()) == ["second"]
        assert cluster.queue("jobs").obtain(timeout=0).attempt == 1
        second.map("m").set("k", 1, fence=others)
        assert changes.get(timeout=5).key == "k"
        with pytest.raises(folkmoot.ClosedError):
            ended.get(timeout=5)
    assert first.state is folkmoot.ConnectionState.CLOSED
    with pytest.raises(folkmoot.ClosedError):
        first.map("m").get("k")
    client = second.session().cluster
    second.close()
    assert client.state is folkmoot.ConnectionState.CLOSED
    assert session_of(pickled(cluster))


def test_closing_a_copy_stops_its_waiters_and_waits_for_its_blocks(cluster):
    first, second, inside = pickled(cluster), pickled(cluster), threading.Event()
    held = second.lock("b").acquire()

    def work():
        with first.lock("a") as grant:
            inside.set()
            assert grant.lost.wait(10)

    with ThreadPoolExecutor(2) as pool:
        block, waiter = pool.submit(work), pool.submit(first.lock("b").acquire)
        assert inside.wait(10)
        wait_until(lambda: cluster.lock("b").describe().waiting == 1)
        first.close()
        assert isinstance(block.exception(10), folkmoot.LockLost)
        assert isinstance(waiter.exception(10), folkmoot.SessionClosed)
    assert (is_free(cluster, "a"), cluster.lock("b").describe().waiting) == (True, 0)
    assert held.held


@pytest.mark.parametrize("in_transaction", [False, True])
def test_owned_keys_end_with_their_copy_once_the_others_are_idle(cluster, in_transaction):
    first, second = pickled(cluster), pickled(cluster)
    keys, lock = first.map("m"), second.lock("b")
    with lock as held:
        if in_transaction:
            with first.transaction() as t:
                t.do(keys.set, "k", 1, owned=True)
        else:
            keys.set("k", 1, owned=True)
        first.close()
        held.check()
    wait_until(lambda: cluster.map("m").get("k") is None)
    with lock:
        assert not is_free(cluster, "b")


def test_an_idle_copy_does_not_delay_the_end_of_owned_keys(cluster):
    idle = pickled(cluster).start()
    with pickled(cluster) as job:
        job.map("m").set("k", 1, owned=True)
    assert cluster.map("m").get("k") is None
    assert session_of(idle)


def test_a_copy_hands_over_only_its_own_grants(cluster):
    first, second = pickled(cluster), pickled(cluster)
    first.lock("a").acquire()
    held = second.lock("b").acquire()
    with pytest.raises(folkmoot.UsageError, match="another unpickled copy"), first.hand_over():
        pass
    held.release()
    with first.hand_over() as offer:
        pass
    assert second.take_over(offer) == ["a"]


def add_one(lock, totals):
    with lock:
        totals.set("n", totals.get("n", 0) + 1)
        return lock.describe().holder.session


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
@pytest.mark.parametrize("method", ["spawn", "fork"])
def test_each_worker_of_a_pool_uses_one_session(folkmoot_servers, method):
    if method not in multiprocessing.get_all_start_methods():
        pytest.skip(f"needs {method}")
    with folkmoot.sync.open() as cluster:
        lock, totals = copy.deepcopy((cluster.lock("l"), cluster.map("totals")))
        parent = add_one(lock, totals)
        with ProcessPoolExecutor(2, multiprocessing.get_context(method)) as pool:
            sessions = set(pool.map(add_one, [lock] * 20, [totals] * 20, timeout=50))
        assert totals.get("n") == 21
        assert len(sessions) <= 2
        assert parent not in sessions
        lock.cluster.close()
