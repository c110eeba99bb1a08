"""What is different for threads: losing a grant, functions that are called, and Ctrl-C."""

# ruff: noqa: PT012, SIM117  # what is raised here is raised by a statement with a body

from __future__ import annotations

import asyncio
import gc
import itertools
import logging
import pickle  # noqa: TID251 - as multiprocessing does
import sys
import threading
from collections.abc import Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from types import ModuleType
from typing import Any
from unittest import mock

import anyio
import pytest

import folkmoot
import folkmoot.sync
from folkmoot.sync import shutdown
from folkmoot.sync.runtime import process, thread
from folkmoot.sync.runtime.lost import Lost
from tests.support.sync.logs import logged


@pytest.fixture(scope="module")
def cluster() -> Iterator[folkmoot.sync.Cluster]:
    with folkmoot.sync.open("memory://") as cluster:
        yield cluster


def break_lock(cluster: folkmoot.sync.Cluster, name: str) -> None:
    """As an operator does: from another thread."""
    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(cluster.lock(name).break_lock).result()


def test_threads_share_a_cluster(cluster: folkmoot.sync.Cluster) -> None:
    counter, inside, most = cluster.counter("shared"), 0, 0

    def work(_: int) -> int:
        nonlocal inside, most
        with cluster.lock("one at a time"):
            inside += 1
            most = max(most, inside)
            found = counter.add(1)
            inside -= 1
        return found

    with ThreadPoolExecutor(8) as pool:
        assert sorted(pool.map(work, range(80))) == list(range(1, 81))
    assert most == 1


def test_a_grant_without_a_body_passes_on_when_it_is_revoked(
    cluster: folkmoot.sync.Cluster,
) -> None:
    """Reproduces a lock that stayed held, and that `release` could not free."""
    grant = cluster.lock("short").acquire(ttl=0.01)
    assert grant.lost.wait(30)
    with cluster.lock("short").hold(timeout=5) as held:
        assert held.token > grant.token


def test_a_body_does_not_begin_if_its_grant_passes_on_as_it_is_entered(
    cluster: folkmoot.sync.Cluster,
) -> None:
    lock = cluster.lock("revoked on entering")
    grant = lock.acquire()
    enter = grant._holder.enter

    def enter_late(statement) -> Any:
        lock.extend(grant, 0.01)
        assert grant.lost.wait(30)
        return enter(statement)

    with mock.patch.object(grant._holder, "enter", enter_late), pytest.raises(folkmoot.LockLost):
        with grant:
            pytest.fail("the lock has passed on")


def test_a_body_hears_of_a_lost_lock_in_every_way(
    cluster: folkmoot.sync.Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    told = threading.Event()
    with pytest.raises(folkmoot.LockLost) as caught:
        with cluster.lock("l").hold(timeout=5) as held:
            held.on_lost(told.set)
            assert not held.lost.is_set()
            break_lock(cluster, "l")
            assert held.lost.wait(10)
            assert told.wait(10)
            late = threading.Event()
            held.on_lost(late.set)
            assert late.wait(10)
            with pytest.raises(folkmoot.LockLost):
                held.check()
            with pytest.raises(folkmoot.LockLost):
                cluster.map("m").set("after", 1)
    assert caught.value.cause == "evicted"
    assert caught.value.__cause__ is None
    thread.this_process().start().logs.flush(10)
    assert "was lost at index" in caplog.text
    assert "its thread was notified" in caplog.text
    assert not cluster.map("m").contains("after")


def test_a_call_that_waits_in_a_body_ends_with_the_lock(cluster: folkmoot.sync.Cluster) -> None:
    inside = threading.Event()

    def hold() -> None:
        with cluster.lock("w"), cluster.lock("inner"):
            inside.set()
            cluster.counter("never").wait_for(at_least=1)

    with ThreadPoolExecutor(1) as pool:
        holder = pool.submit(hold)
        assert inside.wait(10)
        cluster.lock("w").break_lock()
        with pytest.raises(folkmoot.LockLost, match="'w'"):
            holder.result(10)
    assert cluster.lock("inner").describe().holder is None
    assert cluster.counter("never").describe().waiting == 0


def test_another_threads_work_goes_on(cluster: folkmoot.sync.Cluster) -> None:
    with pytest.raises(folkmoot.LockLost), cluster.lock("mine") as held:
        break_lock(cluster, "mine")
        assert held.lost.wait(10)
        with ThreadPoolExecutor(1) as pool:
            assert pool.submit(cluster.counter("other").add, 1).result() == 1


@pytest.mark.heavy
def test_a_with_that_is_never_left_does_not_stop_the_thread(
    cluster: folkmoot.sync.Cluster,
) -> None:
    """As one in an ExitStack that somebody forgot."""
    held = ExitStack()
    grant = held.enter_context(cluster.lock("forgotten").hold())
    break_lock(cluster, "forgotten")
    assert grant.lost.wait(10)
    with pytest.raises(folkmoot.LockLost):
        cluster.counter("n").get()
    del held, grant
    gc.collect()
    cluster.counter("n").get()


def test_a_lock_whose_with_is_never_left_is_given_back(cluster: folkmoot.sync.Cluster) -> None:
    """As where Ctrl-C comes between the grant and its body."""
    forgotten = ExitStack()
    forgotten.enter_context(cluster.lock("given back").hold())
    kept = cluster.lock("kept").acquire()
    del forgotten
    gc.collect()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(cluster.lock("given back").acquire, timeout=10).result().release()
        with pytest.raises(folkmoot.WouldBlock):
            pool.submit(cluster.lock("kept").acquire_nowait).result()
    kept.release()


def test_an_error_of_the_body_is_the_cause_of_the_loss(cluster: folkmoot.sync.Cluster) -> None:
    with pytest.raises(folkmoot.LockLost) as caught, cluster.lock("l") as held:
        break_lock(cluster, "l")
        assert held.lost.wait(10)
        raise ZeroDivisionError
    assert isinstance(caught.value.__cause__, ZeroDivisionError)


def test_a_hold_that_is_never_entered_says_so(cluster: folkmoot.sync.Cluster) -> None:
    with pytest.warns(RuntimeWarning, match="never entered.*write `with`"):
        cluster.lock("l").hold(timeout=5)


def test_functions_are_called_in_the_thread_that_asks(cluster: folkmoot.sync.Cluster) -> None:
    """So they may take their time, and use the cluster."""
    here = threading.get_ident()

    def next_value(value: int | None) -> int:
        assert threading.get_ident() == here
        return cluster.counter("n").add(1) + (value or 0)

    assert cluster.map("m", int).modify("k", next_value) == 1
    assert cluster.map("m", int).modify("k", next_value) == 3
    cluster.map("m").set("k", [])
    with pytest.raises(folkmoot.UsageError, match="returned None"):
        cluster.map("m").modify("k", lambda value: None)

    def lead(term: folkmoot.sync.Term[Any]) -> int:
        assert threading.get_ident() == here
        cluster.map("jobs").set("job", "done", fence=term)
        return term.token

    assert cluster.election("e").run(lead) > 0
    assert cluster.election("e").leader() is None


def test_a_deposed_leader_is_called_again(cluster: folkmoot.sync.Cluster) -> None:
    leading, calls = threading.Event(), []

    def lead(term: folkmoot.sync.Term[Any]) -> int:
        calls.append(term)
        leading.set()
        if len(calls) == 1:
            cluster.counter("never").wait_for(at_least=1)  # raises when deposed
        if len(calls) == 2:
            assert term.lost.wait(10)  # looks for itself, and returns
        return len(calls)

    with ThreadPoolExecutor(1) as pool:
        answer = pool.submit(cluster.election("d").run, lead)
        for _ in range(2):
            assert leading.wait(10)
            leading.clear()
            leader = cluster.election("d").leader()
            assert leader is not None
            cluster.election("d").evict(leader)
        assert answer.result(10) == 3
    assert len({term.token for term in calls}) == 3


def test_a_function_that_runs_once_at_a_time(cluster: folkmoot.sync.Cluster) -> None:
    @cluster.exclusive("job", skip=True)
    def work(number: int) -> int:
        began.set()
        assert may_end.wait(10)
        return number

    began, may_end = threading.Event(), threading.Event()
    with ThreadPoolExecutor(1) as pool:
        first = pool.submit(work, 1)
        assert began.wait(10)
        assert work(2) is None
        with pytest.raises(folkmoot.LockTimeout):
            cluster.exclusive("job", timeout=0.05)(work)(3)
        may_end.set()
        assert first.result(10) == 1
    assert work(3) == 3
    assert cluster.stats().held == 0


def test_with_in_a_generator(cluster: folkmoot.sync.Cluster) -> None:
    """Bodies need not end in the reverse order of their beginning."""

    def locked(name: str) -> Generator[int]:
        with cluster.lock(name) as held:
            yield held.token

    one, two = locked("g1"), locked("g2")
    assert next(one) < next(two)
    one.close()
    assert cluster.lock("g1").describe().holder is None
    assert cluster.lock("g2").describe().holder is not None
    two.close()
    assert cluster.lock("g2").describe().holder is None


def test_a_reader_in_one_thread_is_closed_by_another(cluster: folkmoot.sync.Cluster) -> None:
    with cluster.topic("t").subscribe() as messages, ThreadPoolExecutor(1) as pool:
        reading = pool.submit(list[Any], messages)
        revision = cluster.topic("t").publish("hello")
        with cluster.topic("t").subscribe(since=0) as again:
            assert again.get(timeout=10) == folkmoot.Message("hello", revision, mock.ANY)
            with pytest.raises(folkmoot.OperationTimeout, match="nothing arrived"):
                again.get(timeout=0.01)
            cluster.topic("t").publish("more")
            assert again.get(timeout=10).revision > revision
        messages.close()
        assert [one.value for one in reading.result(10)] == ["hello", "more"]


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_an_event_loop_that_is_blocked_is_told(backend: str) -> None:
    """Reproduces "must be called from async context", where the caller ran on trio."""

    async def handler() -> None:
        with folkmoot.sync.open("memory://") as cluster, cluster.lock("l").hold(timeout=5):
            cluster.counter("n").get()

    with pytest.warns(RuntimeWarning, match="blocks the event loop"):
        anyio.run(handler, backend=backend)


@pytest.mark.parametrize("notebook", ["ipykernel", "marimo"])
@pytest.mark.real_time
async def test_a_notebook_may_block_its_event_loop(notebook, monkeypatch, recwarn):
    monkeypatch.setitem(sys.modules, notebook, ModuleType(notebook))
    with folkmoot.sync.open("memory://") as cluster:
        cluster.counter("n").get()
    assert not recwarn.list


def test_a_cluster_starts_with_its_first_use_and_says_when_it_is_closed() -> None:
    cluster = folkmoot.sync.open("memory://")
    counter = cluster.counter("n")
    assert cluster.state is folkmoot.ConnectionState.SUSPENDED
    assert counter.add(1) == 1
    cluster.close()
    cluster.close()
    with pytest.raises(folkmoot.ClosedError):
        counter.add(1)


def test_a_cluster_that_is_closed_before_its_first_use_stays_closed() -> None:
    """Reproduces a worker that began just after SIGTERM had closed its cluster, and never ended."""
    cluster = folkmoot.sync.open("memory://")
    cluster.close()
    with pytest.raises(folkmoot.ClosedError, match="before its first use"):
        cluster.counter("n").add(1)


def test_a_client_that_ends_by_itself_says_why(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Reproduces a program that lost its locks to an error which only `close` would have told."""
    cluster = folkmoot.sync.open("memory://")
    cluster.counter("n").add(1)
    monkeypatch.setattr(cluster.session().cluster.client, "_turn", lambda: 1 / 0)
    with pytest.raises(folkmoot.FolkmootError):
        cluster.counter("n").add(1)
    with pytest.raises(ZeroDivisionError):
        cluster.close()
    thread.this_process().start().logs.flush(10)
    assert "the client has failed: ZeroDivisionError" in caplog.text


def test_a_logging_handler_may_use_the_cluster(cluster: folkmoot.sync.Cluster) -> None:
    """Reproduces an event loop that waited for the lock of a handler, which waited for it."""

    class Publishing(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            cluster.topic("log").publish(record.getMessage())

    async def log() -> None:
        logging.getLogger("folkmoot.client").warning("from the loop")

    handler = Publishing(logging.WARNING)
    logging.getLogger().addHandler(handler)
    try:
        with cluster.topic("log").subscribe() as lines:
            cluster.run(log)
            assert lines.get(timeout=10) == folkmoot.Message("from the loop", mock.ANY, mock.ANY)
    finally:
        logging.getLogger().removeHandler(handler)


def test_no_handler_is_at_work_while_a_fork_is_made(cluster: folkmoot.sync.Cluster) -> None:
    """The child would find the lock of its stream taken."""
    handled: list[int] = []

    def slowly(_: logging.LogRecord) -> None:
        handled.append(sum(range(100_000)))

    async def log() -> None:
        for _ in range(20):
            logging.getLogger("folkmoot").warning("from the loop")

    with mock.patch.object(logging.getLogger("folkmoot"), "callHandlers", slowly):
        cluster.run(log)
        process._before_fork()
        count = len(handled)
        process._after_fork()
    assert count == 20


def test_a_handler_that_is_stuck_is_waited_for_once(cluster: folkmoot.sync.Cluster) -> None:
    """Reproduces a pool whose forks each stopped the event loop, until its locks were lost."""
    logs, goes_on = thread.this_process().start().logs, threading.Event()

    async def log() -> None:
        logging.getLogger("folkmoot").warning("from the loop")

    def stuck(_: logging.LogRecord) -> None:
        goes_on.wait()

    with mock.patch.object(logging.getLogger("folkmoot"), "callHandlers", stuck):
        cluster.run(log)
        logs.flush(0)
        logs.flush(3600)
        goes_on.set()
        drained = threading.Event()
        logs._put(drained.set)
        assert drained.wait(10)


@pytest.mark.parametrize("disabled_to", [logging.NOTSET, logging.WARNING])
@pytest.mark.parametrize("is_disabled", [False, True])
def test_levels_are_enabled_as_logging_has_them(
    cluster: folkmoot.sync.Cluster,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
    disabled_to: int,
    is_disabled: bool,
) -> None:
    cluster.counter("starts the loop").get()
    logger, levels = logging.getLogger("folkmoot.client"), range(10, 60, 10)
    caplog.set_level(logging.INFO, "folkmoot")
    monkeypatch.setattr(logger, "disabled", is_disabled)
    logging.disable(disabled_to)
    try:
        expected = [logging.Logger.isEnabledFor(logger, level) for level in levels]
        assert [logger.isEnabledFor(level) for level in levels] == expected
    finally:
        logging.disable(logging.NOTSET)


def test_no_logger_of_the_event_loop_is_forgotten() -> None:
    root = Path(folkmoot.__file__).parent
    paths = [one for one in root.rglob("*.py") if not {"cli", "integrations"} & {*one.parts}]
    assert [one.name for one in paths if 'getLogger("' in one.read_text("utf-8")] == ["loggers.py"]


def test_lost_can_be_set_at_any_step_of_a_wait() -> None:
    """Reproduces a signal's handler whose `close()` never ended: the wait held the event's lock."""
    for step in range(12):
        lost, steps = Lost(), itertools.count()

        def trace(*_: object, lost: Lost = lost, steps: Any = steps, step: int = step) -> Any:
            if next(steps) == step:
                lost.set()
            return trace

        sys.settrace(trace)
        try:
            found = lost.wait(
                None if step < 6 else 0
            )  # the sixth step is the last before it blocks
        finally:
            sys.settrace(None)
        assert found or step >= 6


def test_a_generator_cannot_be_exclusive(cluster: folkmoot.sync.Cluster) -> None:
    with pytest.raises(folkmoot.UsageError, match="without the lock"):
        cluster.exclusive("rows")(lambda: (yield))


def test_an_error_of_the_application_is_not_taken_for_one_of_ours(
    cluster: folkmoot.sync.Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.map("m").set("k", 1)
    with pytest.raises(asyncio.CancelledError):
        cluster.map("m").modify("k", mock.Mock(side_effect=asyncio.CancelledError))
    with cluster.map("m").watch() as changes, monkeypatch.context() as patch:
        patch.setattr(thread.Call, "wait", mock.Mock(side_effect=TimeoutError("a signal's")))
        with pytest.raises(TimeoutError, match="a signal's"):
            changes.get(timeout=30)


def test_a_cluster_that_could_not_start_is_started_by_a_later_call(tmp_path: Path) -> None:
    first, second = (folkmoot.sync.open(tmp_path) for _ in range(2))
    assert first.counter("n").add(1) == 1
    counter = second.counter("n")
    for _ in range(2):
        with pytest.raises(folkmoot.FolkmootError, match="is held by"):
            counter.add(1)
    first.close()
    assert counter.add(1) == 2
    second.close()


def test_a_cluster_that_nobody_has_any_more_is_closed() -> None:
    cluster = folkmoot.sync.open("memory://")
    cluster.counter("n").add(1)
    behind = cluster.session().cluster
    del cluster
    gc.collect()
    assert behind._background is not None
    thread.run(behind._background.wait_ended)
    assert behind.state is folkmoot.ConnectionState.CLOSED


def test_multiprocessing_may_still_be_loading(monkeypatch: pytest.MonkeyPatch) -> None:
    """Reproduces a first call that failed while another thread imported multiprocessing."""
    half, whole = ModuleType("billiard.util"), ModuleType("billiard.util")
    ended: list[object] = []
    vars(whole)["Finalize"] = lambda *args, exitpriority: ended.append(args)
    vars(whole)["register_after_fork"] = lambda *_: None
    monkeypatch.setitem(sys.modules, "billiard.util", half)
    monkeypatch.setattr(shutdown, "import_module", lambda name: whole if "b" in name else half)
    shutdown._end_with_multiprocessing()
    assert len(ended) == 1


def test_pickling_an_in_process_cluster_raises_usage_error(cluster: folkmoot.sync.Cluster) -> None:
    with pytest.raises(folkmoot.UsageError, match="in this process"):
        pickle.dumps(cluster)
    with pytest.raises(folkmoot.UsageError, match="in this process"):
        pickle.dumps(cluster.lock("l"))
    remote = folkmoot.sync.open("folkmoot://a:1,b:2", name="me")
    copied = pickle.loads(pickle.dumps(remote))
    assert repr(copied) == repr(remote)
    assert copied.session().cluster.client.config.name == "me"


def test_a_thread_works_on_a_queue_until_the_cluster_is_closed() -> None:
    done: list[int] = []
    all_done = threading.Event()

    def work(task: folkmoot.sync.Task[int]) -> None:
        if task.value == 1 and task.attempt == 1:
            raise ValueError("at first")
        done.append(task.value)
        if len(done) == 3:
            all_done.set()

    def run() -> None:
        # As for every wait: the first if it has asked for the next item already, else the second.
        with pytest.raises((folkmoot.SessionClosed, folkmoot.ClosedError)):
            jobs.run(work)

    with folkmoot.sync.open("memory://") as own:
        jobs = own.queue("jobs", retry_delay=0)
        thread = threading.Thread(target=run)
        thread.start()
        for number in range(3):
            jobs.put(number)
        assert all_done.wait(30)
    thread.join(10)
    assert not thread.is_alive()
    assert sorted(done) == [0, 1, 2]


def test_a_timeout_of_zero_gets_what_has_to_be_fetched(cluster: folkmoot.sync.Cluster) -> None:
    topic, values = cluster.topic("polled"), cluster.map("polled map")
    with topic.cursor("c") as cursor, values.watch(buffer=1) as watch:
        for number in range(3):
            topic.publish(number)
            values.set("k", number)
        with topic.subscribe(since=0) as messages:
            for reader in (cursor, messages):
                got: list[Any] = [reader.get(timeout=0) for _ in range(3)]
                assert [one.value for one in got] == [0, 1, 2]
                with pytest.raises(folkmoot.OperationTimeout):
                    reader.get(timeout=0)
        while not isinstance(watch.get(timeout=0), folkmoot.Resync):
            pass


def test_the_log_says_that_a_block_keeps_its_lock_after_the_ttl(cluster, caplog):
    lock = cluster.lock("l")
    with pytest.raises(folkmoot.LockLost), lock.hold(ttl=60) as held:
        with suppress(folkmoot.LockLost):
            lock.extend(held, 0.01)
        assert held.lost.wait(10)
    (message,) = [one for one in logged(caplog) if "its thread was notified" in one]
    assert "must be released (ttl), and stays held until its block ends" in message


def test_a_thread_that_decodes_a_task_does_not_block_the_event_loop(cluster):
    """A converter may have to wait for the loop, which decodes the items of `get()`."""

    class Codec:
        def encode(self, value):
            return value

        def decode(self, data):
            if data == b"first":
                other = threading.Thread(target=lambda: found.append(queue.get()), daemon=True)
                other.start()
                other.join(10)
            return data

    found, queue = [], cluster.queue("decoded", codec=Codec())
    queue.put(b"first"), queue.put(b"second")
    with queue.take() as task:
        assert (task.value, list(found)) == (b"first", [b"second"])
