"""Rate limiter waiters that wake late."""

from itertools import pairwise
from unittest.mock import AsyncMock

import anyio
import pytest

import folkmoot
from folkmoot.testing import simulate

pytestmark = pytest.mark.slow


def run_waiters(count, pauses, *, timeout=None, per=1):
    """Return when each waiter passed and how many timed out. Pauses are (delay, duration)."""
    passed, timed_out = [], []

    async def call(limiter):
        try:
            await limiter.acquire(timeout=timeout)
            passed.append(anyio.current_time())
        except folkmoot.OperationTimeout as error:
            timed_out.append(error)

    async def program():
        async with folkmoot.open() as cluster, anyio.create_task_group() as tasks:
            await cluster.wait_ready()
            for _ in range(count):
                tasks.start_soon(call, cluster.rate_limiter("r", rate=5, per=per, burst=1))

    async def main(simulation):
        process = simulation.start(program)
        while not passed:
            await simulation.sleep(0.01)
        for delay, duration in pauses:
            await simulation.sleep(delay)
            if process.is_running:
                simulation.pause(process, duration)
                await simulation.sleep(duration)
        await process

    simulate(main, seed=1)
    return [at - passed[0] for at in passed], len(timed_out)


@pytest.mark.parametrize(
    "pauses",
    [[(0.3, 2)], [(0.3, 2), (0.3, 2)], [(0.3, 12)]],
    ids=["once", "twice", "session expires"],
)
def test_overdue_waiters_pass_at_the_rate(pauses):
    passed, _ = run_waiters(10, pauses)
    assert len(passed) == 10
    assert min(later - earlier for earlier, later in pairwise(passed)) > 0.15


@pytest.mark.parametrize(("timeout", "passing"), [(2, 3), (2.8, 5)])
def test_new_reservation_uses_the_remaining_timeout(timeout, passing):
    passed, timed_out = run_waiters(10, [(0.3, 2)], timeout=timeout)
    assert (len(passed), timed_out) == (passing, 10 - passing)


def test_delay_shorter_than_the_interval_keeps_the_reservation():
    passed, _ = run_waiters(3, [(1.9, 1)], per=10)
    assert passed == pytest.approx([0, 2.9, 4], abs=0.1)


async def test_waiter_that_is_always_late_is_not_starved(monkeypatch):
    sleep = AsyncMock(side_effect=[0.3] * 10)
    monkeypatch.setattr(folkmoot.RateLimiter, "_sleep", sleep)
    async with folkmoot.open("memory://") as cluster:
        await cluster.rate_limiter("r", rate=100).acquire()
    assert sleep.await_count == 3
