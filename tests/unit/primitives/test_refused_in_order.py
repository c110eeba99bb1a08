"""What gives something back is not overtaken when an overloaded server refuses it."""

from __future__ import annotations

import asyncio
import gc
from contextlib import nullcontext

import anyio
import pytest

import folkmoot
from folkmoot.primitives.coordination.barrier_machine import BarrierMachine
from folkmoot.testing import Simulation, simulate
from tests.support.primitives.simulated import run
from tests.support.refusals import refusing, refusing_once

pytestmark = pytest.mark.slow

REFUSED_S = 0.03
"""The refusal has arrived by then, and the command has not been sent again."""


def test_a_refused_leave_does_not_remove_the_next_member_of_that_name() -> None:
    """Reproduces two clients with one name, and the same shards, for good."""

    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        group, leaving = a.group("g"), anyio.Event()

        async def old() -> None:
            async with group.join("old", name="w"):
                leaving.set()

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(old)
            await leaving.wait()
            await anyio.sleep(REFUSED_S)
            async with group.join("new", name="w"):
                await anyio.sleep(1)
                assert await b.group("g").members() == {"w": "new"}

    with refusing_once(b"leave"):
        run(program)


def test_a_party_is_not_counted_with_its_own_cancelled_wait() -> None:
    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        barrier = a.barrier("b", parties=2)
        with anyio.move_on_after(1):
            await barrier.wait()
        await anyio.sleep(REFUSED_S)
        with pytest.raises(folkmoot.OperationTimeout):
            await barrier.wait(timeout=1)

    with refusing_once(b"withdraw"):
        run(program)


def test_a_sequential_read_sees_the_withdrawal_before_it() -> None:
    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        lock = a.lock("l")
        async with b.lock("l"):
            with anyio.move_on_after(1):
                await lock.acquire()
            assert not (await lock.describe(consistency="sequential")).waiters

    with refusing_once(b"withdraw"):
        run(program)


def test_a_resource_is_collected_although_its_close_was_refused() -> None:
    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        lock = a.lock("idle")
        async with lock:
            await anyio.sleep(5)
        del lock
        gc.collect()
        armed.append(True)
        await anyio.sleep(5)
        assert not armed
        assert (await b.explain("idle")).type is None

    armed: list[bool] = []
    with refusing(lambda frame: b"close" in frame and bool(armed) and armed.pop()):
        run(program)


@pytest.mark.parametrize("has_passed", [False, True])
@pytest.mark.parametrize("end", [folkmoot.ResourceDeleted, folkmoot.ResourceBroken])
def test_a_withdrawal_that_meets_the_end_of_its_resource_hides_no_answer(
    has_passed: bool, end: type[Exception], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Reproduces a party that was counted, and got ResourceDeleted."""
    busy = [True]

    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        waiting = asyncio.create_task(a.barrier("b", parties=2).wait(timeout=1))
        await anyio.sleep(1.1)
        if has_passed:
            assert await b.barrier("b", parties=2).wait() == 1
        if end is folkmoot.ResourceDeleted:
            await b.delete("b")
        else:
            await anyio.sleep(0.3)  # else the followers would break at an earlier entry
            monkeypatch.setattr(BarrierMachine, "tell", lambda *_: 1 / 0)
            with pytest.raises(end):
                await b.barrier("b", parties=2).wait(timeout=0.5)
        busy.clear()
        with nullcontext() if has_passed else pytest.raises(end):
            assert await waiting == 0

    with refusing(lambda frame: b"withdraw" in frame and bool(busy)):
        run(program)


def test_a_refused_update_is_not_published_by_joining_again() -> None:
    async def member(simulation: Simulation) -> None:
        async with folkmoot.open() as cluster, cluster.group("g").join("OLD", name="w") as me:
            simulation.partition("member", seconds=30)
            await anyio.sleep(10)
            with pytest.raises(folkmoot.Overloaded):
                await me.update("NEW")
            await anyio.sleep(10)
            assert await cluster.group("g").members() == {"w": "OLD"}

    async def main(simulation: Simulation) -> None:
        await simulation.start(member, simulation, name="member")

    with refusing_once(b"NEW"):
        simulate(main, seed=1)
