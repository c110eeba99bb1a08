"""Timeouts and sessions follow real time while freezegun or time-machine controls the clock."""

import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from datetime import timedelta

import anyio
import freezegun
import pytest
import time_machine

import folkmoot
import folkmoot.sync
from folkmoot.runtime import real_time
from folkmoot.runtime.loop_clock import loop_clock
from folkmoot.runtime.wakeup import Wakeup

pytestmark = pytest.mark.slow  # freezegun scans every loaded module

BACKENDS = pytest.mark.parametrize("backend", ["asyncio", "trio"])


@pytest.fixture(params=["freezegun", "time-machine"])
def freeze(request):
    if request.param == "freezegun":
        return freezegun.freeze_time("2024-01-01")
    return time_machine.travel(1_704_067_200, tick=False)


def skip_a_year(clock):
    (getattr(clock, "shift", None) or clock.tick)(timedelta(days=365))


def test_threads_time_out_and_keep_their_locks(freeze):
    with folkmoot.sync.open("memory://") as cluster, ThreadPoolExecutor(1) as pool:
        lock = cluster.lock("l")
        with lock.hold(ttl=600) as held:
            with freeze as clock:
                skip_a_year(clock)
                with pytest.raises(folkmoot.LockTimeout):
                    pool.submit(lock.acquire, timeout=0.05).result()
                with cluster.map("m").watch() as changes, pytest.raises(folkmoot.OperationTimeout):
                    changes.get(timeout=0.05)
                assert not held.lost.wait(0.01)
            with pytest.raises(folkmoot.LockTimeout):
                pool.submit(lock.acquire, timeout=0.05).result()


@pytest.mark.rotating
@BACKENDS
@pytest.mark.parametrize("opens_first", [False, True])
def test_tasks_time_out_and_keep_their_locks(freeze, backend, opens_first):
    async def time_out(cluster):
        with pytest.raises(folkmoot.LockTimeout):
            await cluster.lock("l").acquire(timeout=0.05)
        with pytest.raises(TimeoutError):
            await cluster.counter("n").wait_for(at_least=1, timeout=0.05)
        with pytest.raises(TimeoutError):
            await cluster.queue("q").get(timeout=0.05)

    async def main():
        async with AsyncExitStack() as stack:
            cluster = folkmoot.open("memory://")
            if opens_first:
                await stack.enter_async_context(cluster)
            with freeze as clock:
                if not opens_first:
                    await stack.enter_async_context(cluster)
                held = await cluster.lock("l").acquire(ttl=600)
                skip_a_year(clock)
                await time_out(cluster)
            await time_out(cluster)
            held.check()

    anyio.run(main, backend=backend)


@pytest.mark.rotating
@BACKENDS
def test_a_request_to_an_unreachable_cluster_times_out(freeze, backend):
    async def main(port):
        async with folkmoot.open(f"folkmoot://127.0.0.1:{port}") as cluster:
            with pytest.raises(TimeoutError):
                await cluster.counter("n").add(1, timeout=0.05)
            with pytest.raises(TimeoutError):
                await cluster.counter("n").wait_for(at_least=1, timeout=0.05)
            with pytest.raises(TimeoutError):
                await cluster.lock("l").acquire(timeout=0.05)

    with socket.socket() as refusing, freeze:
        refusing.bind(("127.0.0.1", 0))
        anyio.run(main, refusing.getsockname()[1], backend=backend)


@pytest.mark.rotating
@BACKENDS
def test_the_session_clock_keeps_running(freeze, backend):
    """Otherwise `check()` would pass after the servers had expired the session."""

    async def main():
        now = loop_clock()
        before = now()
        time.sleep(0.02)  # noqa: ASYNC251 - a blocked event loop
        skip_a_year(clock)
        await real_time.sleep(0.02)
        assert 0.03 < now() - before < 3600

    with freeze as clock:
        anyio.run(main, backend=backend)


@BACKENDS
def test_a_wait_times_out_after_the_clock_is_set_back(backend):
    async def main():
        wakeup = Wakeup()
        with anyio.move_on_after(0):
            await wakeup.wait(0.05)  # leaves its timer running
        with freezegun.freeze_time("1970-01-01"):
            assert not await wakeup.wait(0.1)

    anyio.run(main, backend=backend)
