"""A lone caller uses the socket itself, with the same results and notices as through the loop."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import gc
import selectors
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from typing import Any

import attrs
import pytest

import folkmoot
import folkmoot.sync
from folkmoot.client.session.loan import CLOSES_MAX, OPERATION_BYTES_MAX
from folkmoot.primitives.values import typed_fields, typed_values
from folkmoot.primitives.values.interruption import raise_interruption
from folkmoot.sync.direct import lender
from folkmoot.sync.runtime import thread
from tests.search.programs.blocking import Rival, serving
from tests.support.sync.direct import (
    LINKS,
    MARKS,
    WITHIN_S,
    connected,
    directly,
    lent,
    within_one_loan,
)

pytestmark = MARKS


@pytest.fixture(scope="module", params=LINKS)
def rival(request) -> Iterator[Rival]:
    with serving(request.param) as found:
        yield found


@pytest.fixture
def cluster(rival: Rival, monkeypatch: pytest.MonkeyPatch) -> Iterator[folkmoot.sync.Cluster]:
    with connected(rival, monkeypatch) as cluster:
        yield cluster


def test_results_revisions_and_errors(cluster: folkmoot.sync.Cluster) -> None:
    values = cluster.map("results")
    revision = directly(cluster, lambda: values.set("k", {"a": [1.5]}))
    assert values.revision == revision
    assert directly(cluster, lambda: values.entry("k")).version == revision
    assert directly(cluster, lambda: values.get("k", consistency="sequential")) == {"a": [1.5]}
    lent(cluster)
    with pytest.raises(folkmoot.ConditionFailed):
        values.set("k", 1, if_version=1)
    lent(cluster)
    with pytest.raises(folkmoot.UsageError, match="cannot encode"):
        values.set("k", object())


def test_a_reader_by_name_notices_another_codec(
    cluster: folkmoot.sync.Cluster, rival: Rival
) -> None:
    values = cluster.map("by name")
    assert directly(cluster, lambda: values.get("k")) is None
    rival.call(lambda: rival.cluster.map("by name", codec="json").set("k", [1]))
    lent(cluster)
    assert values.get("k") == [1]


def test_an_answered_command_extends_the_local_deadline(cluster: folkmoot.sync.Cluster) -> None:
    counter, heartbeats = (
        cluster.counter("deadline"),
        cluster.session().cluster.client.core.heartbeats,
    )

    def add() -> float:
        before = heartbeats.silent_at
        counter.add()
        return heartbeats.silent_at - before

    assert directly(cluster, add) > 0


def test_a_loss_is_reported_between_calls(cluster: folkmoot.sync.Cluster, rival: Rival) -> None:
    lock, told = cluster.lock("evicted"), threading.Event()

    def acquire() -> folkmoot.sync.Grant:
        grant = lock.acquire()
        if grant._loan is None:
            grant.release()
        return grant

    grant = directly(cluster, acquire)
    grant.on_lost(told.set)
    rival.call(lambda: rival.cluster.lock("evicted").break_lock())
    assert told.wait(WITHIN_S)
    with pytest.raises(folkmoot.NotHeld):
        grant.release()


@pytest.mark.parametrize("then", ["check", "acquire", "write"])
def test_direct_calls_resume_once_a_loss_is_known(cluster: folkmoot.sync.Cluster, then) -> None:
    lock, values = cluster.lock(f"expired before {then}"), cluster.map("values")
    client, grant = cluster.session().cluster.client, lock.acquire()

    async def expire() -> None:
        client.core.deadline_passed(client.now())
        client._take_turn()

    thread.run(expire)
    assert lender._needs_loop(client), "the next write must fail, which only the loop decides"
    if then == "acquire":
        lock.acquire().release()
    else:
        with pytest.raises((folkmoot.LockLost, folkmoot.SessionExpired)):
            grant.check() if then == "check" else values.set("key", 1)
    assert directly(cluster, lambda: values.get("missing")) is None


def test_reentry_is_refused(cluster: folkmoot.sync.Cluster) -> None:
    lock = cluster.lock("twice")

    def twice() -> None:
        with lock, pytest.raises(folkmoot.UsageError, match="not reentrant"):
            lock.acquire()

    directly(cluster, twice)


def test_a_direct_call_does_not_overtake_a_posted_one(cluster: folkmoot.sync.Cluster) -> None:
    counter, loop = cluster.counter("order"), thread.this_process().start()
    counter.set(0)
    first = counter._async
    lent(cluster)
    loop.posted.append(lambda: first._resource.send("set", 10))  # before the loop has woken
    assert counter.add() == 11


def test_a_custom_codec_runs_in_the_event_loop(cluster: folkmoot.sync.Cluster) -> None:
    class Codec:
        def encode(self, value: bytes) -> bytes:
            assert thread.is_in_loop()
            return value

        decode = encode

    values = cluster.map("custom", codec=Codec())
    for _ in range(3):
        lent(cluster)
        values.set("k", b"v")
        assert values.get("k") == b"v"


WITHOUT_CTYPES = """
import ctypes, sys, folkmoot.sync

def fail(*args, **options):
    raise OSError("Dynamic loading not supported")

ctypes.CDLL = fail
with folkmoot.sync.open(sys.argv[1]) as cluster:
    counter = cluster.counter("static")
    assert [counter.add() for _ in range(50)][-1] == 50
"""


def test_a_static_interpreter_uses_the_event_loop(rival: Rival) -> None:
    command = [sys.executable, "-c", WITHOUT_CTYPES, rival.url]
    subprocess.run(command, check=True, timeout=WITHIN_S, env=rival.environment)


def test_no_collection_starts_within_an_atomic_step(cluster: folkmoot.sync.Cluster) -> None:
    """Python 3.11 collects when a container is allocated. A finalizer would then hold the lock."""
    values, lock = cluster.map("collected"), cluster.lock("collected lock")
    loan_policy, is_held, kept, threshold = (
        cluster.session().loan_policy,
        [],
        [],
        gc.get_threshold(),
    )

    def on_collection(phase: str, _: object) -> None:
        if phase == "stop" and (loan := loan_policy.loan) is not None and not thread.is_in_loop():
            is_held.append(loan._lock._is_owned())
            # Empty the free lists, and let the next container start another collection.
            kept[:] = [[(n,) * size, [], {}] for size in range(1, 6) for n in range(20)]

    def work() -> None:
        with lock:
            values.set("k", values.get("k"))

    work()
    gc.callbacks.append(on_collection)
    gc.set_threshold(1, 1 << 30)
    try:
        for _ in range(20):
            directly(cluster, work)
    finally:
        gc.set_threshold(*threshold)
        gc.callbacks.remove(on_collection)
    assert is_held
    assert not any(is_held)


def test_unused_loans_become_rare(cluster: folkmoot.sync.Cluster, monkeypatch) -> None:
    """A large value cannot use a loan, so offering one for each call only costs time."""
    loans, take_back = [], lender.LoanPolicy.take_back
    monkeypatch.setattr(
        lender.LoanPolicy, "take_back", lambda loan_policy: loans.append(take_back(loan_policy))
    )
    values = cluster.map("large")
    for _ in range(300):
        values.set("key", bytes(OPERATION_BYTES_MAX))
    assert len(loans) < 100


def test_rare_direct_calls_do_not_keep_a_busy_session_lent(cluster, monkeypatch) -> None:
    loans, take_back = [], lender.LoanPolicy.take_back
    monkeypatch.setattr(
        lender.LoanPolicy, "take_back", lambda loan_policy: loans.append(take_back(loan_policy))
    )
    values = cluster.map("listed")
    for _ in range(50):
        values.get("key")
        for _ in range(8):
            values.configure(history=0)
    assert len(loans) < 250


@pytest.mark.parametrize(("pause", "loans"), [(0, lender.UNUSED_LOANS_MAX), (1, 1)])
def test_only_a_new_attempt_renews_the_loans_of_other_sessions(pause, loans) -> None:
    with selectors.DefaultSelector() as selector:
        shared = lender.Lender(selector)
        first, second = lender.LoanPolicy(shared, None), lender.LoanPolicy(shared, None)
        first.want()
        first._loans_left, second._pause_left = 1, pause
        second.want()
        assert first._loans_left == loans


NEIGHBOURS = {
    "nothing": lambda cluster: contextlib.nullcontext(),
    "campaign": lambda cluster: cluster.election("beside").campaign(),
    "view": lambda cluster: cluster.map("beside/flags").cached(),
    "worker": lambda cluster: cluster.queue("beside/jobs").worker(print),
}


@pytest.mark.parametrize(
    ("guard", "calls", "neighbour"),
    [
        *((guard, 1, neighbour) for guard in ("lock", "mutex") for neighbour in NEIGHBOURS),
        ("mutex", 8, "nothing"),
    ],
)
def test_blocks_that_make_calls_need_no_event_loop(
    cluster, monkeypatch, guard, calls, neighbour
) -> None:
    """Neither a backoff nor background work keeps a block off the direct path."""
    monkeypatch.setattr("folkmoot.sync.direct.loan.REPLY_WAIT_MS", 1000 * WITHIN_S)
    loop, posts = thread.this_process().thread, []
    post = loop.post
    monkeypatch.setattr(loop, "post", lambda *args: posts.append(post(*args)))

    def count_posts() -> int:
        posts.clear()
        with lock:
            for number in range(calls):
                values.set("key", number)
        return len(posts)

    lock, values = getattr(cluster, guard)("guard"), cluster.map("block")
    with NEIGHBOURS[neighbour](cluster):
        assert count_posts() > 0
        for pause in 0, 3, 20:
            for _ in range(20):  # these calls end all lending
                values.configure(history=0)
            policy = cluster.session().loan_policy
            policy._pause = policy._pause_left = pause
            assert any(count_posts() == 0 for _ in range(2 * lender.PAUSE_CALLS_MAX))


@attrs.frozen
class User:
    name: str


def invoice(cluster: folkmoot.sync.Cluster, name: str) -> Any:
    with cluster.lock(name).hold(timeout=5) as held:
        cluster.map("receipts").set(name, "paid", fence=held)
    return cluster.map("receipts").get(name)


def round_trip(value: Any, *args: Any, **options: Any) -> Callable[..., Any]:
    def use(cluster: folkmoot.sync.Cluster, name: str) -> bool:
        cluster.map(name, *args, **options).set("k", value)
        return cluster.map(name, *args).get("k") == value

    return use


FIRST_USES = {
    "the README's example": invoice,
    "counter": lambda cluster, name: cluster.counter(name).add() == 1,
    "msgpack": round_trip(53),
    "json": round_trip(5, codec="json"),
    "typed": round_trip(User("ada"), User),
    "typed json": round_trip(User("ada"), User, codec="json"),
}


@pytest.mark.parametrize("kind", FIRST_USES)
def test_a_first_use_needs_no_event_loop(cluster: folkmoot.sync.Cluster, kind: str) -> None:
    assert within_one_loan(cluster, lambda attempt: FIRST_USES[kind](cluster, f"{kind} {attempt}"))


def test_direct_commands_close_dropped_resources(cluster, rival) -> None:
    """Otherwise a program that names a new lock for each request would exceed a small quota."""

    def use(attempt: int) -> int:
        for number in range(5):
            cluster.lock(f"dropped {attempt}/{number}").acquire().release()
        return len(rival.call(lambda: rival.cluster.resources(prefix=f"dropped {attempt}/")))

    assert within_one_loan(cluster, use) == 1


def test_more_dropped_resources_than_a_frame_closes(cluster, rival) -> None:
    def use(attempt: int) -> int:
        locks = [cluster.lock(f"many {attempt}/{number}") for number in range(CLOSES_MAX + 3)]
        [lock.acquire().release() for lock in locks]
        del locks
        cluster.counter("closer").add(), cluster.counter("closer").add()
        return len(rival.call(lambda: rival.cluster.resources(prefix=f"many {attempt}/")))

    assert within_one_loan(cluster, use) == 0


def test_a_new_proxy_outlives_a_deletion_that_it_has_not_heard_of(cluster, rival) -> None:
    directly(cluster, lambda: cluster.map("replaced").set("k", 1))
    rival.call(lambda: rival.cluster.delete("replaced"))
    assert cluster.map("replaced").get("k") is None


def test_a_first_use_warns_of_another_configuration(cluster, rival) -> None:
    rival.call(lambda: rival.cluster.topic("bounded", count=9).publish(1))
    lent(cluster)
    with pytest.warns(UserWarning, match="count is 9, not 5"):
        assert cluster.topic("bounded", count=5).publish(2)


def test_converters_are_built_where_no_signal_handler_runs(cluster, monkeypatch) -> None:
    """cattrs ignores any exception while it chooses a hook, and then keeps the wrong one."""

    @attrs.define
    class Order:
        extra: Any
        buyer: User | None
        total: int = attrs.field(init=False, default=0)

    def spy(function):
        return lambda *args: threads.add(thread.is_in_loop()) or function(*args)

    threads: set[bool] = set()
    monkeypatch.setattr(typed_values, "_has_number_keys", spy(typed_values._has_number_keys))
    monkeypatch.setattr(typed_fields, "field_types", spy(typed_fields.field_types))
    orders = cluster.map("orders", Order)
    for order in Order(1, None), Order([{"a": None}], User("ada")):
        lent(cluster)
        orders.set("k", order)
        assert directly(cluster, lambda: orders.get("k")) == order
    assert threads == {True}


def test_a_codec_s_own_failure_is_not_taken_for_an_interruption(cluster) -> None:
    @attrs.frozen
    class Strict:
        name: str = attrs.field(validator=lambda *_: 1 / 0)

    cluster.map("strict", User).set("k", User("ada"))
    lent(cluster)
    with pytest.raises(folkmoot.DecodeError):
        cluster.map("strict", Strict).get("k")


@pytest.mark.parametrize(
    ("kind", "name", "use"),
    [
        (folkmoot.Map, "set", lambda proxy: proxy.set("k", 1)),
        (folkmoot.Lock, "acquire", lambda proxy: proxy.acquire().release()),
    ],
)
def test_a_patched_async_method_runs_once_in_the_loop(cluster, monkeypatch, kind, name, use):
    proxy = getattr(cluster, kind.__name__.lower())(f"patched {name}")
    original, calls = getattr(kind, name), []

    @functools.wraps(original)
    async def slow(*args, **options):
        calls.append(thread.is_in_loop())
        await asyncio.sleep(0.001)
        return await original(*args, **options)

    directly(cluster, lambda: use(proxy))
    with monkeypatch.context() as patch:
        patch.setattr(kind, name, slow)
        lent(cluster)
        use(proxy)
    assert calls == [True]
    directly(cluster, lambda: use(proxy))


def test_a_validator_that_fails_only_in_this_thread_is_not_an_interruption(cluster):
    caller = threading.get_ident()

    def validate(value):
        if threading.get_ident() == caller:
            raise ValueError(value)

    cluster.wait_ready()
    raise_interruption(ValueError(1), validate, 1)
    with pytest.raises(TimeoutError):
        raise_interruption(TimeoutError(), validate, 1)
