"""The grace of jobs at exit, and forks from Folkmoot's threads, in real interpreters."""

import os
import signal
import subprocess
import sys
from textwrap import dedent

import pytest

import folkmoot.sync

PRELUDE = """
import atexit, os, signal, sys, threading, time
from concurrent import futures
import folkmoot.sync.grace

cluster = folkmoot.sync.open()
queue = cluster.queue(sys.argv[1])
started, done = threading.Event(), threading.Event()

def until(condition):
    while not condition():
        time.sleep(0.01)

def in_grace(function, jobs=1, **options):
    '''Start a job that calls the function once its grace has begun.'''
    def work(job):
        started.set()
        until(lambda: worker.is_closed)
        function(job)
    worker = queue.worker(work, **options).start()
    for value in range(jobs):
        queue.put(value)
    started.wait()

def use_threads(job):
    print(futures.ThreadPoolExecutor().submit(str, "ok").result())

def start_worker():
    queue.worker(lambda job: (use_threads(job), done.set())).start()

def put_late():
    until(lambda: not threading.main_thread().is_alive())
    time.sleep(0.2)
    queue.put(1)
    done.wait()
"""

# Each program prints "ok", and leaves this many jobs in its queue.
PROGRAMS = {
    "unlimited job that waits for an exit handler": (
        0,
        """
        folkmoot.sync.grace.UNLIMITED_GRACE_S = 0.1
        atexit.register(done.set)
        in_grace(lambda job: (done.wait(), time.sleep(0.2), print("ok")), grace=None)
        """,
    ),
    "test server, and a Python that starts no threads at exit": (
        0,
        """
        from folkmoot.testing.redirection import redirect_to_new_server
        def refuse(thread):
            raise RuntimeError("can't create new thread at interpreter shutdown")
        with redirect_to_new_server([]):
            print("ok")
        atexit.register(setattr, threading.Thread, "start", refuse)
        """,
    ),
    "one of two sessions closes too slowly": (
        0,
        """
        import asyncio, folkmoot.sync.shutdown as shutdown
        class Session:
            is_started = False
            def __init__(self, delay_s):
                self.close = lambda: asyncio.sleep(delay_s)
        queue.size()
        sessions = [Session(60), *shutdown.open_sessions(), Session(0)]
        shutdown.END_WITHIN_S, shutdown.open_sessions = 0.2, lambda: sessions
        print("ok")
        """,
    ),
    "new thread pool": (0, "in_grace(use_threads)"),
    "new process pool": (
        0,
        """
        def work(job):
            with futures.ProcessPoolExecutor(1) as pool:
                print(pool.submit(cluster.counter("in grace").add).result() and "ok")
        in_grace(work)
        """,
    ),
    "idle pools": (
        0,
        """
        pools = futures.ProcessPoolExecutor(1), futures.ThreadPoolExecutor(1)
        def use():
            return "".join(pool.submit(str, text).result() for pool, text in zip(pools, "ok"))
        use()
        in_grace(lambda job: print(use()))
        """,
    ),
    "thread that outlives main": (0, "start_worker(); threading.Thread(target=put_late).start()"),
    "queued executor call": (
        0,
        """
        start_worker()
        pool = futures.ThreadPoolExecutor(1)
        pool.submit(time.sleep, 0.2), pool.submit(put_late)
        """,
    ),
    "running executor call": (
        0,
        "start_worker(); pool = futures.ThreadPoolExecutor(); pool.submit(put_late)",
    ),
    "dropped executor": (0, "start_worker(); futures.ThreadPoolExecutor().submit(put_late)"),
    "executor that a job keeps busy": (
        0,
        """
        pool = futures.ThreadPoolExecutor(1)
        def repeat():
            if not done.wait(0.01):
                pool.submit(repeat)
        pool.submit(repeat)
        in_grace(lambda job: (done.set(), time.sleep(0.1), print("ok")))
        """,
    ),
    "grace runs out": (1, "in_grace(lambda job: (job.lost.wait(), use_threads(job)), grace=0.1)"),
    "backlog and a slow handler": (
        2,
        """
        atexit.register(lambda: (cluster.counter("flushed").add(), time.sleep(0.4)))
        in_grace(use_threads, jobs=3)
        """,
    ),
    "handler waits for its job": (
        0,
        """
        folkmoot.sync.grace.RESUME_AFTER_S = 600
        queue.worker(lambda job: done.set()).start()
        atexit.register(lambda: (queue.put(1), done.wait(), print("ok")))
        """,
    ),
    "handler waits for its transaction's job": (
        0,
        """
        folkmoot.sync.grace.RESUME_AFTER_S = 600
        queue.worker(lambda job: done.set()).start()
        @atexit.register
        def handler():
            with cluster.transaction() as transaction:
                transaction.do(cluster.queue(queue.name).put, 1)
            done.wait(), print("ok")
        """,
    ),
    "handler waits for an earlier job": (
        0,
        """
        folkmoot.sync.grace.RESUME_AFTER_S = 0.5
        queue.worker(lambda job: done.set()).start()
        queue.put(1, delay=0.3)
        atexit.register(lambda: (done.wait(), print("ok")))
        """,
    ),
    "worker in a child": (
        0,
        """
        import multiprocessing
        pool = futures.ThreadPoolExecutor()
        def main():
            pool.submit(int).result()
            in_grace(use_threads)
        (child := multiprocessing.get_context("fork").Process(target=main)).start()
        child.join()
        """,
    ),
}

FORK = """
import logging, multiprocessing
def child():
    for _ in range(2):
        with cluster.lock(queue.name + "/child"):
            time.sleep(0.15)
    cluster.lock(queue.name + "/child").acquire()
    print("ok")

def fork(*_):
    (process := multiprocessing.get_context("fork").Process(target=child)).start()
    process.join()
    done.set()
"""
FORKING_THREADS = {
    "job": "queue.worker(fork).start(); queue.put(1)",
    "campaign": "cluster.election(queue.name + '/e').campaign(on_elected=fork).start()",
    "callback": """
        topic = cluster.topic(queue.name + "/t")
        topic.on_message(fork).restart_after_fork(False)
        topic.publish(1)
        """,
    "on_lost": """
        logging.disable()
        (held := cluster.lock(queue.name + "/l").acquire()).on_lost(fork)
        cluster.lock(queue.name + "/l").break_lock()
        """,
    "log handler": """
        logging.getLogger("folkmoot").addHandler(handler := logging.Handler())
        handler.emit = fork
        worker = queue.worker(lambda job: (worker.close(), 1 / 0)).start()
        queue.put(1)
        """,
}


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    url = f"shared://{tmp_path_factory.mktemp('exit')}/data"
    with folkmoot.sync.open(url) as cluster:
        cluster.wait_ready()
        yield url, cluster


def run(url, name, text):
    command = [sys.executable, "-u", "-W", "ignore:This process", "-c", text, name]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    env = {**os.environ, "FOLKMOOT_URL": url}
    with subprocess.Popen(command, env=env, start_new_session=True, **pipes) as child:
        try:
            return child.communicate(timeout=20)
        except subprocess.TimeoutExpired:
            os.killpg(child.pid, signal.SIGKILL)
            pytest.fail(f"it did not exit: {child.communicate()}")


@pytest.mark.parametrize("name", PROGRAMS)
def test_jobs_at_exit(store, name):
    (url, cluster), (left, text) = store, PROGRAMS[name]
    output, errors = run(url, name, PRELUDE + dedent(text))
    assert output == "ok\n", errors
    assert "Traceback" not in errors
    queue = cluster.queue(name)
    assert (len(queue.next(5)), queue.running(), queue.delayed()) == (left, [], [])


FAILING = """
def rows():
    try:
        yield
    finally:
        time.sleep(1)  # longer than the exit waits for the log handlers
        os.write(1, b"ok")

def fail(grant):
    next(source := rows())
    started.set()
    raise ValueError

def fail_when_stopped(grant):
    next(source := rows())
    started.set()
    grant.lost.wait()
    grant.check()

election = cluster.election(queue.name + "/leader")
queue.put(1)
"""
FAILURES_AT_EXIT = {
    "failed job": "with queue.worker(fail): started.wait()",
    "stopped job": "with queue.worker(fail_when_stopped, grace=0): started.wait()",
    "open worker": "queue.worker(fail_when_stopped, grace=0).start(); started.wait()",
    "closed campaign": "with election.campaign(on_elected=fail_when_stopped): started.wait()",
    "open campaign": "election.campaign(on_elected=fail_when_stopped).start(); started.wait()",
    "daemon thread": """
        threading.Thread(target=election.run, args=[fail_when_stopped], daemon=True).start()
        started.wait()
        """,
}


@pytest.mark.parametrize("name", FAILURES_AT_EXIT)
def test_the_exit_waits_for_the_finalizers_of_a_failed_function(store, name):
    output, errors = run(store[0], name, PRELUDE + FAILING + dedent(FAILURES_AT_EXIT[name]))
    assert output == "ok", errors


def test_the_exit_does_not_wait_for_a_failure_that_is_not_being_freed(store):
    text = """
        import folkmoot.client.deadline as deadline
        import anyio
        async def back_off(retry, error):
            done.set()
            await anyio.sleep_forever()
        def overloaded(job):
            raise folkmoot.Overloaded("busy")
        deadline.Retry.after = back_off
        folkmoot.runtime.cancellation.shelter.CLEANUP_TIMEOUT_S = 60
        threading.Thread(target=queue.run, args=[overloaded], daemon=True).start()
        done.wait()
        """
    _, errors = run(store[0], "backing off", PRELUDE + FAILING + dedent(text))
    assert "did not stop" not in errors


def test_the_exit_gives_up_on_a_stuck_finalizer_with_a_warning(store):
    text = """
        folkmoot.runtime.cancellation.shelter.CLEANUP_TIMEOUT_S = 0.3
        def rows():
            try:
                yield
            finally:
                done.set()
                threading.Event().wait()
        with queue.worker(fail):
            done.wait()
        """
    _, errors = run(store[0], "stuck finalizer", PRELUDE + FAILING + dedent(text))
    assert "did not stop within 0.3 s" in errors


WAITING = """
import logging
folkmoot.sync.grace.APPLICATION_WAIT_S = 0.3
warned = threading.Event()
logging.getLogger("folkmoot").addHandler(handler := logging.Handler())
handler.emit = lambda record: (print(record.getMessage()), warned.set())
pool = futures.ThreadPoolExecutor(1, "slow")
"""
# The executors' calls end only once a job's grace has begun. The thread still needs its worker.
SLOW_EXITS = {
    "running call": "pool.submit(done.wait)",
    "queued call": "pool.submit(done.wait), pool.submit(int)",
    "call of a dropped executor": "pool.submit(done.wait), pool.submit(int); del pool",
    "call that cannot be inspected": "pool.submit(done.wait); del futures.thread._WorkItem",
    "thread": """
        def live_on():
            warned.wait(), time.sleep(1.2)
            assert not done.is_set()
        threading.Thread(target=live_on, name="slow_0").start()
        """,
}


@pytest.mark.parametrize("name", SLOW_EXITS)
def test_a_delayed_exit_names_the_thread_in_one_warning(store, name):
    text = f"{PRELUDE}{WAITING}{dedent(SLOW_EXITS[name])}\nin_grace(lambda job: done.set())"
    output, errors = run(store[0], f"slow {name}", text)
    [warning] = output.splitlines()
    assert "'slow_0'" in warning
    assert not errors


@pytest.mark.parametrize("name", ["thread._python_exit", "process._threads_wakeups"])
def test_a_job_gets_its_grace_without_a_private_name_of_the_executors(store, name):
    text = f"""
        import concurrent.futures.process, concurrent.futures.thread
        hidden = futures.{name}
        del futures.{name}
        in_grace(lambda job: print("ok"))
        futures.{name} = hidden  # Python's own shutdown needs it
        """
    assert run(store[0], name, PRELUDE + dedent(text)) == ("ok\n", "")


@pytest.mark.parametrize(("call", "retried"), [("signal.raise_signal, 15", 1), ("sys.exit", 0)])
def test_a_job_is_retried_if_a_signal_ends_its_call_in_a_process_pool(store, call, retried):
    text = f"""
        import multiprocessing
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())
        def work(job):
            started.set()
            with futures.ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
                pool.submit({call}).result()
        with queue.worker(work):
            queue.put(1)
            started.wait()
            until(lambda: not queue.running())
        print(len(queue.delayed() or queue.next(1)))
        """
    assert run(store[0], call, PRELUDE + dedent(text))[0] == f"{retried}\n"


@pytest.mark.parametrize(
    "start",
    ["in_grace(interrupt, grace=None)", "start_worker(); threading.Timer(0.3, interrupt).start()"],
    ids=["grace", "threads"],
)
def test_ctrl_c_ends_the_wait(store, start):
    text = """
        signal.signal(signal.SIGINT, signal.default_int_handler)
        (pool := futures.ProcessPoolExecutor(1)).submit(int).result()
        def interrupt(*_):
            time.sleep(0.2)
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
            done.wait()
        """
    assert "KeyboardInterrupt" in run(store[0], start, PRELUDE + dedent(text) + start)[1]


@pytest.mark.parametrize("name", FORKING_THREADS)
def test_a_child_of_one_of_our_threads_uses_the_cluster_and_closes_its_session(store, name):
    url, cluster = store
    text = f"{PRELUDE}{FORK}{dedent(FORKING_THREADS[name])}\ndone.wait()"
    assert run(url, name, text) == ("ok\n", "")
    cluster.lock(f"{name}/child").acquire_nowait().release()


def test_a_greenlet_s_job_gets_its_grace_and_can_fork(store):
    pytest.importorskip("gevent")
    patch = "from gevent import monkey; monkey.patch_all()"
    text = f"{patch}{PRELUDE}{FORK}in_grace(lambda job: (fork(), use_threads(job)))"
    output, errors = run(store[0], "gevent", text)
    assert output == "ok\nok\n", errors
    # Since Python 3.13, gevent's own fork hook prints an error after the main thread has ended.
    assert not errors or "FakeHandle" in errors
