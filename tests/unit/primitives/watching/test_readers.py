"""Watches, subscriptions and listings that are polled, closed or handed over at any moment."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from itertools import count
from random import Random
from typing import Any

import anyio
import pytest

import folkmoot
from folkmoot.core.errors import StorageFull
from folkmoot.primitives.data.tree_machine import TreeMachine
from folkmoot.primitives.watching.reader import BUFFERING, TRANSITIONS, Input, Phase
from folkmoot.testing import MachineHarness, Simulation, simulate
from tests.support.primitives.simulated import run
from tests.support.sampling import scaled

pytestmark = pytest.mark.slow

KEYS = "abcdefghijklmnopqrst"


@pytest.fixture
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("folkmoot.primitives.maps.map_machine.PAGE_KEYS_MAX", 2)


@pytest.mark.usefixtures("small_pages")
@pytest.mark.parametrize("seed", range(scaled(2, 4)))
def test_a_watch_that_is_polled_gets_a_state_that_takes_many_reads(seed: int) -> None:
    """Reproduces a Resync that began anew with each read, and so never came."""
    random, states = Random(seed), dict[int, dict[str, int]]()

    async def write(b: folkmoot.Cluster) -> None:
        state = dict.fromkeys(KEYS, 0)
        for number in count(1):
            key = random.choice(KEYS)
            state = {**state, key: number}
            states[await b.map("m").set(key, number)] = state

    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        mirror, seen, resyncs = dict.fromkeys(KEYS, 0), [], 0
        await b.map("m").set_many(mirror)
        async with a.map("m", int).watch(buffer=3) as changes, anyio.create_task_group() as tasks:
            tasks.start_soon(write, b)
            for step in range(200):
                if step % 40 == 0:
                    await anyio.sleep(0.5)  # falls behind
                with anyio.move_on_after(random.uniform(0, 0.02)):
                    change: Any = await anext(changes)
                    is_resync = isinstance(change, folkmoot.Resync)
                    mirror = change.snapshot if is_resync else {**mirror, change.key: change.value}
                    seen.append((change.revision, mirror))
                    resyncs += is_resync
            await anyio.sleep(0.1)
            tasks.cancel_scope.cancel()
        assert resyncs >= 4
        for revision, state in seen:
            assert state == states[max(one for one in states if one <= revision)]

    run(program)


def test_a_watch_that_falls_behind_does_not_subscribe_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Reproduces a watch that got no Resync at its quota of watches, or on a disk that was low."""

    async def refuse(*_: object) -> None:
        raise StorageFull("no command is taken")

    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        async with a.map("m").watch(prefix="k", buffer=1) as changes:
            await b.map("m").set("k1", 1)
            revision = await b.map("m").set("k2", 2)
            await anyio.sleep(1)
            with monkeypatch.context() as patch:
                patch.setattr(type(changes._request), "subscribe", refuse)
                change = await anext(changes)
            assert isinstance(change, folkmoot.Resync)
            assert (change.snapshot, change.revision >= revision) == ({"k1": 1, "k2": 2}, True)
            revision = await b.map("m").set("k3", 3)
            assert (await anext(changes)).revision == revision

    run(program)


def test_a_subscribe_that_was_refused_is_sent_again(monkeypatch: pytest.MonkeyPatch) -> None:
    async def refuse(*_: object) -> None:
        raise StorageFull("no command is taken")

    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        async with a.map("m").watch() as changes:
            await changes._resource.command("unsubscribe", "prefix", "")
            changes.cut(is_unsubscribed=True)
            with monkeypatch.context() as patch:
                patch.setattr(type(changes._request), "subscribe", refuse)
                with pytest.raises(TimeoutError), anyio.fail_after(5):
                    await anext(changes)  # it keeps retrying
            assert isinstance(await anext(changes), folkmoot.Resync)
            revision = await b.map("m").set("k", 1)
            with anyio.fail_after(1):
                assert (await anext(changes)).revision == revision

    run(program)


def test_a_cursor_that_is_closed_as_it_is_granted_is_given_back() -> None:
    """The lock and the cursor are granted by one entry: that which ends the other session."""

    async def app(simulation: Simulation) -> None:
        async with folkmoot.open() as cluster:
            lock = cluster.lock("l")
            await (await lock.acquire()).release()
            async with cluster.topic("t").cursor("c") as messages:
                reading = asyncio.ensure_future(anext(messages, None))
                simulation.partition("app", seconds=20)
                await anyio.sleep(30)
                await lock.acquire()
            await reading
            with anyio.fail_after(5):
                async with cluster.topic("t").cursor("c"):
                    pass

    async def other() -> None:
        await anyio.sleep(3)
        async with folkmoot.open() as cluster:
            await cluster.lock("l").acquire()
            await cluster.topic("t").cursor("c").__aenter__()
            await anyio.sleep(25)

    async def main(simulation: Simulation) -> None:
        simulation.start(other, name="other")
        await simulation.start(app, simulation, name="app")

    simulate(main, seed=1)


def test_a_cursor_that_is_closed_while_it_stands_by_waits_no_more() -> None:
    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        async with b.topic("t").cursor("c"):
            waiting = a.topic("t").cursor("c")
            entering = asyncio.create_task(waiting.__aenter__())
            await anyio.sleep(1)
            await waiting.__aexit__()
            with anyio.fail_after(1), pytest.raises(folkmoot.ClosedError):
                await entering

    run(program)


READERS: dict[str, Callable[[folkmoot.Cluster], Any]] = {
    "watch": lambda cluster: cluster.map("m").watch(),
    "subscription": lambda cluster: cluster.topic("t").subscribe(),
    "cursor": lambda cluster: cluster.topic("t").cursor("c"),
    "states": lambda cluster: cluster.states(),
}


@pytest.mark.parametrize("outage_s", [0, 15])
@pytest.mark.parametrize("kind", READERS)
def test_a_reader_that_another_closes_ends_at_once(kind: str, outage_s: int) -> None:
    """Reproduces readers that went on waiting for a cluster that did not answer."""

    async def read(reader: Any) -> None:
        async for _ in reader:
            pass

    async def app(simulation: Simulation) -> None:
        async with folkmoot.open() as cluster:
            async with READERS[kind](cluster) as reader:
                reading = asyncio.create_task(read(reader))
                if outage_s:
                    simulation.partition("app", seconds=outage_s + 5)
                await anyio.sleep(outage_s + 1)
            with anyio.fail_after(0.1):
                await reading
                await read(reader)
            with anyio.fail_after(30):
                async with cluster.topic("t").cursor("c"):
                    pass  # nobody has kept it

    async def main(simulation: Simulation) -> None:
        await simulation.start(app, simulation, name="app")

    simulate(main, seed=1)


ENTERED: dict[str, Callable[[folkmoot.Cluster], Any]] = {
    "watch": READERS["watch"],
    "watch with a first state": lambda cluster: cluster.map("m").watch(initial=True),
    "subscription": READERS["subscription"],
    "subscription from the start": lambda cluster: cluster.topic("t").subscribe(since=0),
    "cursor": READERS["cursor"],
}


@pytest.mark.parametrize("kind", ENTERED)
def test_a_reader_that_is_closed_while_it_is_entered_ends_at_once(kind: str) -> None:
    async def app(simulation: Simulation) -> None:
        async with folkmoot.open() as cluster:
            await cluster.map("m").set("k", 1)
            simulation.partition("app", seconds=2)
            await anyio.sleep(0.1)
            reader = ENTERED[kind](cluster)
            entering = asyncio.create_task(reader.__aenter__())
            await anyio.sleep(0.1)
            await reader.__aexit__(None, None, None)
            with anyio.fail_after(0.1), pytest.raises(folkmoot.ClosedError):
                await entering
            await anyio.sleep(5)
            assert (await cluster.topic("t").describe()).subscribers == 0

    async def main(simulation: Simulation) -> None:
        await simulation.start(app, simulation, name="app")

    simulate(main, seed=1)


@pytest.mark.usefixtures("small_pages")
@pytest.mark.parametrize("delay_s", [0, 0.03, 0.06, 0.1])
def test_a_hand_over_tears_no_listing(delay_s: float) -> None:
    async def write(b: folkmoot.Cluster) -> None:
        for number in count():
            await b.map("m").set_many(dict.fromkeys(KEYS, number))

    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        await a.map("m").set_many(dict.fromkeys(KEYS, 0))
        writing = asyncio.create_task(write(b))
        listing = asyncio.create_task(a.map("m").snapshot())
        await anyio.sleep(delay_s)
        async with a.hand_over():
            assert len(set((await listing).items.values())) == 1
        writing.cancel()

    run(program)


def test_readers_miss_nothing_in_silence_during_a_hand_over() -> None:
    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        async with a.map("m").watch() as changes, a.topic("t").subscribe() as messages:
            await a.lock("l").acquire()
            async with a.hand_over():
                await b.map("m").set("k", 1)
                await b.topic("t").publish("hello")
                with anyio.fail_after(1):
                    got: list[Any] = [await anext(changes), await anext(messages)]
                assert (got[0].snapshot, got[1].value) == ({"k": 1}, "hello")

    run(program)


@pytest.mark.parametrize("looked_max", [1, 2, 3, 5])
def test_the_pages_of_children_go_forward(monkeypatch: pytest.MonkeyPatch, looked_max: int) -> None:
    """Reproduces `children()` that never ended: "/a/x" comes behind "/a!" and "/a!!"."""
    monkeypatch.setattr("folkmoot.primitives.data.tree_machine.LOOKED_MAX", looked_max)
    names, tree = ["a", "a!", "a!!", "a!!!", "a0", "b"], MachineHarness(TreeMachine)
    for path in [f"/{name}{below}" for name in names for below in ("", "/x")]:
        tree.command(1, "grow", path, b"")
    found, after = tree.query(1, "children", "", "")
    while after:
        page, behind = tree.query(1, "children", "", after)
        assert not behind or behind > after
        found, after = found + page, behind
    assert found == names


@pytest.mark.parametrize("phase", Phase)
def test_the_phase_table_is_complete_and_only_resuming_restarts_buffering(phase):
    for cause, target in zip(Input, TRANSITIONS[phase], strict=True):
        if (target or phase) in BUFFERING:
            assert phase in BUFFERING or cause is Input.RESUME
            assert cause not in (Input.MISS, Input.UNSUBSCRIBE, Input.END, Input.CLOSE)
