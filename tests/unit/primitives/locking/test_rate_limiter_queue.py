"""A rate limiter delivers its rate, in order, whatever becomes of its waiters."""

import math
from functools import partial

import anyio
import pytest

import folkmoot
import folkmoot.sync
from folkmoot.primitives.locking import permit_ledger
from folkmoot.testing import simulate


async def callers(passed, count, *, every=0.0, patience=math.inf, burst=1):
    """Start callers of a limiter with ten permits a second. Record (arrival, passage) times."""

    async def call(limiter):
        arrived = anyio.current_time()
        with anyio.move_on_after(patience):
            await limiter.acquire()
            passed.append((arrived, anyio.current_time()))

    async with folkmoot.open() as cluster, anyio.create_task_group() as tasks:
        await cluster.wait_ready()
        for _ in range(count):
            tasks.start_soon(call, cluster.rate_limiter("r", rate=10, burst=burst))
            await anyio.sleep(every)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("clients", "every", "burst"), [(1, 0.05, 10), (1, 0.015, 1), (4, 0.1, 1), (23, 1.01, 1)]
)
@pytest.mark.rotating
def test_cancelled_waiters_cost_no_permits(clients, every, burst):
    passed = []
    program = partial(callers, passed, int(7 / every), every=every, patience=1, burst=burst)

    async def main(simulation):
        processes = []
        for number in range(clients):
            processes.append(simulation.start(program, name=f"client{number}"))
            await simulation.sleep(every / clients)
        for process in processes:
            await process

    simulate(main)
    assert 36 <= sum(2 <= at - passed[0][1] < 6 for _, at in passed) <= 41


@pytest.mark.heavy
@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_dead_client_wastes_three_seconds(fault):
    passed = []

    async def main(simulation):
        crawler = simulation.start(partial(callers, passed, 300), name="crawler")
        while len(passed) < 5:
            await simulation.sleep(0.1)
        simulation.kill(crawler) if fault == "kill" else simulation.pause(crawler, 60)
        await simulation.start(partial(callers, passed, 1), name="successor")

    simulate(main)
    assert passed[-1][1] - passed[-2][1] < 3.5


@pytest.mark.heavy
def test_order_holds_across_clients():
    passed = []

    async def main(simulation):
        first = simulation.start(partial(callers, passed, 80), name="first")
        while not passed:
            await simulation.sleep(0.1)
        await simulation.start(partial(callers, passed, 10, every=0.1), name="second")
        await first

    simulate(main)
    assert len(passed) == 90
    assert passed == sorted(passed)


def test_callers_wait_for_room_in_a_full_queue(monkeypatch):
    monkeypatch.setattr(permit_ledger, "QUEUED_MAX", 3)
    passed = []

    async def main(simulation):
        await simulation.start(partial(callers, passed, 11), name="client")

    simulate(main)
    assert passed[10][1] - passed[0][1] == pytest.approx(1, abs=0.1)


def test_waiters_outlast_a_deletion():
    passed = []

    async def delete():
        async with folkmoot.open() as cluster:
            await cluster.delete("r")

    async def main(simulation):
        client = simulation.start(partial(callers, passed, 10), name="client")
        while not passed:
            await simulation.sleep(0.1)
        await simulation.start(delete)
        await client

    simulate(main)
    assert len(passed) == 10


def test_describe_is_current_on_an_idle_cluster():
    async def program():
        async with folkmoot.open() as cluster:
            limiter = cluster.rate_limiter("r", rate=10)
            await limiter.acquire(10)
            for expected in (3, 6):
                await anyio.sleep(0.3)
                assert await limiter.describe() == {"available": expected}

    async def main(simulation):
        await simulation.start(program)

    simulate(main)


@pytest.mark.parametrize(
    ("rate", "whole", "per_ms"), [(10.0, 10, 1000), (0.5, 1, 2000), (2.5, 3, 1200), (0.3, 1, 3334)]
)
def test_float_rate(rate, whole, per_ms):
    expected = {"rate": whole, "per_ms": per_ms, "burst": whole}
    assert folkmoot.RateLimiter.configuration(rate) == expected


@pytest.mark.parametrize("given", [(0.0,), (-0.5,), (math.nan,), (math.inf,), (1.5, 0.001)])
def test_unusable_rate(given):
    with pytest.raises(folkmoot.UsageError, match="rate="):
        folkmoot.RateLimiter.configuration(*given)


def test_a_lower_rate_keeps_accepted_timeouts():
    async def program():
        async with folkmoot.open() as cluster:
            limiter = cluster.rate_limiter("r", rate=1)
            await limiter.acquire()
            began = anyio.current_time()
            async with anyio.create_task_group() as tasks:
                for _ in range(3):
                    tasks.start_soon(partial(limiter.acquire, timeout=4))
                await anyio.sleep(0.5)
                await limiter.configure(per=60)
            assert anyio.current_time() - began == pytest.approx(3, abs=0.2)
            with pytest.raises(folkmoot.OperationTimeout):
                await limiter.acquire(timeout=180)  # those permits accrue at the new rate

    async def main(simulation):
        await simulation.start(program)

    simulate(main)
