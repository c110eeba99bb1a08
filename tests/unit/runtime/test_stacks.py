"""Reading the frames of a running thread, which a garbage collection can free on Python 3.11."""

import gc
import os
import sys
import threading
import time
import types

import anyio
import pytest

import folkmoot
from folkmoot.runtime import reloader, stacks
from tests.support.processes import run_python

READ_DURING_COLLECTIONS = """
import gc, sys, threading, time
from concurrent.futures import ThreadPoolExecutor
from folkmoot.runtime.reloader import is_reloader_parent
from folkmoot.server.hangs.watch import HangWatch
from folkmoot.sync import executors
from folkmoot.sync.workers.preloading import is_server_master

sys.modules["flask.cli"] = sys.modules["gunicorn.arbiter"] = sys
main = threading.main_thread()

def read():
    for _ in range(300):
        {read}
        time.sleep(0.0001)

def let_others_run(*_):
    if threading.current_thread() is not main:
        time.sleep(0.0001)

def recurse(depth):
    recurse(depth - 1) if depth else time.sleep(0.00001)

gc.callbacks.append(let_others_run)
gc.set_threshold(10)
reading, depth = ThreadPoolExecutor().submit(read), 0
while not reading.done():
    recurse(depth := (depth + 17) % 40)
reading.result()
assert gc.isenabled()
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "read",
    [
        "is_reloader_parent()",
        "is_server_master()",
        "list(executors._running_calls(main))",
        "HangWatch().check(0)",
    ],
)
def test_reading_a_running_threads_stack_survives_garbage_collections(read):
    result = run_python("-c", READ_DURING_COLLECTIONS.format(read=read))
    assert (result.returncode, result.stderr) == (0, "")


def test_a_stack_starts_with_its_outermost_frame():
    def inner():
        return stacks.thread_stack(threading.get_ident())

    names = [frame.f_code.co_name for frame in inner()]
    assert names.index("test_a_stack_starts_with_its_outermost_frame") == names.index("inner") - 1
    assert stacks.thread_stack(0) == []


def test_a_disabled_collector_stays_disabled():
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        stacks.other_stacks()
        assert not gc.isenabled()
    finally:
        if was_enabled:
            gc.enable()


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(os, "fork"), reason="forks")
def test_a_child_that_is_forked_during_a_read_collects_garbage():
    program = """
import gc, os, threading, time
from folkmoot.runtime import stacks

class Frame:
    @property
    def f_locals(self):
        is_reading.set()
        time.sleep(0.2)
        return {}

is_reading = threading.Event()
threading.Thread(target=stacks.local_of, args=(Frame(), "self")).start()
is_reading.wait()
if os.fork() == 0:
    stacks.other_stacks()
    print(gc.isenabled(), flush=True)
    os._exit(0)
os.wait()
"""
    assert run_python("-c", program).stdout == "True\n"


@pytest.fixture
def stack_reads(monkeypatch):
    """Pretend that Flask's command line is loaded, and list the reads of the main stack."""
    reads = []
    monkeypatch.setitem(sys.modules, "flask.cli", types.ModuleType("flask.cli"))
    monkeypatch.setattr(reloader, "main_stack", lambda: reads.append(None) or [])
    return reads


async def test_a_campaign_and_a_worker_read_the_main_stack_only_when_they_start(stack_reads):
    async def work(_):
        pass

    async with (
        folkmoot.open("memory://") as cluster,
        cluster.election("leader").campaign() as campaign,
        cluster.queue("jobs").worker(work),
    ):
        await campaign.wait_elected()
        await anyio.sleep(10 * reloader.POLL_S)
        assert len(stack_reads) == 2


@pytest.mark.slow
def test_a_scheduler_reads_the_main_stack_only_when_it_starts(
    folkmoot_cluster, stack_reads, monkeypatch
):
    from apscheduler.schedulers.background import BackgroundScheduler

    from folkmoot.integrations import apscheduler

    monkeypatch.setattr(apscheduler, "LOOK_S", 0.01)
    apscheduler.only_one(scheduler := BackgroundScheduler(), folkmoot_cluster, "jobs")
    time.sleep(0.3)
    scheduler.shutdown()
    assert len(stack_reads) == 1
