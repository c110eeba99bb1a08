"""`cluster.mutex()` across processes."""

import multiprocessing
import signal
import sys
import time
from concurrent.futures import ProcessPoolExecutor

import pytest

import folkmoot.sync
from tests.support.shared import can_lock

pytestmark = pytest.mark.slow

HOLDER = """
import folkmoot.sync, os, sys
cluster = folkmoot.sync.open(config=folkmoot.ClientConfig(session_timeout_s=0.5))
mutex = cluster.mutex("held", reentrant=True)
with mutex:
    if not (child := os.fork()):
        os._exit(mutex.acquire(blocking=False))
    assert os.waitpid(child, 0)[1] == 0, "the child has inherited the lock"
    print("holding", flush=True)
    sys.stdin.read()
"""


def count(mutex, path):
    for _ in range(20):
        with mutex:
            value = int(path.read_text())
            time.sleep(0.001)
            path.write_text(str(value + 1))


def test_eight_spawned_processes_count_under_a_pickled_mutex(shared, tmp_path):
    (path := tmp_path / "count").write_text("0")
    context = multiprocessing.get_context("spawn")
    with shared.open() as cluster:
        mutex = cluster.mutex("count")
        with ProcessPoolExecutor(8, context, initializer=context.Barrier(8).wait) as pool:
            list(pool.map(count, [mutex] * 8, [path] * 8))
    assert path.read_text() == "160"


@pytest.mark.skipif(sys.platform == "win32", reason="needs fork")
def test_a_mutex_lasts_as_long_as_the_process(shared):
    holder = shared.start("-c", HOLDER)
    assert holder.stdout.readline() == "holding\n"
    holder.send_signal(signal.SIGSTOP)
    with shared.open() as cluster:
        assert not can_lock(cluster, 1.5)
        holder.kill()
        assert can_lock(cluster)


def test_closing_the_cluster_ends_its_mutexes(shared):
    with shared.open() as cluster:
        mutex = cluster.mutex("held")
        mutex.acquire()
        cluster.map("m").set("k", 1, fence=mutex.grant)
    assert not shared.layout.has_server()
    with pytest.raises(folkmoot.LockLost):
        mutex.release()
    with pytest.raises(folkmoot.ClosedError):
        cluster.mutex("other").acquire()
    (unused := shared.open()).close()
    with pytest.raises(folkmoot.ClosedError):
        unused.mutex("other").acquire()
