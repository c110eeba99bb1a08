"""Deadlocks as users meet them: tasks and threads that nest their locks in different orders."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import anyio
import anyio.lowlevel
import pytest

import folkmoot
import folkmoot.sync
from folkmoot.core.state.resources.directory import Directory

Hold = Callable[[], Any]


async def nested(holds: list[Hold]) -> list[type[BaseException] | None]:
    """Have as many tasks hold one each, and then each the next one's: return what it raises."""
    found: list[type[BaseException] | None] = [None] * len(holds)
    held = [anyio.Event() for _ in holds]

    async def work(number: int) -> None:
        try:
            async with holds[number]():
                held[number].set()
                for one in held:
                    await one.wait()
                async with holds[(number + 1) % len(holds)]():
                    pass
        except folkmoot.FolkmootError as error:
            found[number] = type(error)

    with anyio.fail_after(10):
        async with anyio.create_task_group() as tasks:
            for number in range(len(holds)):
                tasks.start_soon(work, number)
    return found


@pytest.mark.parametrize("count", [2, 3, 5])
async def test_one_task_in_a_cycle_gets_deadlock_and_the_others_proceed(
    cluster, count: int
) -> None:
    found = await nested([cluster.lock(f"{one}").hold for one in range(count)])
    assert sorted(map(str, found)) == sorted([str(folkmoot.Deadlock), *["None"] * (count - 1)])
    assert cluster.client.guarding == {}


async def test_deadlocks_include_semaphores_write_locks_and_sets_of_locks(cluster) -> None:
    room, pages = cluster.semaphore("room", permits=1), cluster.read_write_lock("pages")
    plain: Hold = cluster.lock("plain").hold
    for other in (room.hold, pages.write, lambda: cluster.locks("a", "b")):
        found = await nested([other, plain])
        assert found.count(folkmoot.Deadlock) == 1, other


async def test_a_partly_acquired_set_of_locks_can_be_part_of_a_deadlock() -> None:
    """It holds `a` already, and another one waits for that, with `b` in its hands."""
    found: list[str] = []
    async with folkmoot.open("memory://") as cluster, anyio.create_task_group() as tasks:
        a, b = cluster.lock("a"), cluster.lock("b")

        async def both() -> None:
            async with cluster.locks("a", "b"):
                found.append("both")

        async with b:
            tasks.start_soon(both)
            while not (await b.describe()).waiting:
                await anyio.lowlevel.checkpoint()
            with pytest.raises(folkmoot.Deadlock, match=r"'a'.*'b', which this task holds"):
                await a.acquire()
            assert found == []
    assert found == ["both"]


async def test_a_grant_without_a_block_is_not_part_of_a_deadlock(cluster) -> None:
    """A grant that no body guards may have been handed to another task."""
    a, b = cluster.lock("a"), cluster.lock("b")
    mine = await a.acquire()

    async def other() -> None:
        async with b, a:
            pass

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(other)
        while not (await a.describe()).waiting:
            await anyio.lowlevel.checkpoint()
        tasks.start_soon(mine.release)
        async with b.hold(timeout=10):
            pass


async def test_a_wait_that_ends_is_forgotten(cluster) -> None:
    a, b = cluster.lock("a"), cluster.lock("b")
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(b.acquire)
    async with a:
        with pytest.raises(folkmoot.LockTimeout):
            await b.acquire(timeout=0.01)
        with anyio.move_on_after(0.01):
            await b.acquire()
    rows, _ = await cluster.client.directory.query(Directory.blocked_tasks)
    assert rows == []


def test_a_deadlock_between_threads_is_detected() -> None:
    found: list[str] = []
    with folkmoot.sync.open("memory://") as cluster, ThreadPoolExecutor(2) as pool:
        both = threading.Barrier(2)

        def work(first: str, second: str) -> None:
            with cluster.lock(first):
                both.wait(10)
                try:
                    with cluster.lock(second).hold(timeout=10):
                        found.append("held")
                except folkmoot.Deadlock:
                    found.append("refused")

        for one in [pool.submit(work, "a", "b"), pool.submit(work, "b", "a")]:
            one.result()
    assert sorted(found) == ["held", "refused"]
