"""The semaphore's proxy: real clients, a real node, no time passing."""

# ruff: noqa: PT012  # what is raised here is raised by a statement with a body

from __future__ import annotations

import anyio
import anyio.lowlevel
import pytest
from anyio.abc import TaskStatus

from folkmoot.client.client import Client
from folkmoot.core.errors import (
    ConfigError,
    Fenced,
    LimitExceeded,
    NotHeld,
    SemaphoreLost,
    SemaphoreTimeout,
    UsageError,
    WouldBlock,
)
from folkmoot.primitives.base.grant_proxy import Freed, Taken
from folkmoot.primitives.base.settings import to_stored
from folkmoot.primitives.locking.semaphore import Semaphore
from folkmoot.primitives.locking.semaphore_machine import SemaphoreMachine
from folkmoot.primitives.maps.map import Map
from folkmoot.primitives.watching.watch import Resync
from tests.support.primitives.harness import Harness, Twins
from tests.support.primitives.rig import kept, rig


def semaphore(client: Client, permits: int = 1, name: str = "s") -> Semaphore:
    config = to_stored(SemaphoreMachine, permits=permits)
    return Semaphore(kept(client.resource(name, "semaphore", 1, config)))


async def test_concurrent_holders_never_exceed_the_permits(rigged) -> None:
    clients = [await rigged.client(name) for name in "abc"]
    inside = most = 0

    async def work(number: int) -> None:
        nonlocal inside, most
        async with semaphore(clients[number % 3], 3):
            inside += 1
            most = max(most, inside)
            await anyio.lowlevel.checkpoint()
            inside -= 1

    async with anyio.create_task_group() as tasks:
        for number in range(12):
            tasks.start_soon(work, number)
    assert (inside, most) == (0, 3)


async def test_a_lost_session_ends_its_bodies_and_frees_its_permits(rigged) -> None:
    a, b = await rigged.client("a"), await rigged.client("b")
    lost = []

    async def body(permits: int, task_status: TaskStatus[None] = anyio.TASK_STATUS_IGNORED) -> None:
        with pytest.raises(SemaphoreLost) as info:
            async with semaphore(a, 3).hold(permits):
                task_status.started()
                await anyio.sleep_forever()
        lost.append(info.value.cause)

    async with anyio.create_task_group() as tasks:
        await tasks.start(body, 1)
        await tasks.start(body, 2)
        with pytest.raises(WouldBlock):
            await semaphore(b, 3).acquire_nowait()
        rigged.expire(a)
    assert lost == ["expired", "expired"]
    assert (await semaphore(b, 3).acquire_nowait(3)).part == 3


async def test_each_grant_fences_by_its_own_token(rigged) -> None:
    a, b = await rigged.client("a"), await rigged.client("b")
    one, two = await semaphore(a, 2).acquire(), await semaphore(b, 2).acquire()
    await one.release()
    await Map[int](b.resource("m", "map")).set("k", 1, fence=two)
    with pytest.raises(Fenced):
        await Map[int](a.resource("m", "map")).set("k", 1, fence=one)


async def test_a_cancelled_wait_lets_those_behind_it_pass(rigged) -> None:
    a, b, c = [await rigged.client(name) for name in "abc"]
    grant = await semaphore(a, 3).acquire(2)
    async with anyio.create_task_group() as tasks, anyio.create_task_group() as wanting_two:
        wanting_two.start_soon(semaphore(b, 3).acquire, 2)
        await rigged.settle()
        tasks.start_soon(semaphore(c, 3).acquire)
        await rigged.settle()
        found = await semaphore(a, 3).describe()
        assert (found.held, [one.client for one in found.waiters]) == (2, ["b", "c"])
        wanting_two.cancel_scope.cancel()
    found = await semaphore(a, 3).describe()
    assert (found.held, found.waiting, found.size) == (3, 0, 3)
    await grant.release()


async def test_a_timeout_is_decided_in_the_log() -> None:
    async with rig() as cluster:
        mine = semaphore(await cluster.client())
        async with mine, anyio.create_task_group() as tasks:

            async def impatient() -> None:
                with pytest.raises(SemaphoreTimeout, match="'s' was not granted in time"):
                    await mine.acquire(timeout=30)

            tasks.start_soon(impatient)
            await cluster.settle()
            cluster.server.advance(30_001)


async def test_resizing_grants_to_the_next_and_ends_who_wants_too_many(rigged) -> None:
    a, b = await rigged.client("a"), await rigged.client("b")
    mine, other = semaphore(a, 2), semaphore(b, 2)
    grant = await mine.acquire(2)

    async def wait() -> None:
        with pytest.raises(SemaphoreLost) as info:
            await other.acquire(2)
        assert info.value.cause == "resized"

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(wait)
        await rigged.settle()
        assert await mine.resize(1) == 2
    grant.check()
    with pytest.raises(LimitExceeded):
        await other.acquire(2)
    with pytest.raises(WouldBlock):
        await other.acquire_nowait()
    assert await other.resize(3) == 1
    assert (await other.acquire_nowait()).held


async def test_a_part_is_given_back_and_all_that_is_free_taken(rigged) -> None:
    a, b = await rigged.client("a"), await rigged.client("b")
    grant = await semaphore(a, 5).acquire(4)
    await semaphore(a, 5).keep(grant, 2)
    rest = await semaphore(b, 5).drain()
    assert (grant.part, rest.part) == (2, 3)
    with pytest.raises(WouldBlock, match="no permits of 's' are free"):
        await semaphore(a, 5).drain()
    await rest.release()
    assert await semaphore(b, 5).evict(grant.token)
    assert not await semaphore(b, 5).evict(grant.token)
    assert (await semaphore(b, 5).describe()).held == 0


async def test_a_watch_tells_who_holds(rigged) -> None:
    mine = semaphore(await rigged.client("a"), 2)
    async with mine.watch(initial=True) as changes:
        first = await anext(changes)
        assert isinstance(first, Resync)
        assert first.snapshot.held == 0
        grant = await mine.acquire(2, label="why")
        taken = await anext(changes)
        assert isinstance(taken, Taken)
        assert [(one.token, one.part, one.label) for one in taken.holders] == [
            (grant.token, 2, "why")
        ]
        await grant.release()
        freed = await anext(changes)
        assert freed == Freed((grant.token,), "released", freed.revision)


async def test_invalid_semaphore_calls_are_refused(rigged) -> None:
    mine = semaphore(await rigged.client())
    for permits in (0, 1.5):
        with pytest.raises(UsageError):
            await mine.acquire(permits)  # type: ignore[arg-type]
    with pytest.raises(ConfigError):
        to_stored(SemaphoreMachine, permits=1 << 40)
    with pytest.raises(UsageError):
        await mine.resize(-1)
    grant = await mine.acquire()
    with pytest.raises(UsageError):
        await semaphore(await rigged.client("b"), name="other").release(grant)
    await mine.release()
    with pytest.raises(NotHeld):
        grant.check()
    with pytest.raises(NotHeld):
        await mine.keep(grant, 1)


def test_a_size_that_was_set_is_kept_even_if_it_is_the_one_that_it_was_made_with() -> None:
    """Reproduces an operator's `resize(1)`, after which the next worker made it anew with 3."""
    harness = Harness(SemaphoreMachine)
    harness.command(1, SemaphoreMachine.resize, 1)
    harness.restart()
    assert not harness.machine.idle()


def test_inherited_permits_are_released_in_the_same_order_after_a_restore() -> None:
    both = Twins(SemaphoreMachine, {"permits": 4})
    for request, permits in enumerate((1, 2, 1), 1):
        both.command(1, SemaphoreMachine.acquire, request, None, permits)
    both.command(3, "subscribe", "prefix", "")
    both.hand_over(1, 2)
    both.command(2, SemaphoreMachine.acquire, 1, None, 1)
    both.restart()
    both.command(2, SemaphoreMachine.acquire, 2, None, 3)
    assert both.take()


def test_a_version_1_resize_leaves_the_semaphore_idle_and_its_snapshot_as_is() -> None:
    harness = Harness(SemaphoreMachine)
    harness.version, new = 1, harness.machine.snapshot()
    harness.command(1, SemaphoreMachine.resize, 1)
    assert (harness.machine.idle(), harness.machine.snapshot()) == (True, new)
