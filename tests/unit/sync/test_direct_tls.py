"""An interrupt inside `ssl` may cost the connection, but never the session, a lock or a write."""

from __future__ import annotations

import ctypes
import itertools
import ssl
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from folkmoot.sync.direct import loan as loans
from folkmoot.sync.direct.secure_loan import SecureLoan
from folkmoot.sync.runtime import thread
from tests.search.programs.blocking import TimeLimit, serving
from tests.support.polling import wait_until
from tests.support.sync.direct import ATTEMPTS, MARKS, WITHIN_S, connected, directly, lent

pytestmark = MARKS
NAMES = map(str, itertools.count())


@pytest.fixture(scope="module")
def rival():
    with serving("certificate") as found:
        yield found


@pytest.fixture
def cluster(rival, monkeypatch):
    """A cluster that must keep its session and a lock."""
    monkeypatch.setattr(loans, "REPLY_WAIT_MS", 1000)  # a slow disk must not wake the loop
    with connected(rival, monkeypatch) as cluster, cluster.lock(next(NAMES)) as held:
        session_id = client_of(cluster).session_id
        yield cluster
        cluster.counter(next(NAMES)).add(fence=held)
        assert client_of(cluster).session_id == session_id


def client_of(cluster):
    return cluster.session().cluster.client


def connection_of(cluster):
    return client_of(cluster).core.connector.number


@contextmanager
def handled_in(owner, name, handler, *, is_after):
    """Run `handler` once in a method, if this thread calls it. Yields the list of such runs."""
    original, runs = getattr(owner, name), []

    def handle():
        if not runs and not thread.is_in_loop() and thread.this_caller() is caller:
            runs.append(name)
            handler()

    def method(*args):
        is_after or handle()
        result = original(*args)
        handle()
        return result

    caller = thread.this_caller()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, name, method)
        yield runs


def add_with(cluster, owner, name, handler, *, is_after=True):
    """Add to a new counter until `handler` has run. Return the counter and what was raised."""
    for _ in range(ATTEMPTS):
        counter, error = cluster.counter(next(NAMES)), None
        lent(cluster)
        with handled_in(owner, name, handler, is_after=is_after) as runs:
            try:
                assert counter.add() == 1
            except (KeyboardInterrupt, TimeLimit, TimeoutError) as found:
                error = found
        if runs:
            return counter, error
    raise AssertionError(f"this thread never called {name}()")


def test_a_lock_a_write_and_a_release_need_no_event_loop(cluster):
    lock, values = cluster.lock(next(NAMES)), cluster.map(next(NAMES))

    def pay():
        with lock as held:
            return values.set("k", 1, fence=held)

    assert isinstance(lent(cluster), SecureLoan)
    assert directly(cluster, pay) == values.entry("k").version


@pytest.mark.parametrize("kind", [KeyboardInterrupt, TimeLimit, TimeoutError])
@pytest.mark.parametrize("is_after", [False, True], ids=["before", "after"])
@pytest.mark.parametrize("name", ["write", "read"])
def test_an_exception_inside_ssl_arrives_unchanged(cluster, name, is_after, kind):
    raised = kind()

    def interrupt():
        raise raised

    counter, error = add_with(cluster, ssl.SSLObject, name, interrupt, is_after=is_after)
    assert error is raised
    assert counter.add() == 2, "the interrupted write continues, and is applied once"


@pytest.mark.parametrize("is_own_call", [False, True], ids=["another thread", "the handler"])
@pytest.mark.parametrize("name", ["write", "read"])
def test_a_handler_that_blocks_inside_ssl_holds_up_no_call(cluster, name, is_own_call):
    other, results = cluster.counter(next(NAMES)), []

    def call():
        results.append(other.add() if is_own_call else pool.submit(other.add).result(WITHIN_S))

    with ThreadPoolExecutor() as pool:
        counter, error = add_with(cluster, ssl.SSLObject, name, call)
    assert (error, results, counter.get()) == (None, [1], 1)


@pytest.mark.parametrize(
    ("owner", "name"),
    [(loans.Socket, "round_trip"), (SecureLoan, "_decrypt"), (SecureLoan, "commit")],
    ids=["unsent", "not decrypted", "decrypted"],
)
def test_the_event_loop_takes_a_request_over_on_the_same_connection(cluster, owner, name):
    connection = connection_of(cluster)
    counter, error = add_with(cluster, owner, name, lambda: thread.evaluate(int), is_after=False)
    assert (error, counter.add(), connection_of(cluster)) == (None, 2, connection)


def test_a_thread_that_waits_for_the_gil_inside_ssl_keeps_the_connection(cluster):
    def keep_the_gil():
        loan = cluster.session().loan_policy.loan
        thread.wake_loop()
        wait_until(lambda: loan is None or loan.was_adopted, interval_s=0.001)
        ctypes.PyDLL(None).usleep(400_000)
        time.sleep(0.001)  # the event loop gets the GIL first

    def keeps_connection():
        connection = connection_of(cluster)
        counter, error = add_with(cluster, ssl.SSLObject, "write", keep_the_gil)
        assert (error, counter.add()) == (None, 2)
        return connection_of(cluster) == connection

    assert any(keeps_connection() for _ in range(3))  # a busy host can also delay this thread


@pytest.mark.parametrize("size_bytes", [16_000, 17_000, 30_000, 200_000])
def test_a_value_of_several_records_keeps_the_connection(cluster, size_bytes):
    values, connection = cluster.map(next(NAMES)), connection_of(cluster)
    for fill in b"a", b"b":
        lent(cluster)
        values.set("k", fill * size_bytes)
        lent(cluster)
        assert values.get("k") == fill * size_bytes
    assert connection_of(cluster) == connection


def test_a_corrupt_reply_costs_only_the_connection(cluster, monkeypatch):
    decrypt, connection, corrupted = SecureLoan._decrypt, connection_of(cluster), []

    def corrupt(loan, exchange, data):
        corrupted.append(data)
        return decrypt(loan, exchange, data[:-1] + bytes([data[-1] ^ 1]))

    counter = cluster.counter(next(NAMES))
    with monkeypatch.context() as patch:
        patch.setattr(SecureLoan, "_decrypt", corrupt)
        for count in range(1, ATTEMPTS):
            lent(cluster)
            assert counter.add() == count
            if connection_of(cluster) != connection:
                break
    assert corrupted
    assert connection_of(cluster) != connection
    assert counter.get() == count
