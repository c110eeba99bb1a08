"""`Membership.own()` through the blocking API."""

import os
import queue
import signal
import subprocess
import sys
import threading

import pytest

import folkmoot.sync
from folkmoot import ResourceDeleted, UsageError
from folkmoot.runtime import native
from tests.contracts.grants.runtimes import Threads, drive
from tests.support.processes import run_python

SHARDS = [f"shard-{number}" for number in range(6)]
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="forks, or stops a process")


@pytest.fixture
def group():
    with folkmoot.sync.open("memory://") as cluster:
        yield cluster.group("g")


def eventually(condition):
    assert drive(Threads().until(condition))


def serve(shard, term):
    term.lost.wait()


def shard_threads():
    return [one for one in threading.enumerate() if one.name == "folkmoot.sync shard"]


def test_shards_move_once_their_threads_have_returned(group):
    locks, overlaps = {shard: threading.Lock() for shard in SHARDS}, []

    def work(shard, term):
        if not locks[shard].acquire(blocking=False):
            overlaps.append(shard)
        try:  # the write raises if the term ends first
            group.cluster.map("m").set(shard, term.token, fence=term)
            term.lost.wait()
        finally:
            threading.Event().wait(0.02)
            locks[shard].release()

    with group.join(None, name="a") as a, a.own(SHARDS, work) as first:
        eventually(lambda: group.cluster.map("m").size() == len(SHARDS))
        assert first.owned == SHARDS
        with group.join(None, name="b") as b, b.own(SHARDS, work) as second:
            eventually(lambda: {"a": first.owned, "b": second.owned} == group.assign(SHARDS))
        eventually(lambda: first.owned == SHARDS)
        first.replace(SHARDS[:2])
        eventually(lambda: first.owned == SHARDS[:2] and len(shard_threads()) == 2)
    assert (first.owned, overlaps, first.error) == ([], [], None)
    eventually(lambda: not shard_threads())


def test_function_can_close_its_ownership(group):
    with group.join(None) as me:
        ownership = me.own(SHARDS, lambda shard, term: ownership.close())
        assert ownership.wait(timeout=20)


def test_leaving_or_deleting_the_group_ends_the_ownership(group):
    with group.join(None) as me:
        ownership = me.own(SHARDS, serve).start()
        eventually(lambda: ownership.owned)
    assert ownership.wait(timeout=20)
    with group.join(None) as me, me.own(SHARDS, serve) as ownership:
        eventually(lambda: ownership.owned)
        group.cluster.delete("g")
        with pytest.raises(ResourceDeleted):
            ownership.wait(timeout=20)


def test_closing_the_cluster_stops_the_functions(group, caplog):
    started, stopped = queue.SimpleQueue(), []

    def work(shard, term):
        started.put(shard)
        term.lost.wait()
        stopped.append(shard)

    ownership = group.join(None).obtain().own(SHARDS, work).start()
    for _ in SHARDS:
        started.get(timeout=20)
    group.cluster.close()
    assert (sorted(stopped), ownership.wait(timeout=20), caplog.text) == (SHARDS, True, "")


@pytest.mark.slow
def test_shard_without_a_thread_is_started_later(group, monkeypatch, caplog):
    def refuse(function, name):
        raise RuntimeError("can't start new thread")

    with group.join(None) as me, me.own(["a"], serve) as ownership:
        eventually(lambda: ownership.owned)
        with monkeypatch.context() as patch:
            patch.setattr(native, "new_thread", refuse)
            ownership.replace(["a", "b"])
            eventually(lambda: "shard 'b' is not running" in caplog.text)
        eventually(lambda: ownership.owned == ["a", "b"])


def test_misuse_is_reported(group):
    async def coroutine(shard, term): ...

    with group.join(None) as me:
        with pytest.raises(UsageError, match="regular function"):
            me.own(SHARDS, coroutine)
        with pytest.raises(UsageError, match="not a collection"):
            me.own("shard", serve)
        ownership = me.own(SHARDS, serve)
        with pytest.raises(UsageError, match="not started"):
            _ = ownership.owned
        with pytest.warns(RuntimeWarning, match="never started"):
            del ownership


OWNER = """
import os, sys, threading, folkmoot.sync

def serve(shard, term):
    started.release()
    term.lost.wait()
    os.write(1, b"stopped\\n")

started, cluster = threading.Semaphore(0), folkmoot.sync.open(sys.argv[1])
me = cluster.group("g").join(None, name="owner").obtain()
ownership = me.own(["a", "b"], serve).start()
started.acquire(), started.acquire()
"""
FORK = """
if not os.fork():
    print(ownership.owned, flush=True)
    try:
        ownership.wait()
    except folkmoot.UsageError as error:
        print(str(error).partition(": ")[2], flush=True)
    os._exit(0)
os.wait()
print(ownership.owned, flush=True)
"""


@on_linux
@pytest.mark.slow
def test_forked_child_owns_nothing_and_exit_stops_the_functions(tmp_path):
    done = run_python("-c", OWNER + FORK, f"shared://{tmp_path}/data")
    advice = "call join() and own() after the fork"
    assert done.stdout.splitlines() == ["[]", advice, "['a', 'b']", "stopped", "stopped"]
    assert not done.stderr


@on_linux
@pytest.mark.slow
def test_stopped_owner_keeps_its_shards_on_a_shared_directory_and_is_reported(tmp_path):
    url = f"shared://{tmp_path}/data"
    command = [sys.executable, "-c", OWNER + "print(flush=True); input()", url]
    with folkmoot.sync.open(url) as cluster, cluster.group("g").join(None, name="next") as me:
        client = cluster._async.client

        def silent_holders():
            return str(cluster.run(lambda: client.admin("status"))["silent_holders"])

        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as owner:
            try:
                owner.stdout.readline()
                os.kill(owner.pid, signal.SIGSTOP)
                ownership = me.own(["a", "b"], serve).start()
                eventually(lambda: list(cluster.group("g").members()) == ["next"])
                eventually(lambda: "g/shards/" in silent_holders())
                assert ownership.owned == []
            finally:
                owner.kill()
        eventually(lambda: ownership.owned == ["a", "b"])
