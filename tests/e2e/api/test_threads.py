"""Programs with threads and forks on a real server: how they begin, end, and are interrupted."""

import os
import signal
import subprocess
import sys
import textwrap
from collections.abc import Iterator

import anyio
import pytest

import folkmoot
import folkmoot.sync
from tests.support.servers import ready_cluster

WARNINGS = ("-W", "default", "-W", "ignore:This process:DeprecationWarning")
"""All, but for that of Python 3.12 about forks of a process with threads: this thread stands still.
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[folkmoot.sync.Cluster]:
    with ready_cluster(nodes=1) as servers:
        with folkmoot.sync.open(servers.url) as cluster:
            yield cluster
        anyio.run(servers.stop)


@pytest.fixture
def url(cluster: folkmoot.sync.Cluster) -> str:
    return repr(cluster).split()[1].rstrip(",")


def program(text: str, url: str) -> subprocess.Popen[str]:
    """Start a program, in which `cluster` is that of the test, and all warnings are shown."""
    opened = "import folkmoot, folkmoot.sync, os, sys\ncluster = folkmoot.sync.open()\n"
    return subprocess.Popen(
        [sys.executable, *WARNINGS, "-c", opened + textwrap.dedent(text)],
        env={"FOLKMOOT_URL": url},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )


def output_of(text: str, url: str) -> str:
    """Return what a program prints; it must end well, and say nothing else."""
    running = program(text, url)
    try:
        output, errors = running.communicate(timeout=40)
    except BaseException:
        os.killpg(running.pid, signal.SIGKILL)  # its forks as well
        raise
    assert (running.returncode, errors) == (0, "")
    return output


def test_a_program_that_ends_gives_back_what_it_held(
    cluster: folkmoot.sync.Cluster, url: str
) -> None:
    """At once, and not when its session has expired."""
    assert output_of("print(cluster.lock('kept').acquire().held)", url) == "True\n"
    cluster.lock("kept").acquire_nowait().release()


DAEMON = """
    import atexit, threading
    end = folkmoot.sync.shutdown._end
    atexit.unregister(end)
    atexit.register(lambda: {later})  # after the sessions were closed, as what ends last is first
    atexit.register(end)
    entered = threading.Event()

    def work():
        with cluster.lock("daemon") as held:
            entered.set()
            while True:
                held.check()

    threading.Thread(target=work, daemon=True).start()
    entered.wait()
"""


def test_a_daemon_thread_holds_its_lock_while_it_runs(url: str) -> None:
    """Reproduces a lock that passed on while its holder worked, as other code ended slowly."""
    later = "print(cluster.lock('daemon').describe().holder is not None)"
    assert output_of(DAEMON.format(later=later), url) == "True\n"


def test_a_daemon_thread_that_leads_and_waits_in_a_call_gives_its_leadership_back(
    cluster: folkmoot.sync.Cluster, url: str
) -> None:
    text = """
        import threading
        lead = lambda _: cluster.counter("led").wait_for(at_least=1)
        threading.Thread(target=cluster.election("waits").run, args=(lead,), daemon=True).start()
        while not cluster.counter("led").describe().waiting:
            pass
    """
    assert output_of(text, url) == ""
    assert cluster.election("waits").leader() is None


def test_a_program_that_ends_leaves_an_occurrence_to_others(
    cluster: folkmoot.sync.Cluster, url: str
) -> None:
    """Reproduces one that it fired and never ran, while it waited for another daemon thread."""
    text = """
        import threading, time
        from folkmoot.api.occurrences import Every
        entered = threading.Event()
        now = [5]
        Every.now = staticmethod(lambda: now[0])
        folkmoot.primitives.messaging.schedule.LOOK_S = 0.01
        schedule = cluster.schedule("ending", every=10)

        def slow_to_leave():
            with cluster.lock("slow to leave") as held:
                entered.set()
                held.lost.wait()
                now[0] = 10
                time.sleep(0.3)

        threading.Thread(target=schedule.run, args=(print,), daemon=True).start()
        threading.Thread(target=slow_to_leave, daemon=True).start()
        entered.wait()
    """
    assert output_of(text, url) == ""
    assert cluster.schedule("ending").describe().fired == 0


@pytest.mark.parametrize(
    "work",
    [
        "jobs.run(lambda task: (signal_main(), task.lost.wait()))",
        "held = cluster.lock('l').acquire(); signal_main(); held.lost.wait(); print(jobs.get())",
    ],
)
def test_a_thread_that_a_signal_has_left_behind_loses_no_job(
    cluster: folkmoot.sync.Cluster, url: str, work: str
) -> None:
    """It is no daemon, and after the interrupted `join` Python takes it for ended."""
    jobs = cluster.queue(f"left/{len(work)}")
    jobs.put("film")
    text = f"""
        import signal, threading, time
        from folkmoot.runtime.stacks import thread_stack
        jobs, main = cluster.queue({jobs.name!r}), threading.main_thread().ident
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())

        def signal_main():
            while not any(f.f_code.co_name == "_shutdown" for f in thread_stack(main)):
                time.sleep(0.01)
            time.sleep(0.1)
            signal.pthread_kill(main, signal.SIGTERM)

        def work():
            {work}

        sys.unraisablehook = lambda _: None
        threading.Thread(target=work).start()
    """
    assert output_of(text, url) == ""
    assert [(one.value, one.attempts) for one in jobs.next(2)] == [("film", 0)]


def test_a_thread_holds_what_it_has_acquired_after_an_interrupted_join(url: str) -> None:
    text = """
        import signal, threading
        signal.signal(signal.SIGALRM, lambda *_: sys.exit())

        def work():
            held = cluster.lock("interrupted").acquire()
            signal.setitimer(signal.ITIMER_REAL, 0.1)
            print(held.lost.wait(), held.held, flush=True)
            held.release()

        worker = threading.Thread(target=work, daemon=True)
        worker.start()
        worker.join()
    """
    assert output_of(text, url) == "True True\n"


def test_a_leader_begins_no_job_when_the_program_ends(
    cluster: folkmoot.sync.Cluster, url: str
) -> None:
    """Reproduces jobs that were skipped, as the leader was told to leave, and acknowledged."""
    cluster.queue("led").put("film")
    text = """
        import threading
        leads = threading.Event()

        def lead(term):
            term.on_lost(told.set)
            leads.set()
            (told if sys.version_info[:2] != (3, 12) else term.lost).wait()
            with cluster.queue("led").take() as task:
                print(task.value)

        told = threading.Event()
        threading.Thread(target=cluster.election("jobs").run, args=(lead,), daemon=True).start()
        leads.wait()
    """
    assert output_of(text, url) == ""
    assert [(one.value, one.attempts) for one in cluster.queue("led").next(2)] == [("film", 0)]
    assert cluster.election("jobs").leader() is None


@pytest.mark.parametrize(
    "waits", ["cluster.counter('never').wait_for(at_least=1)", "take_a_lock()"]
)
def test_the_end_of_the_program_may_join_a_daemon_thread(url: str, waits: str) -> None:
    """Reproduces a program that never ended: a daemon held the lock of a logging handler."""
    text = f"""
        import atexit, threading
        atexit.unregister(folkmoot.sync.shutdown._end)
        atexit.register(lambda: (worker.join(), print("joined")))
        atexit.register(folkmoot.sync.shutdown._end)

        def take_a_lock():
            while True:
                with cluster.lock("joined"):
                    pass

        cluster.wait_ready()
        worker = threading.Thread(target=lambda: {waits}, daemon=True)
        worker.start()
    """
    assert output_of(text, url) == "joined\n"


def test_the_end_of_the_program_waits_for_a_cluster_that_was_let_go_just_before(url: str) -> None:
    text = """
        import anyio, gc
        close = folkmoot.Cluster.close

        async def slowly(self):
            await anyio.sleep(0.2)
            await close(self)
            print("closed")

        folkmoot.Cluster.close = slowly
        cluster.wait_ready()
        del cluster
        gc.collect()
    """
    assert output_of(text, url).startswith("closed")


def test_a_finalizer_does_not_wait_for_an_event_loop_that_is_frozen(url: str) -> None:
    """Reproduces a program that never ended, as a busy daemon had kept the sessions open."""
    text = """
        import threading, types
        entered = threading.Event()

        def work():
            with cluster.lock("busy"):
                entered.set()
                threading.Event().wait()

        class Service:
            def __del__(self, close=cluster.close, write=os.write):
                close()
                write(1, b"closed")

        sys.modules["service"] = types.ModuleType("service")
        sys.modules["service"].service = Service()
        threading.Thread(target=work, daemon=True).start()
        entered.wait()
    """
    assert output_of(text, url) == "closed"


def test_a_thread_finds_servers_by_name_after_the_main_thread_has_returned(url: str) -> None:
    """Reproduces a client that died at its next connection: asyncio's executor had ended."""
    text = """
        import threading

        def work():
            threading.main_thread().join()
            print(cluster.counter("by name").add(1))

        threading.Thread(target=work).start()
    """
    assert output_of(text, url.replace("127.0.0.1", "localhost")) == "1\n"


def test_threads_that_still_wait_do_not_keep_a_program(url: str) -> None:
    text = """
        import threading
        for _ in range(3):
            wait = lambda: cluster.counter("never").wait_for(at_least=1)
            threading.Thread(target=wait, daemon=True).start()
        with cluster.topic("t").subscribe() as messages:
            threading.Thread(target=list, args=(messages,), daemon=True).start()
            print(cluster.topic("t").publish(1) > 0)
            sys.exit()
    """
    assert output_of(text, url) == "True\n"


def test_ctrl_c_ends_a_wait(cluster: folkmoot.sync.Cluster, url: str) -> None:
    lock = cluster.lock("busy")
    text = """
        try:
            with cluster.lock("busy"):
                print("entered")
        except KeyboardInterrupt:
            print("interrupted", cluster.counter("after").add(1))
    """
    with lock, lock.watch():
        waiting = program(text, url)
        while lock.describe().waiting == 0:
            assert waiting.poll() is None, waiting.communicate()
        waiting.send_signal(signal.SIGINT)
        assert waiting.communicate(timeout=40) == ("interrupted 1\n", "")
        assert lock.describe().waiting == 0


def test_a_fork_has_a_session_of_its_own(cluster: folkmoot.sync.Cluster, url: str) -> None:
    """The child ends its interpreter, with all that it has inherited, and the parent goes on."""
    text = """
        counter = cluster.counter("forks")
        with cluster.lock("parent's") as held:
            print("parent", counter.add(1), flush=True)
            child = os.fork()
            if child == 0:
                print("child", counter.add(1), held.held, held.lost.is_set())
                try:
                    cluster.lock("parent's").acquire_nowait()
                except folkmoot.WouldBlock:
                    print("child has not the lock")
                sys.exit()
            print(os.waitpid(child, 0)[1])
            held.check()
            print("parent", counter.add(1))
    """
    expected = "parent 1\nchild 2 False True\nchild has not the lock\n0\nparent 3\n"
    assert output_of(text, url) == expected
    cluster.lock("parent's").acquire_nowait().release()


def test_a_fork_from_c_code_gets_its_own_session(url: str) -> None:
    """Reproduces workers of uWSGI, whose calls went to a thread that they did not have."""
    text = """
        import ctypes, time
        with cluster.lock("uwsgi") as held:
            loop = folkmoot.sync.runtime.thread.this_process().thread
            loop.pause()
            time.sleep(0.1)  # no other thread is to want the interpreter
            if not ctypes.PyDLL(None).fork():
                print(held.held, cluster.counter("requests").add(1, timeout=10), flush=True)
                os._exit(0)
            loop.resume()
            os.wait()
    """
    assert output_of(text, url) == "False 1\n"


def test_a_child_forked_in_a_thread_exits_after_its_last_thread(url):
    text = """
        import threading, time
        lock = cluster.lock("forked in a thread")
        lock.describe()

        def outlive(held):
            time.sleep(0.3)
            print("still held:", held.held, flush=True)

        def fork():
            if os.fork():
                print("status:", os.wait()[1], "holder:", lock.describe().holder)
            else:
                threading.Thread(target=outlive, args=(lock.acquire(),)).start()

        thread = threading.Thread(target=fork)
        thread.start()
        thread.join()
    """
    expected = "still held: True\nstatus: 0 holder: None\n"
    assert output_of(text, url.replace("127.0.0.1", "localhost")) == expected


def test_a_fork_that_has_run_its_parents_body_hears_of_it(url: str) -> None:
    text = """
        try:
            with cluster.lock("forked"):
                child = os.fork()
        except folkmoot.NotHeld:
            print("not held", child, flush=True)
            os._exit(0)
        print("parent", os.waitpid(child, 0)[1])
    """
    assert output_of(text, url) == "not held 0\nparent 0\n"


def test_forks_of_forks_and_many_at_once(url: str) -> None:
    text = """
        from concurrent.futures import ThreadPoolExecutor
        import multiprocessing, threading

        def work(number):
            with ThreadPoolExecutor(4) as pool:
                return sum(pool.map(lambda _: cluster.counter("work").add(1) > 0, range(20)))

        def busy():
            while not done.is_set():
                cluster.map("noise").set("k", 1)

        done = threading.Event()
        threads = [threading.Thread(target=busy) for _ in range(3)]
        for thread in threads:
            thread.start()
        with multiprocessing.get_context("fork").Pool(4) as pool:
            print(pool.map(work, range(8), chunksize=1))
        done.set()
        for thread in threads:
            thread.join()
        print(cluster.counter("work").get())
    """
    assert output_of(text, url) == f"{[20] * 8}\n160\n"


def test_an_embedded_cluster_is_not_copied_by_a_fork(url: str) -> None:
    text = """
        cluster = folkmoot.sync.open("memory://")  # opened, and not used yet
        if os.fork() == 0:
            try:
                cluster.lock("l").acquire()
            except folkmoot.UsageError as error:
                print(error)
            sys.exit()
        os.wait()
    """
    found = output_of(text, url)
    assert "do not exclude other processes" in found
    assert "or servers (folkmoot://" in found


def test_a_process_that_is_spawned_gets_the_cluster(url: str) -> None:
    text = """
        import concurrent.futures, multiprocessing, operator
        context = multiprocessing.get_context("spawn")
        with concurrent.futures.ProcessPoolExecutor(1, context) as pool:
            print(pool.submit(operator.methodcaller("counter", "sent"), cluster).result().add(2))
            print(pool.submit(folkmoot.sync.Cluster.delete, cluster, "nothing").result())
    """
    assert output_of(text, url) == "2\nFalse\n"


def test_a_daemon_thread_holds_what_it_has_acquired_while_it_runs(url: str) -> None:
    """Reproduces a lock that passed on while its holder worked, as no `with` stood around it."""
    text = DAEMON.replace('with cluster.lock("daemon") as held', "if held := lock.acquire()")
    text = '\n    lock = cluster.lock("acquired")' + text
    later = "print(lock.describe().holder is not None)"
    assert output_of(text.format(later=later), url) == "True\n"


def test_a_daemon_thread_that_has_acquired_hears_of_the_end(
    cluster: folkmoot.sync.Cluster, url: str
) -> None:
    """And one that waits for the same lock does not begin under it. One that has ended holds
    nothing up.
    """
    text = """
        import threading
        lock, acquired = cluster.lock("told"), threading.Event()

        def work():
            held = lock.acquire()
            acquired.set()
            print("told", held.lost.wait(), flush=True)
            held.release()

        ended = threading.Thread(target=cluster.lock("left").acquire)
        ended.start()
        ended.join()
        threading.Thread(target=work, daemon=True).start()
        acquired.wait()
        threading.Thread(target=work, daemon=True).start()
        while not lock.describe().waiting:
            pass
    """
    assert output_of(text, url) == "told True\n"
    for name in ("told", "left"):
        cluster.lock(name).acquire_nowait().release()


WORKERS = {
    "run": "jobs.run(job)",
    "take": "with jobs.take() as task: job(task)",
    "obtain": "task = jobs.obtain(); job(task); task.release()",
    "raises": "jobs.run(lambda task: job(task) / 0)",
    "transaction": "with jobs.take() as j, cluster.transaction() as t: job(j); t.do(j.release)",
}


@pytest.mark.parametrize("form", WORKERS)
def test_a_job_that_the_end_of_the_program_has_cut_short_comes_again(
    cluster: folkmoot.sync.Cluster, url: str, form: str
) -> None:
    """Reproduces one that was acknowledged, as it returned when `lost` told it to."""
    jobs = cluster.queue(f"cut/{form}")
    jobs.put("film")
    jobs.put("next")
    text = f"""
        import threading
        jobs, begun = cluster.queue("cut/{form}"), threading.Event()

        def job(task):
            print(task.value, flush=True)
            begun.set()
            return task.lost.wait()

        def work():
            {WORKERS[form]}

        threading.Thread(target=work, daemon=True).start()
        begun.wait()
    """
    assert output_of(text, url) == "film\n"
    assert [(one.value, one.attempts) for one in jobs.next(2)] == [("film", 0), ("next", 0)]


def test_a_child_of_multiprocessing_ends_after_its_threads(
    cluster: folkmoot.sync.Cluster, url: str
) -> None:
    """Reproduces one that closed its session under them, and waited for them for ever."""
    text = """
        import multiprocessing, threading
        from concurrent.futures import ThreadPoolExecutor

        def work():
            threading.main_thread().join()
            print(cluster.counter("late").add(1), flush=True)

        def child():
            global idle
            cluster.lock("child's").acquire()
            idle = ThreadPoolExecutor(1)
            idle.submit(int)
            threading.Thread(target=work).start()

        process = multiprocessing.get_context("fork").Process(target=child)
        process.start()
        process.join()
    """
    assert output_of(text, url) == "1\n"
    cluster.lock("child's").acquire_nowait().release()


def test_exit_handlers_can_use_the_cluster_after_multiprocessing_is_imported(url: str) -> None:
    """Reproduces multiprocessing's own `atexit` function, which closed all sessions first."""
    text = """
        import atexit
        atexit.register(lambda: print(cluster.counter("flushed").add(1)))
        import multiprocessing.util
        cluster.counter("flushed").add(1)
    """
    assert output_of(text, url) == "2\n"


@pytest.mark.parametrize(
    "entered",
    [
        "group('forked').join('me')",
        "topic('forked').cursor('c')",
        "topic('forked').subscribe()",
        "map('forked map').watch()",
        "hand_over()",
        "transaction()",
    ],
)
def test_a_fork_exits_from_within_its_parents_with(url: str, entered: str) -> None:
    text = f"""
        with cluster.{entered}:
            if not os.fork():
                sys.exit(0)
            print(os.wait()[1])
    """
    assert output_of(text, url) == "0\n"


@pytest.mark.rotating
@pytest.mark.parametrize("flags", [(), ("-X", "dev")], ids=["default", "dev"])
@pytest.mark.parametrize("kind", ["memory", "tcp"])
def test_a_handler_may_use_the_cluster_while_logging_is_configured(url, kind, flags) -> None:
    """Reproduces a hang: `dictConfig` holds a lock that the event loop needs."""
    program = """if True:
        import logging.config, os, sys, folkmoot.sync
        cluster = folkmoot.sync.open(sys.argv[1])
        def handler():
            logging.getLogger("other").setLevel("INFO")  # which empties the caches of all loggers
            print(cluster.counter(f"starts/{os.getpid()}").add(1))
            return logging.NullHandler()
        logging.config.dictConfig({"version": 1, "handlers": {"mine": {"()": handler}}})
    """
    command = [sys.executable, *flags, "-c", program, url if kind == "tcp" else "memory://"]
    assert subprocess.check_output(command, text=True, timeout=30) == "1\n"


def test_a_call_leaves_nothing_to_the_garbage_collector() -> None:
    """In a process of its own: the clusters of other tests become garbage as their threads end."""
    program = """if True:
        import gc, folkmoot.sync
        counter = folkmoot.sync.open("memory://").counter("collected")
        counter.add(1)
        gc.collect()
        gc.disable()
        for _ in range(100):
            counter.add(1)
        print(gc.collect())
    """
    assert int(subprocess.check_output([sys.executable, "-c", program], timeout=30)) < 100
