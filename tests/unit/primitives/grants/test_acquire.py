"""How claims are made: by which task, until when, and who says no. Some of it in virtual time."""

from __future__ import annotations

from typing import Any

import anyio
import anyio.lowlevel
import pytest

from folkmoot.core.errors import (
    ElectionTimeout,
    LockTimeout,
    Unavailable,
    UsageError,
    WouldBlock,
)
from tests.support.core.clients import in_virtual_time, world
from tests.support.primitives.rig import election, holder_and_waiters, lock, rig


async def test_a_task_is_not_taken_for_one_that_has_ended() -> None:
    """Tasks were remembered by `id()`, which Python gives to the next one."""
    async with rig() as cluster:
        client = await cluster.client()
        mine = lock(client)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(mine.acquire)  # held by the session now, by no task that runs
        for _ in range(50):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(mine.acquire)
                await cluster.settle()
                assert await holder_and_waiters(mine) == ("a", ["a"])
                tasks.cancel_scope.cancel()


async def test_a_holders_second_attempt_without_waiting_fails_as_not_free() -> None:
    async with rig() as cluster:
        client = await cluster.client()
        mine, vote = lock(client), election(client)
        async with mine, vote.lead():
            for _ in range(2):
                with pytest.raises(WouldBlock, match="'l' is not free"):
                    await mine.acquire_nowait()
                with pytest.raises(ElectionTimeout, match="is not free"):
                    await vote.lead(timeout=0).__aenter__()
            with pytest.raises(UsageError, match="wait for itself"):
                await mine.acquire()
        assert (await mine.acquire_nowait()).held


async def test_a_cancelled_acquisition_is_not_kept_until_its_timeout() -> None:
    async with rig() as cluster:
        client = await cluster.client()
        mine = lock(client)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(mine.acquire)
        with anyio.move_on_after(0):
            await mine.acquire(timeout=3600)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(lambda: mine.acquire(timeout=3600))
            await cluster.settle()
            tasks.cancel_scope.cancel()
        assert client._timeouts._heap
        assert all(pending.done for _, _, pending in client._timeouts._heap)


@in_virtual_time
async def test_a_timeout_is_one_deadline_for_answer_and_grant() -> None:
    """It began anew once the cluster had answered: `hold(timeout=5)` could take ten seconds."""
    async with world() as (client, server, network):
        mine = lock(client)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(mine.acquire)
        async with anyio.create_task_group() as tasks:
            server.hold()
            tasks.start_soon(late, server, network)
            begun = anyio.current_time()
            with pytest.raises(LockTimeout, match=r"unreachable: addresses: server:1"):
                await mine.hold(timeout=2).__aenter__()
            assert anyio.current_time() - begun == pytest.approx(2.25, abs=0.01)


async def late(server: Any, network: Any) -> None:
    """The answer is that it waits; and then the connection dies."""
    await anyio.sleep(1.9)
    server.release()
    await anyio.sleep(0.05)
    network.cut("client", "server")
    network.drop("client", "server")


@in_virtual_time
async def test_acquire_nowait_raises_unavailable_without_a_cluster() -> None:
    """It said "not free" where nobody held, and nobody had been asked."""
    async with world() as (client, _, network):
        assert not client.session_id, "it has only begun to connect"
        grant = await lock(client).acquire_nowait()
        await grant.release()
        async with election(client).lead(timeout=0):
            pass
        network.cut("client", "server")
        await anyio.sleep(60)
        begun = anyio.current_time()
        for attempt in (lock(client).acquire_nowait, election(client).lead(timeout=0).__aenter__):
            with pytest.raises(Unavailable, match=r"has not said whether .* is free: .*server:1"):
                await attempt()
        assert anyio.current_time() - begun < 5


@in_virtual_time
async def test_acquire_nowait_survives_a_short_outage() -> None:
    async with world() as (client, _, network):
        await client.wait_ready()
        network.cut("client", "server")

        async def heal() -> None:
            await anyio.sleep(1)
            network.heal()

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(heal)
            assert (await lock(client).acquire_nowait()).held
