"""A blocking function that has raised frees its local variables, in its own thread."""

import gc
import logging
import sys
import threading
import time
from contextlib import contextmanager, suppress
from traceback import walk_tb

import pytest

import folkmoot
from folkmoot.sync.runtime.process import this_process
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


@pytest.mark.parametrize("stuck_in", ["finalizer", "log handler"])
def test_the_ttl_replaces_a_thread_that_is_stuck_after_its_job_failed(
    cluster, handler, monkeypatch, stuck_in
):
    monkeypatch.setattr("folkmoot.runtime.cancellation.shelter.CLEANUP_TIMEOUT_S", 0.1)
    unstuck, done, queue = threading.Event(), [], cluster.queue("jobs", retry_delay=0)
    if stuck_in == "log handler":
        handler.on_error = lambda error: unstuck.wait(50)

    def job(task):
        if (task.value, task.attempt) == ("bad", 1):
            _variable = Variable(lambda: unstuck.wait(50))
            raise ValueError
        done.append(task.value)

    for value in "bad", "good":
        queue.put(value)
    with queue.worker(job, ttl=0.2):
        try:
            wait_until(lambda: {*done} == {"bad", "good"})
        finally:
            unstuck.set()


@pytest.mark.parametrize(("start", "fail"), [one for one in LOOPS if one.values[1] is raises])
def test_a_failure_is_logged_once_with_its_variables(cluster, handler, start, fail):
    logged, freed = [], threading.Event()
    handler.on_error = lambda error: logged.append(
        any("_variable" in frame.f_locals for frame, _ in walk_tb(error.__traceback__))
    )

    def function(grant):
        if not freed.is_set():
            _variable = Variable(freed.set)
            fail(grant)

    with start(cluster, function):
        assert freed.wait(20)
    this_process().thread.logs.flush(20)
    assert logged == [True]


def test_clearing_a_traceback_does_not_close_a_suspended_generator(cluster):
    def results():
        try:
            raise ValueError
        except ValueError as error:
            yield error
        yield "next"

    def job(task):
        raise next(shared)

    shared, queue = results(), with_a_job(cluster)
    with queue.worker(job):
        wait_until(queue.dead)
    assert next(shared) == "next"
