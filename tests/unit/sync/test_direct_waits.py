"""A thread waits for a grant on the socket, and leaves anything unusual to the event loop."""

from __future__ import annotations

import asyncio
import itertools
import time

import pytest

import folkmoot
from folkmoot.sync.direct import loan as loans
from folkmoot.sync.direct import waiting
from folkmoot.sync.runtime import thread
from tests.search.programs.blocking import serving
from tests.support.sync.direct import ATTEMPTS, LINKS, MARKS, WITHIN_S, connected, lent

pytestmark = MARKS
NAMES = map(str, itertools.count())
KINDS = {
    "lock": (lambda c, name: c.lock(name), "hold", "hold"),
    "semaphore": (lambda c, name: c.semaphore(name, permits=1), "hold", "hold"),
    "read": (lambda c, name: c.read_write_lock(name), "write", "read"),
    "write": (lambda c, name: c.read_write_lock(name), "read", "write"),
}
"""For each kind of wait: its proxy, the rival's method, and the waiter's."""


@pytest.fixture(scope="module", params=LINKS)
def rival(request):
    with serving(request.param) as found:
        yield found


@pytest.fixture(params=["process", "heartbeat"])
def cluster(rival, monkeypatch, request):
    with connected(rival, monkeypatch, session_lifetime=request.param) as cluster:
        yield cluster


def hold_until_awaited(rival, name, kind="lock", then=None):
    """Have the rival hold a resource until it has a waiter. Return the future of its token."""
    make, method, _ = KINDS[kind]
    proxy = make(rival.cluster, name)
    grant = rival.call(getattr(proxy, method)().obtain)

    async def release():
        while not (await proxy.describe()).waiting:  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        await asyncio.sleep(0.005)
        if then is not None:
            await then()
        await grant.release()
        return grant.token

    return rival.start(release)


def eventually_direct(cluster, prepare, wait) -> None:
    for _ in range(ATTEMPTS):
        state, loan = prepare(), lent(cluster)
        wait(state)
        if cluster.session().loan_policy.loan is loan:
            return
    raise AssertionError("the event loop woke in every attempt")


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("is_kept", [False, True], ids=["new", "kept"])
def test_a_wait_needs_no_event_loop(cluster, rival, kind, is_kept) -> None:
    make, _, method = KINDS[kind]

    def prepare():
        proxy = make(cluster, name := next(NAMES))
        if is_kept:
            getattr(proxy, method)().obtain().release()
        return proxy, hold_until_awaited(rival, name, kind)

    def wait(state):
        proxy, earlier = state
        with getattr(proxy, method)(timeout=WITHIN_S) as grant:
            assert grant.token > earlier.result(WITHIN_S)
            cluster.map("fenced").set("k", 1, fence=grant)

    eventually_direct(cluster, prepare, wait)


def test_a_wait_for_a_mutex_needs_no_event_loop(cluster, rival) -> None:
    mutex = cluster.mutex(next(NAMES))

    def wait(earlier):
        with mutex as grant:
            assert grant.token > earlier.result(WITHIN_S)

    eventually_direct(cluster, lambda: hold_until_awaited(rival, mutex.name), wait)


def test_a_wait_for_a_job_needs_no_event_loop(cluster, rival) -> None:
    queue = cluster.queue(next(NAMES))

    async def put():
        other = rival.cluster.queue(queue.name)
        while not (await other.describe()).waiting:  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        await asyncio.sleep(0.005)
        return await other.put([53])

    def wait(number):
        with queue.take() as task:
            assert (task.id, task.value, task.attempt) == (number.result(WITHIN_S), [53], 1)

    eventually_direct(cluster, lambda: rival.start(put), wait)


@pytest.mark.parametrize("step", ["listen", "follow", "commit"])
def test_the_event_loop_can_take_a_wait_over_at_each_step(cluster, rival, monkeypatch, step):
    original, reached = getattr(loans.Loan, step), []

    def late(loan, *args):
        reached.append(thread.evaluate(int))
        return original(loan, *args)

    lock = cluster.lock(next(NAMES))
    monkeypatch.setattr(loans.Loan, step, late)
    for _ in range(5):
        earlier = hold_until_awaited(rival, lock.name)
        lent(cluster)
        with lock as grant:
            assert grant.token > earlier.result(WITHIN_S)
            assert rival.call(rival.cluster.lock(lock.name).describe).holder.token == grant.token
    is_confirmed = not cluster.session().cluster.client.core.heartbeats.can_time_out
    assert reached or (step == "follow" and not is_confirmed)
    assert thread.evaluate(cluster.session().cluster.client.requests.all) == []


def test_no_event_is_lost_during_a_wait(cluster, rival) -> None:
    values, lock = cluster.map(next(NAMES)), cluster.lock(next(NAMES))
    connector = cluster.session().cluster.client.core.connector
    connection = connector.number
    with values.watch() as watch:
        for number in range(3):
            change = lambda: rival.cluster.map(values.name).set("k", number)  # noqa: B023, E731
            hold_until_awaited(rival, lock.name, then=change if number != 1 else None)
            lent(cluster)
            with lock:
                pass
        assert [watch.get(timeout=WITHIN_S).value for _ in range(2)] == [0, 2]
    assert connector.number == connection, "a gap in the events made the client reconnect"


def test_a_timeout_still_names_the_holder(cluster, rival) -> None:
    rival.call(rival.cluster.lock(name := next(NAMES)).acquire)
    lent(cluster)
    with pytest.raises(folkmoot.LockTimeout, match="held by 'rival'"):
        cluster.lock(name).acquire(timeout=0.6)


def test_the_time_on_the_socket_counts_against_a_timeout(cluster, monkeypatch) -> None:
    monkeypatch.setattr(waiting, "LISTEN_S", 1.0)
    monkeypatch.setattr(waiting, "LISTEN_SHARE", 1.0)
    limits, client = [], cluster.session().cluster.client
    expire_after = client.expire_after
    monkeypatch.setattr(
        client, "expire_after", lambda *args: limits.append(args[1]) or expire_after(*args)
    )
    lent(cluster)
    began = time.monotonic()
    with pytest.raises(folkmoot.TaskTimeout):
        cluster.queue(next(NAMES)).obtain(timeout=0.4)
    assert limits[0] < 0.4 <= time.monotonic() - began
