"""Holders on shared:// that cannot release: a closed or blocked event loop, and a hung thread."""

import asyncio
import os
import signal
import sys
import threading
import time

import pytest

import folkmoot
import folkmoot.sync
from folkmoot.core.state.resources.directory import Directory
from folkmoot.primitives.grants import silent_holders
from folkmoot.runtime.cancellation import shelter
from tests.support.polling import wait_until
from tests.support.shared import can_lock
from tests.support.sync.interruptions import started

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")]

LOOP_OWNER = """
import asyncio, folkmoot, gc, importlib, sys, time
from folkmoot.client import loop_closing

async def hold(entered, ttl):
    global held
    config = folkmoot.ClientConfig(session_timeout_s=0.5)
    async with folkmoot.open(config=config) as cluster, cluster.lock("held").hold(ttl=ttl) as held:
        await asyncio.sleep(0.1)  # the timer that observes the loop is renewed meanwhile
        entered.set_result(None)
        await asyncio.Event().wait()

loop_closing._TIMER_S = 0.02
loop = importlib.import_module(sys.argv[1]).new_event_loop()
task = loop.create_task(hold(entered := loop.create_future(), eval(sys.argv[2])))
loop.run_until_complete(entered)
print("paused", flush=True)
for line in sys.stdin:
    exec(line)
    print(held.held, flush=True)
"""


def start_loop_owner(shared, module="asyncio", ttl=None):
    pytest.importorskip(module)
    child = shared.start("-c", LOOP_OWNER, module, ttl)
    assert child.stdout.readline() == "paused\n"
    return child


def holds_after(child, statement):
    print(statement, file=child.stdin, flush=True)
    return {"True\n": True, "False\n": False}[child.stdout.readline()]


@pytest.mark.parametrize("module", ["asyncio", "uvloop"])
def test_a_paused_loop_keeps_its_lock_and_a_closed_one_does_not(shared, module):
    owner = start_loop_owner(shared, module)
    with shared.open() as cluster:
        assert holds_after(owner, "gc.collect()")
        assert not can_lock(cluster, 1.5)
        assert holds_after(owner, "loop.run_until_complete(asyncio.sleep(0.1))")
        assert holds_after(owner, "import os; os.fork() or (loop.close(), os._exit(0)); os.wait()")
        assert not can_lock(cluster, 0.3)
        assert not holds_after(owner, "loop.close()")
        assert can_lock(cluster)
        assert owner.poll() is None


def test_a_loop_that_jumps_to_its_next_timer_stays_near_the_present(shared):
    class JumpingLoop(asyncio.SelectorEventLoop):
        """Waits for I/O for a moment, and then sets its clock to the next timer."""

        now = 0.0

        def __init__(self):
            super().__init__()
            select = self._selector.select

            def jump(timeout):
                events = select(min(0.02, 1 if timeout is None else timeout))
                self.now += 0 if events or timeout is None else timeout
                return events

            self._selector.select = jump

        def time(self):
            return self.now

    async def main():
        async with folkmoot.open(shared.url) as cluster, cluster.lock("held") as held:
            await asyncio.sleep(3)
            held.check()
        await asyncio.to_thread(time.sleep, 0.2)
        return asyncio.get_running_loop().time()

    with shared.open() as cluster, asyncio.Runner(loop_factory=JumpingLoop) as runner:
        cluster.wait_ready()
        assert runner.run(main()) < 600


def test_a_ttl_frees_the_lock_of_a_blocked_event_loop(shared):
    owner = start_loop_owner(shared, ttl=1)
    with shared.open() as cluster:
        assert can_lock(cluster)
        assert not holds_after(owner, "pass")


def by_extend(cluster, _):
    grant = cluster.lock("held").acquire()
    cluster.lock("held").extend(grant, 0.3)
    return grant


BLOCKS = {
    "hold": lambda cluster, ttl: cluster.lock("held").hold(ttl=ttl),
    "acquire": lambda cluster, ttl: cluster.lock("held").acquire(ttl=ttl),
    "locks": lambda cluster, ttl: cluster.locks("held", "other", ttl=ttl),
    "extend": by_extend,
}


@pytest.mark.parametrize("form", BLOCKS)
def test_a_ttl_frees_the_lock_of_a_hung_thread(shared, form, monkeypatch, caplog):
    monkeypatch.setattr(shelter, "CLEANUP_TIMEOUT_S", 0.5)
    entered, may_return = threading.Event(), threading.Event()

    def hang():
        for _ in range(20):  # so that the next acquisition takes the direct path
            assert can_lock(hung)
        with BLOCKS[form](hung, 0.3):
            entered.set()
            may_return.wait(30)

    with shared.open() as hung, shared.open() as cluster:
        thread = started(hang)
        assert entered.wait(30)
        with cluster.lock("held").hold(timeout=10) as held:
            wait_until(lambda: "'held' did not stop within 0.5 s of its ttl" in caplog.text)
            may_return.set()
            with pytest.raises(folkmoot.LockLost, match="ttl"):
                thread.result(10)
            assert cluster.lock("held").describe().holder.token == held.token


def test_a_ttl_frees_the_lock_of_a_hung_thread_whose_session_was_ended(shared, monkeypatch):
    monkeypatch.setattr(shelter, "CLEANUP_TIMEOUT_S", 0.5)
    may_return = threading.Event()

    def hang():
        with hung.lock("held").hold(ttl=2):
            may_return.wait(30)

    with shared.open() as hung, shared.open() as cluster:
        cluster.wait_ready()
        thread = started(hang)
        holder = wait_until(lambda: cluster.lock("held").describe().holder)
        directory = cluster.session().cluster.client.directory
        assert cluster.run(lambda: directory.command(Directory.end_session, holder.session))
        assert can_lock(cluster)
        may_return.set()
        with pytest.raises(folkmoot.LockLost):
            thread.result(10)


@pytest.mark.parametrize("form", ["lock", "mutex"])
def test_a_waiting_thread_names_a_stopped_holder(shared, form, monkeypatch, caplog):
    monkeypatch.setattr(silent_holders, "BLOCKED_S", 1)
    monkeypatch.setattr(silent_holders, "POLL_S", 0.1)
    owner = start_loop_owner(shared)
    os.kill(owner.pid, signal.SIGSTOP)

    def wait():
        for _ in range(20):  # so that the wait begins on the direct path
            with cluster.lock("free"):
                pass
        with getattr(cluster, form)("held"):
            pass

    config = folkmoot.ClientConfig(session_timeout_s=2)
    with folkmoot.sync.open(shared.url, config=config) as cluster:
        thread = started(wait)
        wait_until(lambda: f" {owner.pid}' (session " in caplog.text)
        owner.kill()
        thread.result(10)
    assert caplog.text.count("waiting for the lock 'held', whose holder") == 1
