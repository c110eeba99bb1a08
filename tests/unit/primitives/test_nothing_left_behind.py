"""Cancellation, stalls and deletions at the worst moment: no item is lost, and no claim stays."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import nullcontext, suppress
from functools import partial
from itertools import count
from random import Random
from typing import Any

import anyio
import pytest

import folkmoot
from folkmoot.client.session.requests import Ending
from folkmoot.core.protocol import choice
from folkmoot.core.state.applying.entry_frame import EntryFrame
from folkmoot.core.state.contract.signature import INDEX_MAX
from folkmoot.testing import Simulation, simulate
from tests.support.primitives.simulated import run

pytestmark = pytest.mark.slow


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
def test_a_request_that_races_with_a_deletion_leaves_no_holder_or_waiter(kind: str) -> None:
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
            assert [(await anext(messages)).value for _ in range(4)] == [0, 1, 2, 3]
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


async def _use(cluster: folkmoot.Cluster, kind: str, name: str) -> None:
    if kind == "barrier":
        await cluster.barrier(name, parties=3).wait()
        return
    entered: dict[str, Callable[[], Any]] = {
        "lock": lambda: cluster.lock(name),
        "locks": lambda: cluster.locks(name, "other"),
        "semaphore": lambda: cluster.semaphore(name, permits=2).hold(2),
        "election": lambda: cluster.election(name).lead(),
        "double_barrier": lambda: cluster.double_barrier(name, parties=2),
        "group": lambda: cluster.group(name).join(1),
    }
    async with entered[kind]():
        await anyio.sleep(0.002)


@pytest.mark.parametrize(
    "kind", ["lock", "locks", "semaphore", "election", "barrier", "double_barrier", "group"]
)
@pytest.mark.rotating
def test_first_uses_that_are_cancelled_amid_deletions_leave_nothing_owned(kind: str) -> None:
    """A first use goes by name and may make the resource anew; its withdrawal goes by the id."""
    random = Random(kind)

    async def use(cluster: folkmoot.Cluster, name: str) -> None:
        await anyio.sleep(random.uniform(0, 0.006))
        with suppress(TimeoutError, folkmoot.CommandError, folkmoot.GrantLost):
            async with asyncio.timeout(random.uniform(0, 0.012)):
                await _use(cluster, kind, name)

    async def delete(cluster: folkmoot.Cluster, name: str) -> None:
        await anyio.sleep(random.uniform(0, 0.004))
        with suppress(folkmoot.CommandError):
            await cluster.delete(name)

    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        for name in (f"r{number}" for number in range(60)):
            await asyncio.gather(delete(b, name), *(use(a, name) for _ in range(4)))
        await anyio.sleep(1)
        (found,) = await b.client.admin("owners", a.client.session_id - 1, "", 1)
        assert not [one for one in found["owns"] if any(one["counts"].values())]

    run(program)


@pytest.mark.parametrize("fails", [False, True])
def test_a_claim_that_a_hand_over_withdraws_is_not_granted_by_its_late_answer(fails: bool) -> None:
    """Reproduces two clients that held one lock."""

    async def slow(cluster: folkmoot.Cluster) -> None:
        async with cluster.lock("slow"):
            with anyio.CancelScope(shield=True):
                await anyio.sleep(4)

    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        working = asyncio.create_task(slow(a))
        await anyio.sleep(1)
        asking = asyncio.create_task(a.lock("L").acquire())
        await anyio.sleep(0.0001)
        with suppress(folkmoot.OperationTimeout):
            async with a.hand_over(timeout=2 if fails else 10):
                pass
        await b.lock("L").acquire(timeout=1)
        with pytest.raises(folkmoot.Unavailable if fails else folkmoot.ClosedError):
            await asking
        with pytest.raises(folkmoot.LockLost):
            await working

    run(program)


def test_a_hand_over_ends_children_that_asyncio_cancels_together_with_their_locks() -> None:
    async def shard(cluster: folkmoot.Cluster, name: str) -> None:
        async with cluster.lock(name):
            await anyio.sleep_forever()

    async def lead(cluster: folkmoot.Cluster) -> None:
        async with cluster.election("e").lead(), asyncio.TaskGroup() as children:
            for name in "xy":
                children.create_task(shard(cluster, name))

    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        leading = asyncio.create_task(lead(a))
        await anyio.sleep(1)
        async with a.hand_over() as offer:
            pass
        assert sorted(await b.take_over(offer)) == ["e", "x", "y"]
        with pytest.raises(folkmoot.LeadershipLost):
            await leading

    run(program)


def test_a_join_that_has_failed_is_not_repeated_by_the_next_session() -> None:
    async def join() -> None:
        async with folkmoot.open() as cluster:
            with pytest.raises(folkmoot.ConditionFailed):
                await cluster.group("g").join("second", name="x", timeout=15).__aenter__()
            await anyio.sleep(60)

    async def main(simulation: Simulation) -> None:
        async with folkmoot.open() as cluster:
            async with cluster.group("g").join("first", name="x"):
                process = simulation.start(join)
                await anyio.sleep(1.07)
                simulation.pause(process, 8)
                await anyio.sleep(25)
            await anyio.sleep(10)
            assert not await cluster.group("g").members()
            await process

    simulate(main, seed=1)


def test_a_wait_that_never_arrived_says_the_count_of_its_latch_again() -> None:
    async def wait() -> None:
        async with folkmoot.open() as cluster:
            await cluster.map("warm").set("a", 1)
            await anyio.sleep(2)
            await cluster.latch("batch", count=1).wait()

    async def main(simulation: Simulation) -> None:
        process = simulation.start(wait)
        await anyio.sleep(1)
        simulation.partition(process, seconds=10)
        await anyio.sleep(20)
        async with folkmoot.open() as cluster:
            await cluster.latch("batch").count_down()
            assert await process.ended(10)

    simulate(main, seed=1)


def test_a_leave_that_timed_out_does_not_stand_for_the_party_of_the_next_round() -> None:
    """Each call runs in a task of its own, as under `asyncio.wait_for` in Python 3.11."""

    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        x, y = (one.double_barrier("d", parties=2) for one in (a, b))
        await asyncio.gather(x.enter(), y.enter())
        impatient = asyncio.create_task(x.leave(timeout=1))
        with pytest.raises(folkmoot.OperationTimeout):
            await impatient
        await y.leave()
        await asyncio.gather(x.enter(), y.enter())
        await asyncio.gather(x.leave(timeout=5), y.leave(timeout=5))

    run(program)


def test_the_timeout_for_an_id_counts_the_wait_behind_other_tasks() -> None:
    async def main(simulation: Simulation) -> None:
        async with folkmoot.open() as cluster:
            ids = cluster.id_generator("ids")
            await ids.next()
            simulation.partition(1)
            simulation.partition(2)
            began = simulation.time
            await asyncio.gather(*(ids.next(timeout=1) for _ in range(4)), return_exceptions=True)
            assert simulation.time - began < 1.1
            simulation.heal()

    simulate(main, seed=1)


def test_numbers_of_requests_begin_anew_and_pass_over_those_in_use(monkeypatch: Any) -> None:
    """One that grew into the bits of a choice would count as one of several."""
    assert (choice.NUMBER_MAX << choice.NUMBER_BITS | choice.NUMBER_MAX) <= INDEX_MAX
    monkeypatch.setattr(choice, "NUMBER_MAX", 3)

    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        semaphore = a.semaphore("s", permits=2)
        kept = await semaphore.acquire()
        for _ in range(7):
            async with semaphore.hold(timeout=1) as held:
                assert kept._claim.key != held._claim.key <= 3
        assert (await semaphore.describe()).held == 1
        latch = a.latch("l", count=1)
        async with anyio.create_task_group() as tasks, a.map("m").watch() as changes:
            tasks.start_soon(latch.wait)
            for _ in range(7):
                async with a.map("m").watch():
                    with pytest.raises(folkmoot.OperationTimeout):
                        await latch.wait(timeout=0.1)
            await latch.count_down()
            await a.map("m").set("k", 1)
            await anext(changes)

    run(program)


def test_the_revision_of_a_tree_covers_a_deletion() -> None:
    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        tree = a.tree("t")
        await tree.create("/a", 1)
        created = tree.revision
        await tree.delete("/a")
        assert tree.revision > created

    run(program)


def test_a_cancellation_that_comes_together_with_the_loss_of_a_lock_is_not_swallowed() -> None:
    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        grant = await a.lock("L").acquire()

        async def work() -> None:
            async with grant:
                await anyio.sleep_forever()

        working = asyncio.create_task(work())
        await anyio.sleep(1)
        grant._claim.on_end(Ending("expired"))
        working.cancel()
        await asyncio.wait([working])
        assert working.cancelled()

    run(program)


def test_a_wait_that_had_arrived_goes_on_with_the_count_of_a_reset() -> None:
    async def wait() -> None:
        async with folkmoot.open() as cluster:
            await cluster.latch("batch", count=5).wait()

    async def main(simulation: Simulation) -> None:
        process = simulation.start(wait)
        await anyio.sleep(2)
        simulation.partition(process, seconds=10)
        async with folkmoot.open() as cluster:
            await cluster.latch("batch").reset(1)
            await anyio.sleep(20)
            await cluster.latch("batch").count_down()
            await process

    simulate(main, seed=1)


def test_a_timeout_that_meets_a_deletion_is_told_as_one_of_the_two() -> None:
    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        outcomes = set()
        for step in range(40):
            waiting = asyncio.create_task(a.latch(f"l{step}", count=1).wait(timeout=0.5))
            await anyio.sleep(0.49 + step * 0.0005)
            await b.delete(f"l{step}")
            await asyncio.wait([waiting])
            outcomes.add(type(waiting.exception()))
        assert outcomes == {folkmoot.ResourceDeleted, folkmoot.OperationTimeout}

    run(program)


def test_a_get_does_not_return_an_item_that_was_lost_before_its_acknowledgement() -> None:
    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        queue = a.queue("q")
        await queue.put(1)
        task = await queue.obtain()
        task._claim.on_end(Ending("expired"))  # between the two steps of `wait_any(queue.get)`
        with pytest.raises(folkmoot.NotHeld):
            await queue._got(task)

    run(program)


def test_closing_ends_guarded_code_before_the_lock_passes_on() -> None:
    """Reproduces two holders: the code was told only when the cluster had answered."""

    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        for step in range(30):
            async with folkmoot.open() as cluster:
                grant = await cluster.lock("L").acquire()
                asking = asyncio.create_task(cluster.lock("M").acquire())
                await anyio.sleep(0.0001 + step * 0.0003)
                closing = asyncio.create_task(cluster.close())
                await anyio.sleep(0.0001)  # less than any message travels
                assert not grant.held
                with suppress(folkmoot.LockLost, folkmoot.SessionClosed):
                    assert not (await asking).held
                await closing

    run(program)


def test_the_body_of_a_hand_over_goes_on_with_resources_that_are_empty() -> None:
    """The offer lets the session leave them, and then they are removed."""

    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        offers, idle, late = a.value("offer"), a.map("idle"), a.map("late")
        await asyncio.gather(offers.delete(), idle.clear(), a.lock("L").acquire())

        async def read() -> None:
            with suppress(folkmoot.ClosedError):
                while True:
                    await idle.size()

        async def succeed() -> None:
            await anyio.sleep(1)
            assert await b.take_over(await b.value("offer").get() or "") == ["L"]

        async with anyio.create_task_group() as tasks:
            for _ in range(8):
                tasks.start_soon(read)
                await anyio.sleep(0.001)
            tasks.start_soon(late.clear)  # its id becomes known when the offer is on its way
            await anyio.sleep(0.0001)
            async with a.hand_over() as offer, offers.watch() as changes:
                await late.set("k", 1)
                await offers.set(offer)
                assert getattr(await anext(changes), "value", None) == offer
            await succeed()

    run(program)


def test_a_watch_that_is_deleted_while_it_reads_anew_gives_nothing_behind_the_hole() -> None:
    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        for step in range(40):
            mine, theirs = a.map(f"m{step}"), b.map(f"m{step}")
            async with mine.watch(buffer=1) as changes:
                await theirs.set("x", 1)
                await theirs.set("y", 1)
                id_ = mine._resource.resource_id
                await anyio.sleep(0.1)
                reading = asyncio.create_task(anext(changes))
                await anyio.sleep(step * 0.0002)
                with suppress(folkmoot.ResourceDeleted):
                    await asyncio.gather(
                        mine.set("z", 1), b.client.directory.command("delete", id_)
                    )
                await asyncio.wait([reading])
                if reading.exception() is not None:
                    with pytest.raises(folkmoot.ResourceDeleted):
                        await anext(changes)

    run(program)


def test_a_watch_that_is_closed_while_it_reads_anew_is_exhausted() -> None:
    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        async with a.map("m").watch(buffer=1) as changes:
            await a.map("m").set("x", 1)
            await a.map("m").set("y", 1)
            await a.map("m").size()  # both events arrive before this response
            asyncio.get_running_loop().call_soon(changes.close)
            assert [one async for one in changes] == []

    run(program)


@pytest.mark.parametrize("how", ["refused", "timed out", "both timed out", "cancelled"])
def test_an_update_that_was_not_applied_never_comes_true(how: str) -> None:
    """Neither with the next update, nor when the next session registers again."""

    async def serve(simulation: Simulation) -> None:
        async with folkmoot.open() as cluster, cluster.registry("r").register("s", "here") as me:
            simulation.partition("server", seconds=10)
            await anyio.sleep(7)
            updates = {
                "refused": lambda: [me.set_metadata({"load": object()})],
                "timed out": lambda: [me.set_healthy(False, timeout=0.2)],
                "both timed out": lambda: [me.set_healthy(False, timeout=s) for s in (0.1, 0.2)],
                "cancelled": lambda: [asyncio.wait_for(me.set_healthy(False), 0.2)],
            }
            assert all(await asyncio.gather(*updates[how](), return_exceptions=True))
            await anyio.sleep(10)
            assert await cluster.registry("r").instances("s") == [folkmoot.Instance("here")]
            await me.set_metadata({"load": 1})
            assert await cluster.registry("r").pick("s") == folkmoot.Instance("here", {"load": 1})

    async def main(simulation: Simulation) -> None:
        await simulation.start(serve, simulation, name="server")

    simulate(main, seed=1)


def test_an_update_that_the_cluster_has_refused_is_no_part_of_the_next() -> None:
    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        async with a.registry("r").register("s", "here") as me:
            await b.client.directory.command("delete", me._resource.resource_id)
            me._resource.target.deleted = False  # as if it had not heard of that yet
            with pytest.raises(folkmoot.ResourceDeleted):
                await me.set_healthy(False)
            assert me._value.is_healthy

    run(program)


@pytest.mark.parametrize("is_topic", [False, True])
def test_a_reader_that_is_closed_under_overload_unsubscribes(is_topic: bool) -> None:
    async def main(simulation: Simulation) -> None:
        async with folkmoot.open(config=folkmoot.ClientConfig(outbox_max=1)) as cluster:
            topic, entries = cluster.topic("t"), cluster.map("m")  # kept, or they would be closed
            async with topic.subscribe() if is_topic else entries.watch():
                waiting = cluster.map("other")._resource.send("clear")
            await waiting.wait()
            await anyio.sleep(1)
            (found,) = await cluster.client.admin("owners", 0, "", 1)
            assert not found["owns"]

    simulate(main, seed=1)


def test_a_wait_without_a_timeout_does_not_time_out_when_a_hand_over_loses_the_session() -> None:
    async def leave(simulation: Simulation) -> None:
        async with folkmoot.open() as cluster:
            await cluster.lock("held").acquire()
            simulation.partition("old", seconds=10)
            asking = asyncio.create_task(cluster.lock("L").acquire())
            await anyio.sleep(0.1)
            with suppress(folkmoot.OutcomeUnknown):
                async with cluster.hand_over():
                    pass
            with pytest.raises(folkmoot.ClosedError):
                await asking

    async def main(simulation: Simulation) -> None:
        await simulation.start(leave, simulation, name="old")

    simulate(main, seed=1)


@pytest.mark.parametrize("kind", ["lock", "semaphore"])
def test_a_generator_that_is_given_up_gives_back_its_own_grant(kind: str) -> None:
    """asyncio closes it in a task of its own."""

    async def rows(held: Any) -> AsyncIterator[int]:
        async with held:
            yield 1

    async def read_one(held: Any) -> None:
        await anext(rows(held))

    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        asyncio.get_running_loop().set_exception_handler(lambda *_: None)  # it is told as well
        held = a.lock("L") if kind == "lock" else a.semaphore("L", permits=2)
        async with a.lock("other") if kind == "lock" else held as mine:
            await asyncio.create_task(read_one(held))
            await (await held.acquire(timeout=1)).release()
            assert mine.held

    run(program)


def test_a_claim_that_has_lost_a_choice_does_not_free_what_was_taken_over() -> None:
    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        await asyncio.gather(a.lock("x").acquire(), a.lock("y").acquire())
        async with a.hand_over() as offer:
            pass
        await b.take_over(offer)
        await b.wait_any(b.lock("x"), b.lock("y"))
        assert (await b.lock("y").describe()).holder is not None

    run(program)


@pytest.mark.parametrize("names", ["L", "LM"])
def test_a_timeout_is_not_told_before_a_hand_over_is_decided(names: str) -> None:
    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        await b.lock("L").acquire()
        wanted = a.lock("L").hold(timeout=1) if names == "L" else a.locks(*names, timeout=1)
        asking = asyncio.ensure_future(wanted.obtain())
        await anyio.sleep(0.1)
        async with a.hand_over():
            await anyio.sleep(2)
            assert not asking.done()
        with pytest.raises(folkmoot.LockTimeout):
            await asking

    run(program)


def test_a_firing_can_be_extended() -> None:
    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        schedule, extended = a.schedule("s", every=1), []

        async def job(firing: folkmoot.Firing) -> None:
            await schedule.extend(firing, 5)
            extended.append(firing)

        with anyio.move_on_after(1.5):
            await schedule.run(job)
        assert extended

    run(program)


def test_one_of_several_takes_no_timeout_of_its_own() -> None:
    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        with pytest.raises(folkmoot.UsageError, match="one timeout for all"):
            await a.wait_any(partial(a.latch("l", count=1).wait, timeout=0.1), timeout=1)

    run(program)


WITHOUT_A_CONDITION: dict[str, Callable[[folkmoot.Cluster], tuple[Any, ...]]] = {
    "latch.reset": lambda c: (c.latch("r").reset, 2),
    "latch.count_down": lambda c: (c.latch("r", count=1).count_down,),
    "barrier.reset": lambda c: (c.barrier("r", parties=2).reset,),
    "barrier.abort": lambda c: (c.barrier("r", parties=2).abort,),
    "counter.set": lambda c: (c.counter("r").set, 0),
    "counter.add": lambda c: (c.counter("r").add, 0),
    "counter_map.add": lambda c: (c.counter_map("r").add, "k", 0),
    "map.clear": lambda c: (c.map("r").clear,),
    "set.clear": lambda c: (c.set("r").clear,),
    "semaphore.resize": lambda c: (c.semaphore("r").resize, 1),
    "queue.limit": lambda c: (c.queue("r").limit,),
    "schedule.forget": lambda c: (c.schedule("r").forget,),
    "group.send": lambda c: (c.group("r").send, "hello"),
}


@pytest.mark.parametrize("name", WITHOUT_A_CONDITION)
def test_an_unconditional_write_without_effect_does_not_reject_a_transaction(name: str) -> None:
    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        called = WITHOUT_A_CONDITION[name](a)
        for _ in range(3):
            async with a.transaction() as transaction:
                transaction.do(*called)
                transaction.do(a.counter("done").add)

    run(program)


def test_a_wait_that_is_refused_before_it_is_sent_leaves_no_listener() -> None:
    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        latch = a.latch("l", count=2)
        await latch.count_down()
        await a.delete("l")
        with pytest.raises(folkmoot.ResourceDeleted):
            await latch.wait()
        assert not latch._resource.client.requests.all()

    run(program)


def test_a_watch_too_many_leaves_no_listener(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("folkmoot.primitives.watching.subscription_table.ALL_FILTERS_MAX", 1)

    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        flags = a.map("flags")
        async with flags.watch():
            with pytest.raises(folkmoot.LimitExceeded):
                await flags.watch().__aenter__()
        assert not flags._resource.client.requests.all()

    run(program)


@pytest.mark.parametrize("how", ["items", "children", "deleted"])
def test_a_listing_waits_for_a_resync_that_the_servers_owe(
    monkeypatch: pytest.MonkeyPatch, how: str
) -> None:
    """Reproduces listings with half of a transaction, whose events were left out."""
    for machine in ("maps.map_machine", "data.tree_machine"):
        monkeypatch.setattr(f"folkmoot.primitives.{machine}.PAGE_KEYS_MAX", 1)

    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        read, written = a.tree("t"), b.tree("t")
        for path in ("/l", "/m", "/n"):
            await written.create(path, 0)
        query, pages, has_written = type(read._resource).query, count(), anyio.Event()

        async def write_between_pages(handle: Any, *args: Any, **options: Any) -> Any:
            if handle is read._resource and options.get("at_least") and next(pages) == 1:
                async with b.transaction() as transaction:
                    transaction.do(written.create, "/a", 0)
                    transaction.do(written.create, "/z", 0)
                has_written.set()
            return await query(handle, *args, **options)

        monkeypatch.setattr(type(read._resource), "query", write_between_pages)
        with monkeypatch.context() as patch:  # events are left out, and nobody is told so yet
            patch.setattr("folkmoot.core.state.applying.outbox.BATCH_EVENTS_MAX", -1)
            patch.setattr(EntryFrame, "_send_resyncs", lambda *_: None)
            reading = read.children() if how == "children" else read.items()
            listing: asyncio.Task[Any] = asyncio.create_task(reading)
            await has_written.wait()
            await anyio.sleep(0.2)
            if how == "deleted":
                await b.delete("t")
        with pytest.raises(folkmoot.ResourceDeleted) if how == "deleted" else nullcontext():
            assert len(await listing) == 5

    run(program)
