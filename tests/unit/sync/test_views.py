"""Views and callbacks with threads, forks and gevent."""

import copy
import queue
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import folkmoot.sync
from folkmoot.cli.local.processes import free_ports
from tests.support.processes import run_python


def test_threads_see_whole_transactions(cluster):
    table, done = cluster.map("m"), threading.Event()
    table.set_many({"0": 0, "last": 0})
    view = table.cached()

    def read():
        while not done.wait(0.0001):
            for found in (dict(view.items()), view.snapshot()):
                assert list(found) == [str(found["last"]), "last"]

    with ThreadPoolExecutor(3) as pool:
        readers = [pool.submit(read) for _ in range(3)]
        try:
            for number in range(1, 30):
                with cluster.transaction() as transaction:
                    transaction.do(table.delete, str(number - 1))
                    transaction.do(table.set_many, {str(number): 0, "last": number})
            view.wait_for()
        finally:
            done.set()
        for reader in readers:
            reader.result()
    assert view["last"] == 29
    view.close()
    with pytest.raises(folkmoot.ClosedError):
        view.get("last")
    assert table.describe(consistency="sequential").watchers == 0


def test_dropped_view_unsubscribes(cluster):
    value = cluster.value("v")
    assert value.cached().get(5) == 5
    value.set(1)
    assert value.describe(consistency="sequential").watchers == 0


def test_failed_load_is_retried_by_the_next_read(cluster):
    users = cluster.set("s")
    users.add("ann")
    view = users.cached(max_bytes=10)
    with pytest.raises(folkmoot.LimitExceeded):
        len(view)
    users.clear()
    assert len(view) == 0
    cluster.close()
    with pytest.raises(folkmoot.ClosedError):
        len(view)


def test_load_times_out_or_ends_with_close():
    with folkmoot.sync.open(f"folkmoot://127.0.0.1:{free_ports(1)[0]}") as cluster:
        with pytest.raises(folkmoot.OperationTimeout, match="not loaded"):
            cluster.map("m").cached(timeout=0.02).get("a")
        view = cluster.map("m").cached()
        threading.Timer(0.02, view.close).start()
        with pytest.raises(folkmoot.ClosedError):
            view.get("a")


def test_callback_uses_the_cluster_and_closes_itself(cluster):
    table, seen = cluster.map("m"), queue.Queue()

    def count(change):
        if change.key == "b":
            handle.close()
        seen.put(cluster.counter("c").add(change.value))
        raise ValueError("logged")

    with table.on_change(count) as handle:
        table.set_many({"a": 1, "b": 2, "c": 4})
        assert [seen.get(timeout=10), seen.get(timeout=10)] == [1, 3]
    assert seen.empty()
    assert table.describe(consistency="sequential").watchers == 0


def test_callback_ends_with_its_resource_or_cluster(cluster):
    deleted, closed = cluster.map("m").on_change(print), cluster.topic("t").on_message(print)
    cluster.delete("m")
    assert deleted._run.finished.wait(10)
    assert isinstance(deleted.error, folkmoot.ResourceDeleted)
    cluster.close()
    assert closed._run.finished.wait(10)
    assert (closed.is_closed, closed.error) == (True, None)


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("closed", "action", "is_logged"),
    [
        ("cluster", "read", False),
        ("cluster", "write", False),
        ("cluster", "wait", False),
        ("cluster", "fail", True),
        ("cluster", "misuse", True),
        ("view", "read", True),
    ],
)
def test_closing_the_cluster_is_no_failure_of_a_running_callback(
    cluster, caplog, closed, action, is_logged
):
    table, lock, release = cluster.map("m"), cluster.lock("busy"), threading.Event()
    view, running = table.cached(), threading.Event()
    view.wait_for()
    actions = {
        "read": lambda: release.wait(10) and view.get("a"),
        "write": lambda: release.wait(10) and table.set("b", 1),
        "wait": lock.acquire,
        "misuse": lambda: release.wait(10) and copy.copy(view),
        "fail": lambda: release.wait(10) and int("not a number"),
    }
    grant = lock.acquire()
    with table.on_change(lambda _: running.set() or actions[action]()) as handle:
        table.set("a", 1)
        assert running.wait(10)
        grant.check()
        {"cluster": cluster, "view": view}[closed].close()
        release.set()
    assert ("has failed" in caplog.text, handle.error) == (is_logged, None)
    assert "has ended" not in caplog.text


@pytest.mark.slow
def test_exit_is_no_failure_of_a_running_callback():
    program = """if True:
        import threading, folkmoot.sync
        from folkmoot.primitives.maps.view_follower import Follower

        running, closed = threading.Event(), threading.Event()

        def close_and_pause(follower, error=None, close=Follower.close):
            close(follower, error)
            if not closed.is_set():
                closed.set()
                print(handle._run.finished.wait(5))

        Follower.close = close_and_pause
        table = folkmoot.sync.open("memory://").map("m")
        view = table.cached()
        view.wait_for()
        handle = table.on_change(lambda _: (running.set(), closed.wait(), view.get("a")))
        table.set("a", 1)
        running.wait()
    """
    done = run_python("-c", program)
    assert (done.stdout, done.stderr) == ("True\n", "")


def test_async_callback_is_rejected(cluster):
    async def react(change): ...

    with pytest.raises(folkmoot.UsageError, match="is async"):
        cluster.map("m").on_change(react)


PROGRAM = """
import os, queue, sys, time, folkmoot.sync
cluster = folkmoot.sync.open()
table, seen = cluster.map("m"), queue.Queue()
view = table.cached()
handle = table.on_change(lambda change: seen.put(table.get(change.key)))
handle.restart_after_fork(False)
view.wait_for(table.set("a", 1))
assert seen.get(timeout=20) == view["a"] == 1
if not (child := os.fork()):
    assert handle.is_closed
    table.set("a", 2)
    while view["a"] != 2:
        time.sleep(0.01)
    handle.close()
    view.close()
    sys.exit()
assert os.waitpid(child, 0)[1] == 0
assert seen.get(timeout=20) == 2
view.wait_for(table.set("a", 3))
print(view["a"], seen.get(timeout=20))
"""


@pytest.mark.slow
@pytest.mark.parametrize("host", ["threading", "gevent"])
def test_fork_and_exit_without_closing(folkmoot_servers, host):
    patch = "from gevent import monkey; monkey.patch_all()" if host == "gevent" else ""
    done = run_python("-Wignore::DeprecationWarning", "-c", patch + PROGRAM, timeout=40)
    assert (done.returncode, done.stdout, done.stderr) == (0, "3 3\n", "")
