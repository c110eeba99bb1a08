"""A blocking function that has raised frees its local variables, in its own thread."""

import gc
import logging
import sys
import threading
import time
from contextlib import contextmanager, suppress
from functools import partial
from traceback import walk_tb
from unittest.mock import Mock

import pytest

import folkmoot
from folkmoot.sync.runtime import log_thread
from tests.support.polling import wait_until


class Handler(logging.Handler):
    """Calls a function for each error, and keeps no record."""

    def __init__(self):
        super().__init__(logging.ERROR)
        self.on_error = lambda error: None

    def emit(self, record):
        if record.exc_info:
            self.on_error(record.exc_info[1])


@pytest.fixture(autouse=True)
def handler(monkeypatch):
    """Replace pytest's handlers, whose records keep errors, and disable the cycle collector."""
    monkeypatch.setattr("_pytest.logging.LogCaptureHandler.emit", lambda *_: None)
    monkeypatch.setattr(logging.getLogger("folkmoot"), "handlers", [handler := Handler()])
    gc.disable()
    yield handler
    gc.enable()


@pytest.fixture
def _patient_threads(monkeypatch):
    """Keep a busy host from making the handler count as slow."""
    monkeypatch.setattr("folkmoot.sync.runtime.log_thread._CATCH_UP_S", 20)
    monkeypatch.setattr("folkmoot.sync.runtime.log_thread._WAITING_SHARE", 1e6)


class Variable:
    def __init__(self, finalize):
        self._finalize = finalize

    def __del__(self):
        self._finalize()


@contextmanager
def running(cluster, run, function):
    def serve():
        with suppress(folkmoot.FolkmootError):
            run(function)

    (thread := threading.Thread(target=serve)).start()
    try:
        yield
    finally:
        cluster.close()
        thread.join()


def with_a_job(cluster):
    (queue := cluster.queue("jobs", attempts=1)).put(1)
    return queue


def rare_schedule(cluster):
    """Return a schedule that is due once soon, and then not for a minute."""
    return cluster.schedule("cron", cron=f"{(time.gmtime().tm_sec + 2) % 60} * * * * *")


def raises(grant):
    raise ValueError


def exits(grant):
    sys.exit(3)


def exits_successfully(grant):
    sys.exit()


def raises_when_stopped(grant):
    grant.lost.wait(20)
    raise ValueError


def after_resigning(cluster, function):
    campaign = cluster.election("leader").campaign(on_lost=function)
    campaign.wait_elected(timeout=20)
    campaign.resign()
    return campaign


def slow(*values, id):
    return pytest.param(*values, id=id, marks=pytest.mark.slow)


LOOPS = [
    pytest.param(lambda c, f: with_a_job(c).worker(f), raises, id="worker"),
    pytest.param(lambda c, f: with_a_job(c).worker(f), exits, id="exit"),
    pytest.param(lambda c, f: with_a_job(c).worker(f), exits_successfully, id="exit 0"),
    pytest.param(lambda c, f: with_a_job(c).worker(f, ttl=0.05), raises_when_stopped, id="ttl"),
    pytest.param(lambda c, f: running(c, with_a_job(c).run, f), raises, id="Queue.run"),
    pytest.param(lambda c, f: c.election("leader").campaign(on_elected=f), raises, id="elected"),
    pytest.param(after_resigning, raises, id="lost"),
    slow(lambda c, f: rare_schedule(c).worker(f), raises, id="cron worker"),
    slow(lambda c, f: running(c, rare_schedule(c).run, f), raises, id="Schedule.run"),
]


@pytest.mark.usefixtures("_patient_threads")
@pytest.mark.parametrize("is_logged", [True, False], ids=["logged", "silent"])
@pytest.mark.parametrize(("start", "fail"), LOOPS)
def test_an_idle_loop_keeps_no_variables(cluster, monkeypatch, start, fail, is_logged):
    monkeypatch.setattr(logging.getLogger("folkmoot.client"), "disabled", not is_logged)
    ran_in, freed_in = [], []

    def function(grant):
        if not ran_in:
            ran_in.append(threading.current_thread())
            _variable = Variable(lambda: freed_in.append(threading.current_thread()))
            fail(grant)

    with start(cluster, function):
        assert wait_until(lambda: freed_in) == ran_in


def test_a_deposed_leader_keeps_no_variables_while_it_waits(cluster):
    election, freed, is_leading = cluster.election("leader"), threading.Event(), threading.Event()

    def lead(term):
        _variable = Variable(freed.set)
        is_leading.set()
        term.lost.wait(20)
        term.check()

    with running(cluster, election.run, lead):
        assert is_leading.wait(20)
        with election.campaign() as rival:
            wait_until(election.candidates)
            election.evict(election.leader().number)
            rival.wait_elected(timeout=20)
            assert freed.wait(20)


def test_a_raised_error_keeps_the_variables_only_until_its_caller_drops_it(cluster):
    freed = []

    def lead(term):
        _variable = Variable(lambda: freed.append(threading.current_thread()))
        raise ValueError

    try:
        cluster.election("leader").run(lead)
    except ValueError:
        assert not freed
    assert wait_until(lambda: freed) == [threading.current_thread()]


@pytest.mark.usefixtures("_patient_threads")
@pytest.mark.parametrize("concurrency", [1, 4])
def test_a_job_is_retried_after_its_variables_are_logged_and_freed(cluster, handler, concurrency):
    events = []

    def note_variables(error):
        *_, (frame, _) = walk_tb(error.__traceback__)
        events.append(f"logged {'_file' in frame.f_locals}")

    def close():
        time.sleep(0.05)  # an idle thread has received the retry meanwhile
        cluster.counter("closed").add()
        events.append("freed")

    def job(task):
        events.append(f"attempt {task.attempt}")
        if task.attempt == 1:
            _file = Variable(close)
            raise ValueError

    handler.on_error = note_variables
    queue = cluster.queue("jobs", attempts=2, retry_delay=0)
    with queue.worker(job, concurrency=concurrency):
        queue.put(1)
        wait_until(lambda: "attempt 2" in events)
    assert events == ["attempt 1", "logged True", "freed", "attempt 2"]


@pytest.mark.slow
@pytest.mark.usefixtures("_patient_threads")
def test_waiting_for_a_finalizer_does_not_use_up_the_ttl_of_a_retry(cluster):
    events, queue = [], cluster.queue("jobs", attempts=2, retry_delay=0)

    def close():
        time.sleep(1.5)
        events.append("freed")

    def job(task):
        events.append(f"attempt {task.attempt}")
        if task.attempt == 1:
            _file = Variable(close)
            raise ValueError
        task.lost.wait(20)
        events.append("stopped by its own ttl")

    with queue.worker(job, concurrency=2, ttl=0.5, grace=None):
        queue.put(1)
        wait_until(queue.dead)
    assert events == ["attempt 1", "freed", "attempt 2", "stopped by its own ttl"]


def test_a_stuck_finalizer_does_not_keep_a_worker_from_closing(cluster, monkeypatch):
    monkeypatch.setattr(logging.getLogger("folkmoot.client"), "disabled", True)
    is_stuck, unstuck, has_ended = threading.Event(), threading.Event(), threading.Event()

    def finalize():
        is_stuck.set()
        unstuck.wait(20)
        has_ended.set()

    def job(task):
        _variable = Variable(finalize)
        raise ValueError

    with with_a_job(cluster).worker(job):
        assert is_stuck.wait(20)
    assert not has_ended.is_set()
    unstuck.set()


@pytest.mark.usefixtures("_patient_threads")
@pytest.mark.parametrize("ending", ["resign", "close"])
@pytest.mark.parametrize("failing", [["elected"], ["lost"], ["elected", "lost"]], ids="+".join)
def test_a_stuck_finalizer_delays_neither_on_lost_nor_the_next_leader(cluster, failing, ending):
    election, unstuck, is_leading = cluster.election("leader"), threading.Event(), threading.Event()
    ran_in, freed_in = {}, []

    def finalize():
        unstuck.wait(20)
        freed_in.append(threading.current_thread())

    def function(name, term):
        ran_in[name] = threading.current_thread()
        is_leading.set()
        term.lost.wait(20)
        if name in failing:
            _variable = Variable(finalize)
            raise ValueError

    campaign = election.campaign(
        on_elected=partial(function, "elected"), on_lost=partial(function, "lost")
    )
    with campaign:
        assert is_leading.wait(20)
        with election.campaign() as rival:
            wait_until(election.candidates)
            getattr(campaign, ending)()
            rival.wait_elected(timeout=20)
            campaign.close()
    assert (list(ran_in), freed_in) == (["elected", "lost"], [])
    unstuck.set()
    wait_until(lambda: len(freed_in) == len(failing))
    if ending == "resign":  # a campaign that has ended does not wait for the log handlers
        assert set(freed_in) == set(ran_in.values())


def test_a_blocked_log_handler_does_not_stop_a_worker(cluster, handler):
    unblocked, freed = threading.Event(), []
    handler.on_error = lambda error: unblocked.wait(50)

    def job(task):
        _variable = Variable(lambda: freed.append(task.value))
        raise ValueError

    queue = cluster.queue("jobs", attempts=1)
    for number in range(5):
        queue.put(number)
    try:
        with queue.worker(job):
            wait_until(lambda: len(queue.dead()) == 5)
    finally:
        unblocked.set()
    wait_until(lambda: len(freed) == 5)


def test_a_worker_does_not_keep_the_pace_of_a_slow_log_handler(monkeypatch):
    """The handler takes 50 ms for each record, and a job fails every millisecond."""
    clock, waits = [log_thread.monotonic()], []

    class Gate:
        def acquire(self, timeout):
            waits.append(min(timeout, 0.05))
            clock[0] += waits[-1]

        def release(self):
            pass

    monkeypatch.setattr(log_thread, "monotonic", lambda: clock[0])
    logs = log_thread.LogGreenlet(Mock(new_gate=Gate), bool)
    for _ in range(20):
        logs.wait_for_handlers()
        clock[0] += 0.001
    assert 0.05 <= sum(waits) < 0.12
