"""Cancellation, stalls and deletions at the worst moment: no item is lost, and no claim stays."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import anyio
import pytest

import folkmoot
from folkmoot.testing import Simulation, simulate

Program = Callable[[folkmoot.Cluster, folkmoot.Cluster], Awaitable[None]]


def run(program: Program) -> None:
    """Run a program of two clients in virtual time."""

    async def main(simulation: Simulation) -> None:
        async with folkmoot.open(name="a") as a, folkmoot.open(name="b") as b:
            await a.map("warm").set("a", 1)
            await b.map("warm").set("b", 1)
            await program(a, b)

    simulate(main, seed=1)


@pytest.mark.parametrize("among_others", [False, True])
def test_a_get_that_asyncio_cancels_at_any_moment_loses_no_item(among_others: bool) -> None:
    """Reproduces `asyncio.wait_for(queue.get(), ...)`, which passes through anyio's shields."""

    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        queue, outcomes = a.queue("q"), set()
        for step in range(40):
            await queue.put(step)
            getting = asyncio.create_task(a.wait_any(queue.get) if among_others else queue.get())
            await anyio.sleep(step * 0.001)
            getting.cancel()
            await asyncio.wait([getting])
            outcomes.add(getting.cancelled())
            if getting.cancelled():
                assert await queue.get(timeout=1) == step
            await anyio.sleep(0.1)  # the acknowledgement is not waited for
            found = await queue.describe()
            assert found.ready == found.delivered == 0
        assert outcomes == {False, True}, "it was no sweep"

    run(program)


@pytest.mark.parametrize("kind", ["lock", "barrier"])
def test_who_asks_by_name_just_behind_a_deletion_leaves_no_ghost(kind: str) -> None:
    """The second request makes a new resource, and is then ended with the old one's last event."""

    async def ask(proxy: Any, after_s: float, deleted: list[float]) -> None:
        await anyio.sleep(after_s)
        try:
            with anyio.move_on_after(0.5):
                await (proxy.wait() if kind == "barrier" else proxy.acquire())
                await proxy.release()
        except folkmoot.ResourceDeleted:
            deleted.append(after_s)

    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        ended_both = 0
        for step in range(40):
            name, deleted = f"r{step}", list[float]()
            mine = a.barrier(name, parties=9) if kind == "barrier" else a.lock(name)
            if kind == "lock":
                await b.lock(name).acquire()
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(ask, mine, 0, deleted)
                tasks.start_soon(ask, mine, 0.001 + step * 0.0002, deleted)
                await anyio.sleep(0.001)
                await b.delete(name)
            await anyio.sleep(0.2)
            ended_both += len(deleted) == 2
            if kind == "lock":
                assert (await b.lock(name).describe()).holder is None
            else:
                assert not (await b.barrier(name, parties=9).describe()).waiting
        assert ended_both, "it was no sweep"

    run(program)


@pytest.mark.parametrize("since", [None, 0])
def test_a_cursor_that_is_older_than_all_messages_is_told_of_those_it_missed(since: Any) -> None:
    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        topic = a.topic("t", age=60)
        async with topic.cursor("billing", since=since):
            pass
        missed = await topic.publish("missed")
        await anyio.sleep(61)
        await topic.publish("kept")
        async with topic.cursor("billing", since=since) as messages:
            told = await anext(messages)
            assert isinstance(told, folkmoot.Resync)
            assert told.revision == missed
        async with topic.cursor("new", since=0) as messages:
            assert getattr(await anext(messages), "value", None) == "kept"

    run(program)


def test_a_reader_that_is_behind_when_the_topic_is_deleted_gets_nothing_behind_the_hole() -> None:
    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        topic = a.topic("t")
        async with topic.subscribe(buffer=4) as messages:
            for number in range(7):
                await topic.publish(number)
            await a.delete("t")
            with pytest.raises(folkmoot.ResourceDeleted):
                await anext(messages)

    run(program)


def test_a_counter_that_is_sold_out_keeps_its_bounds() -> None:
    """Reproduces 20 of 2 seats, sold after a client that names no bounds had restocked."""

    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        async with folkmoot.open() as seller:
            for name, bounds in ("seats", (0, 10)), ("plain", None):
                await seller.counter(name, bounds=bounds).add(1)
                await seller.counter(name, bounds=bounds).add(-1)
        await anyio.sleep(1)
        assert {one.name for one in await a.resources()} == {"seats", "warm"}
        await a.counter("seats").set(2)
        with pytest.raises(folkmoot.OutOfBounds):
            await b.counter("seats", bounds=(0, 10)).add(-3)

    run(program)


def test_a_grant_that_was_said_to_be_lost_stays_lost_and_passes_on() -> None:
    """After a stall, an answer that was waiting moved the deadline on, and nobody released."""

    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        grant, client = await a.lock("L").acquire(), a.client
        now, deadline = client._now, client.core.local_deadline
        client._now = lambda: deadline  # one look by a task, before the client's loop has a turn
        assert not grant.held
        client._now = now
        assert not grant.held
        with pytest.raises(folkmoot.NotHeld):
            await grant.release()
        with suppress(folkmoot.SessionExpired):  # and no UsageError: it does not wait for itself
            await (await a.lock("L").acquire()).release()
        await b.lock("L").acquire(timeout=1)

    run(program)
