"""A job that lets the cancellation of another task out has failed; its worker was not cancelled."""

from __future__ import annotations

import asyncio

import anyio
import pytest

import folkmoot
from tests.support.asyncio_only import anyio_backend  # noqa: F401


async def await_what_was_cancelled(_: object) -> None:
    future = asyncio.get_running_loop().create_future()
    future.cancel()
    await future


@pytest.mark.real_time
async def test_a_cancellation_that_a_thread_notices_first_costs_no_attempt() -> None:
    scope = anyio.CancelScope()

    def crunch() -> None:
        anyio.from_thread.run_sync(scope.cancel)
        anyio.from_thread.check_cancelled()

    async with folkmoot.open("memory://") as cluster:
        jobs = cluster.queue("jobs", str, attempts=1)
        await jobs.put("long")
        with scope:
            await jobs.run(lambda _: anyio.to_thread.run_sync(crunch))
        assert await jobs.get(timeout=5) == "long"


async def lose_and_stray(cluster: folkmoot.Cluster) -> None:
    with anyio.CancelScope(shield=True):
        await cluster.lock("l").break_lock()
        await await_what_was_cancelled(None)


async def test_under_a_lost_grant_it_is_the_loss_that_is_raised(cluster) -> None:
    """Reproduces workers that all ended, as one job had lost its item and let such an error out."""
    with pytest.raises(folkmoot.LockLost):
        async with cluster.lock("l").hold():
            await lose_and_stray(cluster)


async def test_a_cancellation_from_outside_goes_on_under_a_lost_grant(cluster) -> None:
    with anyio.CancelScope() as outside:
        async with cluster.lock("l").hold():
            with anyio.CancelScope(shield=True):
                await cluster.lock("l").break_lock()
            outside.cancel()
            await anyio.sleep_forever()
    assert outside.cancelled_caught


async def test_under_a_grant_that_is_held_it_passes(cluster) -> None:
    with pytest.raises(asyncio.CancelledError):
        async with cluster.lock("l").hold():
            await await_what_was_cancelled(None)
