"""What `Queue.worker()` and the other job loops do in threads and processes."""

import asyncio
import gc
import logging
import pickle  # noqa: TID251 - as a process pool copies a cluster
import sys
import threading
import time
import types
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import folkmoot
import folkmoot.sync
from folkmoot.runtime import native
from folkmoot.runtime.cancellation import shelter
from tests.support.polling import wait_until
from tests.support.processes import paused, run_python


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    url = f"shared://{tmp_path_factory.mktemp('jobs')}"
    with folkmoot.sync.open(url):
        yield url


@pytest.fixture
def jobs(url):
    with folkmoot.sync.open(url) as cluster:
        yield (queue := cluster.queue("jobs", attempts=1))
        cluster.delete(queue.name)


def left_in(jobs):
    assert not jobs.describe().delivered
    return [(one.value, one.attempts) for one in jobs.next(100) + jobs.dead()]


def test_jobs_run_side_by_side_and_bad_ones_become_dead_letters(jobs):
    together = threading.Barrier(4)

    def job(task):
        together.wait(20)
        sys.exit(task.value)

    for value in "text", 0, 0, 3:
        jobs.put(value)
    with jobs.cluster.queue("jobs", int).worker(job, concurrency=3):
        together.wait(20)
    assert left_in(jobs) == [("text", 1), (3, 1)]


def test_a_thread_cleans_up_after_its_ttl(jobs):
    def job(task):
        task.lost.wait()
        jobs.cluster.map("results").set("cleaned", True, fence=task)

    jobs.put(1)
    with jobs.worker(job, ttl=0.05):
        assert wait_until(jobs.dead)[0].reason == "exceeded ttl=0.05 s"
    assert jobs.cluster.map("results").get("cleaned")


@pytest.fixture
def _only_explicit_collections():
    """Disable the cycle collector, which can run finalizers in any thread."""
    gc.disable()
    yield
    gc.enable()


@pytest.mark.usefixtures("_only_explicit_collections")
def test_a_stopped_jobs_finalizers_run_outside_the_event_loop(cluster, monkeypatch):
    """In the loop, a slow finalizer would stop the heartbeats and cost the process its locks."""
    # The records that pytest captures would keep the job's error, and so its variables.
    monkeypatch.setattr(logging.getLogger("folkmoot"), "propagate", False)
    loops = []

    class Upload:
        def __del__(self):
            loops.append(asyncio._get_running_loop())

    def job(task):
        _upload = Upload()
        task.lost.wait(20)
        time.sleep(0.05)  # the loop handles the stop before the job ends
        raise TimeoutError

    def collect():
        gc.collect()
        return loops

    queue = cluster.queue("uploads", attempts=1)
    queue.put(1)
    with queue.worker(job, ttl=0.05):
        wait_until(queue.dead)
    assert wait_until(collect) == [None]


@pytest.mark.slow
def test_a_job_whose_transaction_is_unanswered_may_have_been_acknowledged(jobs, url, caplog):
    server = int(Path(url.removeprefix("shared://"), "LOCK").read_text().split()[1])

    def job(task):
        with paused(server), jobs.cluster.transaction(timeout=0.1) as transaction:
            transaction.do(task.release)

    jobs.put(1)
    with jobs.worker(job):
        report = wait_until(lambda: [one for one in caplog.messages if "acknowledged" in one])[0]
    assert "may have been acknowledged" in report
    assert "OutcomeUnknown" in report
    assert "was lost: released" not in caplog.text
    assert left_in(jobs) == []


def test_a_stuck_thread_is_fenced_off_and_replaced(jobs, monkeypatch):
    monkeypatch.setattr(shelter, "CLEANUP_TIMEOUT_S", 0.1)
    unstuck, tasks = threading.Event(), []

    def job(task):
        tasks.append(task)
        unstuck.wait(20)

    jobs.put(1)
    jobs.put(2)
    with jobs.worker(job, ttl=0.05):
        wait_until(lambda: len(tasks) == 2)
    with pytest.raises(folkmoot.FolkmootError, match="token"):
        jobs.put(3, fence=tasks[0].fence)
    unstuck.set()
    assert left_in(jobs) == [(1, 1), (2, 1)]


@pytest.mark.parametrize("is_copy", [False, True])
def test_a_job_can_use_a_closing_cluster_during_its_grace(url, jobs, is_copy):
    cluster, sibling = (pickle.loads(pickle.dumps(jobs.cluster)).start() for _ in range(2))
    cluster, begun = cluster if is_copy else folkmoot.sync.open(url), threading.Event()

    def job(task):
        begun.set()
        wait_until(lambda: worker.is_closed)
        with cluster.mutex("mutex"), cluster.lock("lock"):
            task.check()

    worker = cluster.queue("jobs", attempts=1).worker(job).start()
    jobs.put(1)
    jobs.put(2)
    with sibling, sibling.queue("other").worker(print) as other:
        assert begun.wait(20)
        cluster.close()
        assert (worker.wait(timeout=20), other.is_closed) == (True, False)
    assert left_in(jobs) == [(2, 0)]


def take(queue, function):
    with queue.take() as task:
        function(task)


@pytest.mark.heavy
@pytest.mark.parametrize("form", [take, folkmoot.sync.Queue.run])
@pytest.mark.parametrize("notices", ["nothing", "lost", "held", "an outer lock"])
def test_a_job_is_acknowledged_during_a_close_unless_it_noticed(url, jobs, form, notices):
    cluster, begun = folkmoot.sync.open(url), threading.Event()

    def job(task, outer=None):
        begun.set()
        if notices == "nothing":
            wait_until(lambda: task._holder.claim.ending)
        elif notices == "held":
            wait_until(lambda: not task.held)
        else:
            (outer or task).lost.wait()

    def under_lock(queue, _):
        with cluster.lock("outer") as held:
            form(queue, lambda task: job(task, held))

    jobs.put(1)
    with ThreadPoolExecutor() as pool, cluster:
        pool.submit(under_lock if notices == "an outer lock" else form, cluster.queue("jobs"), job)
        assert begun.wait(20)
    assert left_in(jobs) == ([] if notices == "nothing" else [(1, 0)])


def test_a_web_servers_master_leaves_the_jobs_to_its_workers(jobs, monkeypatch):
    uwsgi, done = types.SimpleNamespace(worker_id=lambda: 0), []
    monkeypatch.setitem(sys.modules, "uwsgi", uwsgi)
    jobs.put(1)
    with jobs.worker(done.append) as worker:
        with pytest.raises(folkmoot.UsageError, match="master"):
            worker.wait()
        uwsgi.worker_id = lambda: 1
        uwsgi.post_fork_hook()
        wait_until(lambda: done)


def test_isolation_stops_a_job_without_its_grace(jobs):
    tasks = []
    jobs.put(1)
    with jobs.worker(lambda task: (tasks.append(task), task.lost.wait()), grace=None) as worker:
        wait_until(lambda: tasks)
        run, restore = worker._suspend()
        assert run.finished.wait(20)
        restore()
        wait_until(lambda: len(tasks) == 2)
        tasks[1].lost.set()
    assert left_in(jobs) == []


def test_leaving_the_block_reports_a_function_that_was_async(jobs):
    jobs.put(1)
    worker = jobs.worker(lambda _: asyncio.sleep(0))
    with pytest.raises(folkmoot.UsageError, match="async def"), worker:
        wait_until(lambda: worker.is_closed)
    assert left_in(jobs) == [(1, 0)]


@pytest.fixture
def refused_threads(monkeypatch):
    names, new_thread = set(), native.new_thread

    def limited(function, name):
        if name in names:
            raise RuntimeError("can't start new thread")
        return new_thread(function, name)

    monkeypatch.setattr(native, "new_thread", limited)
    return names


def test_a_refused_thread_is_logged_and_started_later(jobs, refused_threads, caplog):
    together = threading.Barrier(3)
    refused_threads.add("folkmoot.sync job")
    jobs.put(1)
    jobs.put(2)
    with jobs.worker(lambda _: together.wait(20), concurrency=2):
        wait_until(lambda: "reduces its concurrency to 0" in caplog.text)
        refused_threads.clear()
        together.wait(20)
    assert left_in(jobs) == []


def test_a_worker_ends_if_its_own_thread_is_refused(jobs, refused_threads):
    refused_threads.add("folkmoot.sync worker")
    worker = jobs.worker(print)
    with pytest.raises(RuntimeError, match="cannot start a thread"):
        worker.wait(timeout=1)
    worker.close()


def test_the_log_names_a_revoked_job_while_it_still_runs(jobs, caplog):
    begun, logged = threading.Event(), threading.Event()
    number = jobs.put(1)
    with jobs.worker(lambda _: (begun.set(), logged.wait(20))):
        assert begun.wait(20)
        jobs.revoke(number, "bury")
        wait_until(lambda: "was lost" in caplog.text)
        text = caplog.text
        logged.set()
    assert f"job {number} from queue 'jobs'" in text


PROGRAM = """
import os, signal, sys, threading, time
import folkmoot.sync
folkmoot.runtime.cancellation.shelter.CLEANUP_TIMEOUT_S = 0.5
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
jobs, begun = folkmoot.sync.open(sys.argv[1]).queue("jobs"), []

def job(task):
    begun.append(task)
    time.sleep(task.value)

worker = jobs.worker(job, concurrency=2, grace=2).start()
while len(begun) < 2:
    time.sleep(0.01)
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("", ""),
        ("", "with worker: signal.raise_signal(signal.SIGTERM)"),
        ("", "jobs.cluster.close()"),
        ("import warnings; warnings.simplefilter('ignore')", "os.fork()"),
        ("import gevent.monkey; gevent.monkey.patch_all()", ""),
    ],
)
def test_an_exit_finishes_one_job_and_puts_a_stuck_one_back(url, jobs, before, after):
    for seconds in 1, 999, 0:
        jobs.put(seconds)
    ended = run_python("-c", before + PROGRAM + after, url, timeout=40, check=True)
    assert "Traceback" not in ended.stderr
    assert left_in(jobs) == [(999, 0), (0, 0)]


@pytest.mark.parametrize("grace", [0, 20])
def test_a_schedules_worker_has_the_same_grace(url, grace, caplog):
    begun, held = threading.Event(), []

    def job(firing):
        begun.set()
        wait_until(lambda: worker.is_closed)
        held.append(firing.due > 0 and not firing.lost.wait(0.05 if grace else 20))

    with folkmoot.sync.open(url) as cluster:
        worker = cluster.schedule("often", every=0.05).worker(job, grace=grace)
        worker.start()
        assert begun.wait(20)
    assert held == [bool(grace)]
    wait_until(lambda: ("was cut off" in caplog.text) == (not grace))


def test_lost_jobs_run_alone_among_all_clusters_of_a_process(url):
    running, seen = set(), []

    def job(task):
        running.add(task.id)
        task.lost.wait(0.1)
        seen.append(len(running))
        running.remove(task.id)

    with folkmoot.sync.open(url) as one, folkmoot.sync.open(url) as other:
        queues, lease = [each.queue("lost", attempts=2) for each in (one, other)], one.lease(ttl=30)
        for value in range(4):
            queues[0].put(value)
            queues[0].obtain(lease=lease)
        lease.revoke()
        for queue in queues:
            queue.worker(job, concurrency=2).start()
        wait_until(lambda: len(seen) == 4)
    assert seen == [1] * 4


def test_key_none_means_no_key_and_discard_deletes_all_dead_letters(jobs):
    for value in range(3):
        jobs.put(value, key=None)
    for task in [jobs.obtain(timeout=0), jobs.obtain(timeout=0)]:
        task.fail()
    assert (jobs.discard(), left_in(jobs)) == (2, [(2, 0)])
