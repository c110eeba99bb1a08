"""Callbacks that close themselves, async `on_lost` functions, and callbacks across a fork."""

import asyncio
import queue
import subprocess
import sys
import threading
from contextlib import AsyncExitStack, ExitStack

import anyio
import pytest

import folkmoot
import folkmoot.sync


@pytest.mark.parametrize("count", [1, 2])
def test_callbacks_can_leave_their_own_or_each_others_block(cluster, count):
    table, done, together = cluster.map("m"), queue.Queue(), threading.Barrier(count)
    stacks = [ExitStack() for _ in range(count)]

    def stop(number):
        together.wait(10)
        stacks[number - 1].close()
        done.put(table.get("a"))

    for number, stack in enumerate(stacks):
        stack.enter_context(table.on_change(lambda _, number=number: stop(number)))
    table.set("a", 1)
    assert [done.get(timeout=10) for _ in stacks] == [1] * count


@pytest.mark.parametrize("in_subtask", [False, True])
async def test_an_async_callback_can_leave_its_own_block(in_subtask):
    async with folkmoot.open("memory://") as cluster:
        table, stack, done = cluster.map("m"), AsyncExitStack(), anyio.Event()

        async def stop(change):
            if in_subtask:
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(stack.aclose)
            else:
                await stack.aclose()
            await table.get("a")  # the call is not cancelled
            done.set()

        handle = await stack.enter_async_context(table.on_change(stop))
        await table.set("a", 1)
        with anyio.fail_after(10):
            await done.wait()
        assert handle.is_closed


@pytest.mark.parametrize("wrap", [lambda function: function, lambda function: lambda: function()])  # noqa: PLW0108
def test_on_lost_runs_an_async_function(cluster, wrap):
    done = threading.Event()

    async def stop_work():
        await asyncio.sleep(0)
        done.set()

    cluster.lock("l").acquire().on_lost(wrap(stop_work))
    cluster.delete("l")
    assert done.wait(10)


@pytest.mark.parametrize("function", [None, lambda: (yield), lambda grant: None])
def test_on_lost_reports_a_function_that_cannot_run(cluster, function, caplog):
    with cluster.lock("l") as held:
        held.on_lost(function)
    assert "on_lost(): callback" in caplog.text


PROGRAM = """
import os, queue, subprocess, sys, folkmoot.sync
cluster = folkmoot.sync.open("shared://./data")
table, topic = cluster.map("m"), cluster.topic("t")
changes, messages = queue.SimpleQueue(), queue.SimpleQueue()
watching = table.on_change(changes.put).restart_after_fork()
topic.on_message(messages.put, since=0).restart_after_fork()
dropped = cluster.value("dropped").on_change(print)
cluster.value("quiet").on_change(print).restart_after_fork(False)
cluster.value("closed").on_change(print).close()
table.set("a", 1)
topic.publish("before")
assert (changes.get(timeout=20).value, messages.get(timeout=20).value) == (1, "before")
table.get("a")  # by now, the callback has returned
subprocess.run(["true"], preexec_fn=os.getpid)
if not (child := os.fork()):
    assert dropped.is_closed and not watching.is_closed
    assert changes.get(timeout=20).snapshot == {"a": 1}  # without any call to the cluster
    table.set("a", 2)
    topic.publish("after")
    assert (changes.get(timeout=20).value, messages.get(timeout=20).value) == (2, "after")
    if not (grandchild := os.fork()):
        assert changes.get(timeout=20).snapshot == {"a": 2}
        sys.exit()
    assert os.waitpid(grandchild, 0)[1] == 0
    with watching:
        pass
    sys.exit()
assert os.waitpid(child, 0)[1] == 0
assert changes.get(timeout=20).value == 2 and not watching.is_closed

def fork(_):
    if not (child := os.fork()):
        os._exit(not forking.is_closed)  # a restart would fork again
    statuses.put(os.waitpid(child, 0)[1])

dropped.close()
statuses, forking = queue.SimpleQueue(), cluster.topic("forks").on_message(fork)
forking.restart_after_fork()
cluster.topic("forks").publish(1)
assert statuses.get(timeout=20) == 0
"""

LATE_PATCH = """
import os, queue, sys, types, folkmoot.sync
sys.modules["gunicorn.workers.ggevent"] = types.ModuleType("ggevent")
table, changes = folkmoot.sync.open("shared://./data").map("m"), []
table.on_change(changes.append).restart_after_fork()
if not (child := os.fork()):
    import gevent.monkey
    gevent.monkey.patch_all()
    table.get("a")
    while not changes:
        gevent.sleep(0.01)
    sys.exit()
assert os.waitpid(child, 0)[1] == 0
"""


def run(program, directory):
    command = [sys.executable, "-Werror", "-Wignore::DeprecationWarning", "-Wignore:Monkey", "-c"]
    done = subprocess.run(
        [*command, program], cwd=directory, capture_output=True, text=True, timeout=50
    )
    assert done.returncode == 0, done.stderr
    return done.stderr.splitlines()


@pytest.mark.slow
@pytest.mark.parametrize("patch", ["", "from gevent import monkey; monkey.patch_all()"])
def test_a_child_restarts_a_callback_or_warns_once(patch, tmp_path):
    [warning] = run(patch + PROGRAM, tmp_path)
    assert "'dropped'" in warning
    assert "restart_after_fork()" in warning


@pytest.mark.slow
def test_the_restart_waits_for_a_worker_that_gevent_has_yet_to_patch(tmp_path):
    [warning] = run(LATE_PATCH, tmp_path)
    assert "patch_all()" in warning


def test_a_callback_outlives_a_cancellation_in_its_own_event_loop(cluster, caplog):
    topic, seen = cluster.topic("t"), queue.Queue()

    async def handle(value):
        if value == "bad":
            asyncio.current_task().cancel()
        await asyncio.sleep(0)
        seen.put(value)

    with topic.on_message(lambda message: asyncio.run(handle(message.value))):
        topic.publish("bad")
        topic.publish("good")
        assert seen.get(timeout=10) == "good"
    assert "has failed: CancelledError" in caplog.text


def test_closing_under_a_callback_s_lock_is_no_failure(caplog):
    holds = threading.Event()

    def hold(_):
        with cluster.lock("l") as grant:
            holds.set()
            grant.lost.wait(30)

    with folkmoot.sync.open("memory://") as cluster, cluster.map("m").on_change(hold, initial=True):
        assert holds.wait(30)
        cluster.close()
    assert not caplog.messages


async def test_closing_under_an_async_callback_s_lock_is_no_failure(caplog):
    holds = anyio.Event()

    async def hold(_):
        async with cluster.lock("l"):
            holds.set()
            await anyio.sleep_forever()

    async with folkmoot.open("memory://") as cluster:
        await cluster.map("m").on_change(hold, initial=True)
        await holds.wait()
    assert not caplog.messages


def test_a_refused_second_callback_leaves_the_first_running():
    with folkmoot.sync.open("memory://") as cluster:
        watch, seen = cluster.map("m").watch(), queue.SimpleQueue()
        with watch.on_change(seen.put):
            with pytest.raises(folkmoot.UsageError, match="entered before"):
                watch.on_change(print)
            cluster.map("m").set("k", 1)
            assert seen.get(timeout=10).value == 1
