"""Each kind of call that takes the direct path has the result that it has through the loop."""

from __future__ import annotations

import contextvars
import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import attrs
import pytest

import folkmoot
from folkmoot.client.session.loan import OPERATION_BYTES_MAX
from folkmoot.primitives.maps.map_machine import PAGE_KEYS_MAX
from folkmoot.sync.direct import loan as loans
from folkmoot.sync.runtime import thread
from tests.search.programs.blocking import TimeLimit, serving
from tests.support.sync.direct import (
    ATTEMPTS,
    LINKS,
    MARKS,
    WITHIN_S,
    connected,
    lent,
    within_one_loan,
)
from tools.generate_sync import CLASSES, direct_methods

pytestmark = MARKS
NAMES = map(str, itertools.count())
DIRECT = sorted(
    {f"{owner}.{name}" for one in CLASSES for name, owner in direct_methods(one).items()}
)


@pytest.fixture(scope="module", params=LINKS)
def rival(request):
    with serving(request.param) as found:
        yield found


@pytest.fixture
def cluster(rival, monkeypatch):
    monkeypatch.setattr(loans, "REPLY_WAIT_MS", 1000)  # a slow disk must not wake the loop
    with connected(rival, monkeypatch) as cluster:
        yield cluster


def filled(kind: str, method: str, *args: object, **options: object):
    """Return a function that creates a resource, and calls one method of it."""

    def create(cluster, name):
        proxy = getattr(cluster, kind)(name, **options)
        if method:
            getattr(proxy, method)(*args)
        return proxy

    return create


RESOURCES = {
    "Barrier": filled("barrier", "", parties=2),
    "Counter": filled("counter", "set", 1),
    "CounterMap": filled("counter_map", "add", "k"),
    "DoubleBarrier": filled("double_barrier", "", parties=2),
    "Election": filled("election", ""),
    "Group": filled("group", ""),
    "IdGenerator": filled("id_generator", "next"),
    "Latch": filled("latch", "reset", 3),
    "List": filled("list", "extend", [0, 1, 2]),
    "Lock": filled("lock", ""),
    "Map": filled("map", "set", "k", 1),
    "MultiMap": filled("multi_map", "put", "k", 1),
    "Queue": filled("queue", "put", 1),
    "QueueOperator": filled("queue", "put", 1),
    "RateLimiter": filled("rate_limiter", "", rate=5, per=3600),
    "Registry": filled("registry", ""),
    "Schedule": filled("schedule", "", every=3600),
    "Semaphore": filled("semaphore", "", permits=2),
    "Set": filled("set", "add", "k"),
    "Mapped": filled("set", "add", "k"),
    "Shared": filled("read_write_lock", ""),
    "SortedMap": filled("sorted_map", "set", "k", 1),
    "Topic": filled("topic", "publish", 1),
    "Tree": filled("tree", "create", "/k", 1),
    "Value": filled("value", "set", 1),
}
ARGUMENTS = {
    "Counter": {"set": (1,), "compare_and_set": (1, 2)},
    "CounterMap": {"add": ("k",)},
    "Group": {"send": (1,)},
    "IdGenerator": {"block": (2,)},
    "Latch": {"reset": (1,)},
    "List": {"append remove get index": (1,), "insert set": (0, 5), "extend": ([1],)},
    "Map": {
        "set create replace get_and_set": ("k", 2),
        "get entry contains pop delete": ("k",),
        "touch": ("k", 600),
        "check": ("absent", {"if_version": 0}),
        "set_many": ({"k": 2},),
        "get_many delete_many": (["k", "absent"],),
    },
    "MultiMap": {"put remove contains": ("k", 1), "touch": ("k", 1, 600), "get": ("k",)},
    "Queue": {"put retry": (7,), "limit": ({"size": 5},)},
    "QueueOperator": {"revoke": (1,)},
    "Set": {"add discard contains": ("k",), "touch": ("k", 600), "add_many": (["a"],)},
    "SortedMap": {"floor ceiling lower higher": ("k",)},
    "Topic": {"publish": (1,)},
    "Tree": {"create set": ("/k", 2), "delete get entry contains": ("/k",)},
    "Value": {"set create get_and_set": (2,), "replace": (2, {"if_value": 1})},
}


def outline(result: object) -> object:
    """Return a result without its numbers, most of which are revisions and times."""
    return "".join(c for c in repr(result) if not c.isdigit())


@pytest.mark.parametrize("method", DIRECT)
def test_each_marked_method_needs_no_event_loop(cluster, method) -> None:
    kind, name = method.split(".")
    table = ARGUMENTS.get(kind, {})
    args = [*next((args for names, args in table.items() if name in names.split()), ())]
    options = args.pop() if args and type(args[-1]) is dict and name != "set_many" else {}
    policy = cluster.session().loan_policy

    for _ in range(10):
        proxy, other = (RESOURCES[kind](cluster, next(NAMES)) for _ in range(2))
        expected = thread.run(lambda: getattr(other._async, name)(*args, **options))  # noqa: B023
        loan = lent(cluster)
        progress = loan.progress
        assert outline(getattr(proxy, name)(*args, **options)) == outline(expected)
        if policy.loan is loan and loan.progress is not progress:
            return
    raise AssertionError("the call never took the direct path")


def with_block(make):
    def use(cluster, name):
        with make(cluster, name) as grant:
            assert grant.held
        return not grant.held

    return use


def acquired(acquire):
    def use(cluster, name):
        (grant := acquire(cluster, name)).release()
        return not grant.held

    return use


def job(cluster, name):
    (queue := cluster.queue(name)).put({"a": 1})
    with queue.take(timeout=5) as task:
        found = task.value, task.attempt, queue.describe().delivered
    return found == ({"a": 1}, 1, 1) and queue.describe().delivered == queue.size() == 0


def permits(cluster, name):
    with (semaphore := cluster.semaphore(name, permits=3)).hold(2, ttl=60, label="x") as grant:
        (holder,) = semaphore.describe().holders
    return (grant.part, holder.part, holder.label, semaphore.describe().held) == (2, 2, "x", 0)


def read_and_write(cluster, name):
    lock = cluster.read_write_lock(name)
    with lock.read():
        reading = lock.describe()
    with lock.write():
        writing = lock.describe()
    return reading.held == 1 and writing.held == writing.size


def transaction(cluster, name):
    values, counter = cluster.map(name), cluster.counter(name + "/count")
    with cluster.lock(name + "/lock") as held, cluster.transaction() as t:
        t.require(held)
        t.do(values.set, "k", values.get("k", 1))
        old, count = t.do(values.get_and_set, "k", 2), t.do(counter.add, 5)
    return (old.value, count.value, values.get("k")) == (1, 5, 2)


CALLS = {
    "semaphore": permits,
    "with semaphore": with_block(lambda c, name: c.semaphore(name, permits=1)),
    "Semaphore.acquire": acquired(lambda c, name: c.semaphore(name, permits=2).acquire(2)),
    "Semaphore.acquire_nowait": acquired(lambda c, n: c.semaphore(n, permits=2).acquire_nowait(2)),
    "Lock.acquire_nowait": acquired(lambda c, name: c.lock(name).acquire_nowait()),
    "read and write": read_and_write,
    "acquire_read": acquired(lambda c, name: c.read_write_lock(name).acquire_read()),
    "acquire_write": acquired(lambda c, name: c.read_write_lock(name).acquire_write()),
    "locks": with_block(lambda c, name: c.locks(name, name + "/b", timeout=5, label="x")),
    "job": job,
    "transaction": transaction,
    "Map.modify": lambda c, name: c.map(name).modify("k", lambda old: [old], timeout=5) == [None],
    "Value.modify": lambda c, name: c.value(name).modify(lambda old: [old]) == [None],
    "next": lambda c, name: [c.id_generator(name).next() for _ in range(2)] == [1, 2],
    "rate": lambda c, name: c.rate_limiter(name, rate=5, per=3600).acquire(2).remaining == 3,
    "quota": lambda c, n: c.rate_limiter(n, rate=5, window=3600).acquire(2).remaining == 3,
}


@pytest.mark.parametrize("call", CALLS)
def test_a_call_of_several_steps_needs_no_event_loop(cluster, call) -> None:
    assert within_one_loan(cluster, lambda _: CALLS[call](cluster, next(NAMES)))


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize("exchange", range(4))
def test_the_event_loop_can_take_any_request_over(cluster, monkeypatch, call, exchange) -> None:
    commit, numbers = loans.Loan.commit, itertools.count()

    def commit_late(loan, *args):
        if next(numbers) == exchange:
            thread.evaluate(int)
        return commit(loan, *args)

    monkeypatch.setattr(loans.Loan, "commit", commit_late)
    lent(cluster)
    assert CALLS[call](cluster, next(NAMES))
    assert thread.evaluate(cluster.session().cluster.client.requests.all) == []


def test_what_is_not_free_is_refused_as_in_the_event_loop(cluster, rival) -> None:
    rival.call(lambda: rival.cluster.lock("busy").acquire())
    rival.call(lambda: rival.cluster.semaphore("busy permits", permits=2).acquire())
    limiter = cluster.rate_limiter("busy rate", rate=1, per=3600)
    limiter.acquire()
    for error, text, call in [
        (folkmoot.WouldBlock, "'busy' is not free", cluster.lock("busy").acquire_nowait),
        (
            folkmoot.WouldBlock,
            "2 permits of",
            lambda: cluster.semaphore("busy permits", permits=2).acquire_nowait(2),
        ),
        (folkmoot.LockTimeout, "'busy'", cluster.locks("free", "busy", timeout=0).obtain),
        (folkmoot.TaskTimeout, "no job ready", lambda: cluster.queue("none").obtain(timeout=0)),
        (folkmoot.OperationTimeout, "no permit was used", lambda: limiter.acquire(timeout=1)),
    ]:
        lent(cluster)
        with pytest.raises(error, match=text):
            call()
    assert cluster.lock("free").describe().holder is None


def test_a_refusal_that_arrives_before_the_loop_takes_over_has_used_no_permit(cluster) -> None:
    limiter = cluster.rate_limiter("empty rate", rate=1, per=3600)
    limiter.acquire()
    for _ in range(20):
        lent(cluster)
        with pytest.raises(folkmoot.OperationTimeout) as caught:
            limiter.acquire(timeout=1)
        assert caught.value.applied == "no"


def test_a_listing_of_several_pages_continues_in_the_event_loop(cluster) -> None:
    values, expected = cluster.map("pages"), {f"{at:06}": at for at in range(PAGE_KEYS_MAX + 1)}
    values.set_many(expected)
    lent(cluster)
    assert dict(values.items(timeout=WITHIN_S)) == expected


def test_an_iterator_is_not_consumed_by_an_attempt(cluster) -> None:
    values = cluster.list("iterated")
    lent(cluster)
    assert values.extend(iter([bytes(OPERATION_BYTES_MAX)] * 2)) == 2


def test_a_write_is_not_repeated_if_a_later_operation_needs_the_loop(cluster, monkeypatch) -> None:
    """A comparison that fails reads the value, in case it is stored in another form."""
    values, calls = cluster.map("compared"), []
    monkeypatch.setattr("folkmoot.sync.direct.calls.borrow", lambda *_: None)  # for later ones
    monkeypatch.setattr(folkmoot.Map, "_if_equal", counted(folkmoot.Map._if_equal, calls))

    def replace() -> bool:
        calls.clear()
        return values.replace("k", 3, if_value={"b": 2, "a": 1})

    for _ in range(ATTEMPTS):
        values.set("k", {"a": 1, "b": 2})
        loan = lent(cluster)
        progress = loan.progress
        assert replace()
        if loan.progress is not progress:  # the first write was direct
            break
    assert loan.progress is not progress
    assert (len(calls), values.get("k")) == (1, 3)


def counted(function, calls: list[object]):
    return lambda *args: calls.append(args) or function(*args)


@pytest.mark.parametrize("result", [1, bytes(OPERATION_BYTES_MAX)], ids=["small", "large"])
@pytest.mark.parametrize("wakes", [False, True])
def test_a_function_runs_once_in_its_caller_s_context(cluster, result, wakes) -> None:
    values, variable, seen = cluster.map(next(NAMES)), contextvars.ContextVar("runs"), []

    def function(old):
        variable.set(variable.get(0) + 1)
        seen.append((old, threading.current_thread(), values.size()))
        if wakes:
            thread.evaluate(int)
        return result

    lent(cluster)
    assert values.modify("k", function) == values.get("k") == result
    assert (seen, variable.get()) == ([(None, threading.current_thread(), 0)], 1)


def test_a_value_s_function_may_call_the_cluster(cluster) -> None:
    assert cluster.value("outer").modify(lambda _: cluster.counter("inner").add()) == 1


def test_a_conflict_runs_the_function_again(cluster, rival) -> None:
    def function(old):
        if old is None:
            rival.call(lambda: rival.cluster.map("conflict").set("k", 10))
        return (old or 0) + 1

    lent(cluster)
    assert cluster.map("conflict").modify("k", function) == 11


def test_threads_take_turns_to_modify_a_key(cluster) -> None:
    values = cluster.map("turns")

    def slowly(old):
        others.extend(
            pool.submit(values.modify, "k", lambda n: n + 1, attempts=1) for _ in range(3)
        )
        with pytest.raises(folkmoot.UsageError, match="nested modify"):
            values.modify("k", abs)
        with pytest.raises(folkmoot.OperationTimeout, match="other tasks"):
            threading_pool.submit(values.modify, "k", abs, timeout=0.1).result()
        return 1

    others: list[Any] = []
    with ThreadPoolExecutor(3) as pool, ThreadPoolExecutor(1) as threading_pool:
        lent(cluster)
        assert values.modify("k", slowly, attempts=1) == 1
        assert sorted(other.result(WITHIN_S) for other in others) == [2, 3, 4]


@pytest.mark.parametrize(
    "outcome", [lambda: 1, lambda: None, lambda: 1 / 0], ids=["result", "unchanged", "error"]
)
def test_a_loss_during_the_function_is_raised(cluster, rival, outcome) -> None:
    def function(_):
        rival.call(lambda: rival.cluster.lock("lost").break_lock())
        assert held.lost.wait(WITHIN_S)
        return outcome()

    values = cluster.map("unwritten")
    with pytest.raises(folkmoot.LockLost), cluster.lock("lost") as held:  # noqa: PT012
        lent(cluster)
        with pytest.raises(folkmoot.LockLost):
            values.modify("k", function)
    assert values.size() == 0


def test_a_transaction_s_block_refuses_writes_and_nesting(cluster) -> None:
    values, counter = cluster.map("refused"), cluster.counter("refused count")
    limiter = cluster.rate_limiter("allowed", rate=1000)
    lent(cluster)
    with pytest.raises(folkmoot.ConditionFailed) as caught, cluster.transaction() as t:  # noqa: PT012
        for refused in lambda: values.set("k", 1), cluster.transaction().__enter__:
            lent(cluster)
            with pytest.raises(folkmoot.UsageError, match="transaction"):
                refused()
        lent(cluster)
        limiter.acquire_nowait()
        t.do(counter.add, 1)
        t.do(values.set, "k", 1, if_version=5)
        lent(cluster)
    assert "raised by operation 2" in caught.value.__notes__[0]
    assert (counter.get(), values.size()) == (0, 0)


def test_a_transaction_follows_the_recorded_codec_and_other_forms(cluster, rival) -> None:
    rival.call(lambda: rival.cluster.map("recorded", codec="json").set("k", {"a": 1, "b": 2}))
    values = cluster.map("recorded")
    with cluster.transaction() as t:
        t.do(values.replace, "k", [53], if_value={"b": 2, "a": 1})
        lent(cluster)
    assert rival.call(lambda: rival.cluster.map("recorded", codec="json").get("k")) == [53]


def test_only_a_job_that_succeeded_is_acknowledged(cluster) -> None:
    queue = cluster.queue("outcomes", int, retry_delay=0)
    queue.put(1)
    lent(cluster)
    with pytest.raises(ZeroDivisionError), queue.take():
        raise ZeroDivisionError
    lent(cluster)
    with queue.take() as task:
        assert task.attempt == 2
    cluster.queue("outcomes").put("not a number")
    lent(cluster)
    with queue.take():
        pass
    assert (queue.size(), len(queue.dead())) == (0, 1)


def test_a_large_job_is_fetched(cluster) -> None:
    queue = cluster.queue("large jobs")
    for size in 2_000, 20_000, 200_000:
        queue.put(bytes(size))
        lent(cluster)
        with queue.take() as task:
            assert task.value == bytes(size)


def test_an_interrupted_wait_leaves_its_permits_to_others(cluster, monkeypatch) -> None:
    def interrupt(*_):
        raise KeyboardInterrupt

    limiter = cluster.rate_limiter("interrupted", rate=1, per=3600)
    limiter.acquire()
    monkeypatch.setattr(thread, "run", interrupt)
    lent(cluster)
    with pytest.raises(KeyboardInterrupt):
        limiter.acquire()
    monkeypatch.undo()
    requests, ends_at = cluster.session().cluster.client.requests, time.monotonic() + WITHIN_S
    while thread.evaluate(requests.all):
        assert time.monotonic() < ends_at, "the request still waits"
    with pytest.raises(folkmoot.RateLimited) as refusal:
        limiter.acquire_nowait()
    assert refusal.value.retry_after <= 3600


INTERRUPTS: list[BaseException] = []


@attrs.frozen
class Fragile:
    """Its decoding is interrupted after as many successes as `INTERRUPTS` has Nones."""

    parts: list[int]

    def __attrs_post_init__(self) -> None:
        if INTERRUPTS and not thread.is_in_loop() and (error := INTERRUPTS.pop(0)):
            raise error


def acknowledge(queue) -> None:
    with queue.take():
        pass


@pytest.mark.parametrize(
    "call",
    [
        lambda values, _: values.get_many(["k"]),
        lambda values, _: values.items(),
        lambda values, _: values.modify("k", lambda old: old),
        lambda values, _: values.replace("k", ONE, if_value=ONE),
        lambda _, queue: acknowledge(queue),
    ],
    ids=["get_many", "items", "modify", "replace", "job"],
)
def test_an_interrupt_is_not_taken_for_a_codec_s_failure(cluster, call) -> None:
    name = next(NAMES)
    values, queue = cluster.map(name, Fragile), cluster.queue(name + "/jobs", Fragile)

    def interrupt_each_decoding() -> int:
        for successes in itertools.count():
            cluster.map(name).set("k", {"parts": [1], "unknown": 2})
            queue.put(ONE)
            values.get("k")
            lent(cluster)
            INTERRUPTS[:] = [*[None] * successes, TimeLimit()]
            try:
                call(values, queue)
            except TimeLimit:
                assert not INTERRUPTS
            else:
                assert INTERRUPTS, "the interrupt was swallowed"
                break
            finally:
                INTERRUPTS.clear()
        return successes

    # A timer of the loop can end the loan, and then the call decodes nothing in this thread.
    assert any(interrupt_each_decoding() for _ in range(5))
    assert queue.dead() == []


ONE = Fragile([1])
