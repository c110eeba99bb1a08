"""`snapshots()` and `wait_until()` with threads and forks."""

import queue
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import folkmoot.sync
from folkmoot.cli.local.processes import free_ports
from tests.support.processes import run_python


def test_threads_share_a_view_until_it_is_closed(cluster):
    table, value, finished = cluster.map("m"), cluster.value("v"), queue.Queue()

    def read(snapshots):
        for table_now, value_now in snapshots:
            assert table_now.get("k") == value_now
            if value_now == 19:
                finished.put(None)

    with ThreadPoolExecutor(2) as pool, cluster.cached(table.cached(prefix="k"), value) as live:
        readers = [pool.submit(read, live.snapshots()) for _ in range(2)]
        for number in range(20):
            with cluster.transaction() as transaction:
                transaction.do(table.set, "k", number)
                transaction.do(value.set, number)
        for _ in readers:
            finished.get(timeout=20)
    for reader in readers:
        reader.result()
    with pytest.raises(folkmoot.ClosedError):
        live.snapshots()


def test_groups_and_elections_have_views(cluster):
    group, election = cluster.group("g"), cluster.election("e")
    snapshots = cluster.cached(group, election).snapshots()
    assert next(snapshots) == ({}, None)
    with group.join(1, name="me"), election.lead(value="host"):
        assert next(snapshots) == (group.cached(), election.cached().leader())
        assert election.cached().leader().value == "host"
    cluster.close()
    with pytest.raises(folkmoot.ClosedError):
        next(snapshots)


def test_a_predicate_runs_in_the_calling_thread(cluster):
    table = cluster.map("m")
    view = table.cached()

    def advance(now):
        assert threading.current_thread() is threading.main_thread()
        table.set("k", now.get("k", 0) + 1, if_version=now.version("k"))
        return now.get("k") == 3

    assert view.wait_until(advance, timeout=20) == {"k": 3}
    assert view.wait_until(len, timeout=0) == {"k": 4}
    with pytest.raises(KeyError):
        view.wait_until(lambda now: now["absent"])
    with pytest.raises(folkmoot.OperationTimeout, match="did not satisfy"):
        view.wait_until(lambda now: not table.set("k", 0), timeout=0.02)


def test_the_timeout_of_wait_until_includes_the_load(monkeypatch):
    monkeypatch.setattr("folkmoot.primitives.maps.views.LAST_ANSWER_S", 0)
    with (
        folkmoot.sync.open(f"folkmoot://127.0.0.1:{free_ports(1)[0]}") as cluster,
        pytest.raises(folkmoot.OperationTimeout),
    ):
        cluster.map("m").cached().wait_until(len, timeout=0.02)


def test_bad_parts_are_refused(cluster):
    with folkmoot.sync.open("memory://") as other:
        for parts in [(), ("m",), (cluster.lock("l"),), (other.map("m"),)]:
            with pytest.raises(folkmoot.UsageError):
                cluster.cached(*parts)


PROGRAM = """
import os, sys, folkmoot.sync
cluster = folkmoot.sync.open()
table, value = cluster.map("m"), cluster.value("v")
live = cluster.cached(table.cached(prefix="k"), value)
snapshots = live.snapshots()

def count(start):
    for number in range(start, start + 30):
        table.set("k", number)
        for _ in range(6):  # enough calls in a row for the thread to use the socket itself
            value.set(number)
        assert next(snapshots) == ({"k": number}, number)

count(0)
if not (child := os.fork()):
    assert live.snapshot() == ({"k": 29}, 29)
    count(30)
    sys.exit()
assert os.waitpid(child, 0)[1] == 0
print(live.wait_until(lambda now: now[1] == 59)[0]["k"])
"""


@pytest.mark.slow
@pytest.mark.parametrize("host", ["threading", "gevent"])
def test_a_loop_sees_its_own_writes_and_survives_a_fork(folkmoot_servers, host):
    patch = "from gevent import monkey; monkey.patch_all()" if host == "gevent" else ""
    done = run_python("-Wignore::DeprecationWarning", "-c", patch + PROGRAM, timeout=40)
    assert (done.returncode, done.stdout, done.stderr) == (0, "59\n", "")
