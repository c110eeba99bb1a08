"""What sessions own, and are inside of: through timeouts, cancellations and dropped objects."""

from __future__ import annotations

import contextlib
import gc
import itertools
import random
from collections.abc import Awaitable, Callable
from typing import Any

import anyio
import pytest

import folkmoot
from folkmoot.primitives.grants.claim import ReleaseCommand
from folkmoot.primitives.messaging.queue_machine import QueueMachine
from folkmoot.testing import MachineHarness, Simulation, simulate
from tests.support.primitives.simulated import simulate_process

pytestmark = pytest.mark.slow


def simulated(test: Callable[[Any], Awaitable[None]]) -> Callable[[], None]:
    """Give a test a client of three simulated servers, in virtual time."""

    async def app() -> None:
        async with folkmoot.open() as cluster:
            await test(cluster)

    return lambda: simulate_process(app)


@simulated
async def test_owned_keys_stay_though_the_map_is_not_held(cluster: Any) -> None:
    await cluster.map("services").set("web-1", 1, owned=True)
    gc.collect()
    await cluster.counter("x").add()  # behind the client's word that it uses the map no more
    await anyio.sleep(0.05)
    assert await cluster.map("services").get("web-1") == 1


@simulated
async def test_a_map_is_gone_once_nothing_in_it_is_owned(cluster: Any) -> None:
    """By then, nobody may have had it in hand for long."""
    await cluster.map("services").set("web-1", 1, owned=True)
    gc.collect()
    await cluster.counter("x").add()  # behind the client's word that it uses the map no more
    await cluster.map("services").delete("web-1")
    for name in "yz":
        gc.collect()
        await cluster.counter(name).add()
    await anyio.sleep(0.05)
    assert [one.name for one in await cluster.resources()] == ["x", "y", "z"]


@simulated
async def test_a_party_stays_inside_after_its_proxy_is_collected(cluster: Any) -> None:
    await cluster.double_barrier("b", parties=1).enter()
    gc.collect()
    await cluster.counter("x").add()
    await anyio.sleep(0.05)
    assert (await cluster.double_barrier("b", parties=1).describe()).inside == 1
    await cluster.double_barrier("b", parties=1).leave()
    assert (await cluster.double_barrier("b", parties=1).describe()).inside == 0


@pytest.mark.rotating
@pytest.mark.parametrize("kind", ["barrier", "double_barrier"])
@pytest.mark.folkmoot(seeds=12)
async def test_a_party_that_timed_out_is_not_counted(
    folkmoot_simulation: Simulation, kind: str
) -> None:
    """Its timeout crosses the entry in which the last party comes."""
    counted: list[str] = []

    async def party(name: str, begins: float, timeout: float) -> None:
        async with folkmoot.open() as cluster:
            await cluster.wait_ready()
            barrier: Any = getattr(cluster, kind)("b", parties=2)
            await anyio.sleep(begins)
            try:
                await (barrier.wait if kind == "barrier" else barrier.enter)(timeout=timeout)
            except folkmoot.OperationTimeout:
                return
            counted.append(name)
            if kind == "double_barrier":
                await barrier.leave(timeout=20)

    chance = random.Random(folkmoot_simulation.seed).random() / 50
    folkmoot_simulation.start(party, "first", 1.0, 1.0)
    folkmoot_simulation.start(party, "second", 1.99 + chance, 3.0)
    await folkmoot_simulation.finish()
    assert len(counted) in (0, 2), f"{counted} went on alone"


def test_many_large_items_do_not_end_who_waits_for_them() -> None:
    """Their values are asked for one by one."""
    queue = MachineHarness(QueueMachine, thorough=False)
    for number in range(40):
        queue.command(1, "put", b"x" * 500_000)
        queue.command(1, "take", number + 1)
    for number in range(40):
        queue.command(2, "take", number + 1)
    queue.take()
    queue.end(1)
    told = queue.take()
    assert len(told) == 40
    assert all(event.payload[2][3] is None for event in told)


def test_items_that_came_back_are_saved_with_their_entries() -> None:
    """What is not so is saved in one piece."""
    queue = MachineHarness(QueueMachine, thorough=False)
    for _ in range(20):
        queue.command(1, "put", b"")
    for delay_ms in [0, 1000] * 10:
        token, *_ = queue.command(1, "take", 1)
        queue.command(1, "nack", token, delay_ms)
    assert isinstance(queue.machine, QueueMachine)
    assert not queue.machine._tried
    assert sum(tries for *_, tries, _ in queue.machine.snapshot()[0]) == 20


def test_items_of_one_key_cost_the_same_however_many_were_done() -> None:
    queue = MachineHarness(QueueMachine, {"size": 100_000}, thorough=False)
    for _ in range(1000):
        queue.command(1, "put", b"", 0, 0, "k")
    for number in range(1000):
        token, item, *_ = queue.command(1, "take", number + 1)
        assert item == number + 1
        queue.command(1, "ack", token)
    assert queue.machine.idle()


@simulated
async def test_a_schedule_with_overlap_fires_when_another_has_the_last_one(cluster: Any) -> None:
    fired: list[float] = []

    async def job(firing: folkmoot.Firing) -> None:
        fired.append(firing.due)

    with anyio.move_on_after(0.5):
        async with anyio.create_task_group() as tasks:
            for _ in range(2):
                tasks.start_soon(lambda: cluster.schedule("s", every=0.05).run(job, overlap=True))
    assert len(fired) == len(set(fired))
    assert len(fired) >= 5


@simulated
async def test_ids_of_one_process_rise_with_several_tasks(cluster: Any) -> None:
    ids, found = cluster.id_generator("ids", block=3), []

    async def take() -> None:
        for _ in range(10):
            found.append(await ids.next())  # noqa: PERF401 - in the order in which they come

    async with anyio.create_task_group() as tasks:
        for _ in range(3):
            tasks.start_soon(take)
    assert found == list(range(1, 31))


@simulated
async def test_a_cancelled_wait_for_a_rate_gives_back_only_the_last_place(cluster: Any) -> None:
    limiter = cluster.rate_limiter("r", rate=1, per=3600)
    await limiter.acquire()
    with anyio.move_on_after(0.05):
        await limiter.acquire()
    assert await limiter.describe() == {"available": 0}
    with pytest.raises(folkmoot.OperationTimeout):
        await limiter.acquire(timeout=3000)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(limiter.acquire)
        await anyio.sleep(0.05)
        tasks.start_soon(limiter.acquire)
        await anyio.sleep(0.05)
        tasks.cancel_scope.cancel()


@simulated
async def test_services_whose_names_begin_alike_are_told_apart(cluster: Any) -> None:
    registry = cluster.registry("r")
    async with registry.register("api", "a:1"), registry.register("api/v2", "b:2") as second:
        assert [one.address for one in await registry.instances("api")] == ["a:1"]
        await second.set_healthy(False)
        await second.set_metadata({"load": 1})
        assert await registry.instances("api/v2") == []
        (found,) = await registry.instances("api/v2", unhealthy=True)
        assert found == folkmoot.Instance("b:2", {"load": 1}, is_healthy=False)


@simulated
async def test_leave_can_be_repeated_after_a_timeout_and_waits_for_the_others(
    cluster: Any,
) -> None:
    barrier, ended = cluster.double_barrier("b", parties=2), list[str]()

    async def early() -> None:
        await barrier.enter()
        with pytest.raises(folkmoot.OperationTimeout):
            await barrier.leave(timeout=0.05)
        await barrier.leave(timeout=30)
        ended.append("early")

    async def late() -> None:
        await barrier.enter()
        await anyio.sleep(0.3)
        ended.append("late")
        await barrier.leave(timeout=30)

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(early)
        tasks.start_soon(late)
    assert ended == ["late", "early"]


@simulated
async def test_a_member_that_has_left_stays_away(cluster: Any) -> None:
    group = cluster.group("g")
    async with group.join("a", name="me") as me:
        with pytest.raises(folkmoot.ConditionFailed, match="'me' already"):
            async with group.join("b", name="me"):
                pytest.fail("entered")
        assert await group.members() == {"me": "a"}
    with pytest.raises(folkmoot.UsageError, match="was left"):
        await me.update("ghost")
    async with group.join("c", name="me"):
        assert await group.members() == {"me": "c"}


@simulated
async def test_two_tasks_are_not_one_member(cluster: Any) -> None:
    group, entered = cluster.group("g"), []

    async def join(timeout: float) -> None:
        async with group.join("", name="me", timeout=timeout):
            entered.append(anyio.current_time())
            await anyio.sleep(1)
            assert await group.members() == {"me": ""}

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(join, 5)
        tasks.start_soon(join, 5)
    assert entered[1] - entered[0] >= 1
    with pytest.raises(folkmoot.ConditionFailed):
        async with group.join("", name="me"), group.join("", name="me"):
            pytest.fail("entered twice")


@simulated
async def test_a_repeated_leave_returns_if_all_parties_have_left(cluster: Any) -> None:
    barrier = cluster.double_barrier("b", parties=2)

    async def stay() -> None:
        await barrier.enter()
        await anyio.sleep(1)
        await barrier.leave()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(stay)
        await barrier.enter()
        with pytest.raises(folkmoot.OperationTimeout):
            await barrier.leave(timeout=0.1)
    await barrier.leave(timeout=1)
    with pytest.raises(folkmoot.NotHeld):
        await barrier.leave(timeout=1)


@simulated
async def test_a_lock_that_is_lost_while_others_are_entered_leaves_the_task_alone(
    cluster: Any,
) -> None:
    locks = cluster.locks("a", "b")
    obtain = locks.obtain

    async def and_lose_one() -> Any:
        grants = await obtain()
        await cluster.lock("b").break_lock()
        await anyio.sleep(1)
        return grants

    locks.obtain = and_lose_one
    with pytest.raises(folkmoot.LockLost):
        async with locks:
            pytest.fail("entered")
    await cluster.lock("b").break_lock()
    await anyio.sleep(1)
    assert (await cluster.lock("a").describe()).holder is None


@simulated
async def test_shards_are_shared_out_evenly(cluster: Any) -> None:
    group = cluster.group("g")
    async with contextlib.AsyncExitStack() as stack:
        for number in range(3):
            await stack.enter_async_context(group.join(number, name=f"m{number}"))
        shares = await group.assign(str(one) for one in range(20))
        assert sorted(map(len, shares.values())) == [6, 7, 7]
        assert sorted(itertools.chain(*shares.values())) == sorted(map(str, range(20)))
        async with group.join(3, name="m3"):
            after = await group.assign(str(one) for one in range(20))
        assert sorted(map(len, after.values())) == [5, 5, 5, 5]


@simulated
async def test_with_overlap_one_worker_runs_what_came_meanwhile(cluster: Any) -> None:
    started: list[float] = []

    async def job(firing: folkmoot.Firing) -> None:
        started.append(firing.due)
        if len(started) == 3:
            raise ZeroDivisionError
        await anyio.sleep(0.15)

    schedule = cluster.schedule("s", every=0.1)
    with pytest.raises(ZeroDivisionError):
        await schedule.run(job, overlap=True, ends_on_error=True)
    assert started[1] - started[0] == pytest.approx(0.1, abs=0.001)


@simulated
async def test_parents_of_a_node_have_no_value(cluster: Any) -> None:
    tree = cluster.tree("t")
    await tree.create("/a/b", 1, parents=True)
    assert dict(await tree.items()) == {"/a": None, "/a/b": 1}
    entry = await tree.entry("/a/b")
    with pytest.raises(folkmoot.ConditionFailed):
        await tree.set("/a/b", 2, if_version=entry.version + 1)
    assert await tree.set("/a/b", 2, if_version=entry.version)


def test_a_member_whose_name_was_taken_comes_back_when_it_is_free(caplog: Any) -> None:
    """It lost its session, and another one was quicker."""

    async def first() -> dict[str, Any]:
        async with folkmoot.open() as cluster, cluster.group("g").join("first", name="me") as me:
            assert await me.share("aab") == ["a", "b"]
            await anyio.sleep(20)
            assert await cluster.group("g").members() == {"me": "second"}
            assert (me.is_listed, await me.share("ab")) == (False, [])
            await anyio.sleep(40)
            assert (me.is_listed, await me.share("ab")) == (True, ["a", "b"])
            return await cluster.group("g").members()

    async def second() -> None:
        async with folkmoot.open() as cluster:
            while await cluster.group("g").members():  # noqa: ASYNC110 - virtual time
                await anyio.sleep(0.01)
            async with cluster.group("g").join("second", name="me"):
                await anyio.sleep(20)

    async def main(simulation: Simulation) -> dict[str, Any]:
        process = simulation.start(first, name="first")
        await simulation.sleep(1)
        simulation.start(second, name="second")
        simulation.partition("first", seconds=15)
        return await process

    assert simulate(main) == {"me": "first"}
    assert caplog.text.count("'me' has lost its session and cannot join group 'g' again") == 1


def test_a_worker_that_was_killed_has_its_name_again() -> None:
    async def worker(timeout: float) -> float:
        async with folkmoot.open() as cluster:
            begun = anyio.current_time()
            async with cluster.group("g").join("", name="desk-1", timeout=timeout):
                took_s = anyio.current_time() - begun
                await anyio.sleep(1 if timeout else 60)
                return took_s

    async def main(simulation: Simulation) -> None:
        simulation.start(worker, 0, name="first")
        await simulation.sleep(1)
        simulation.kill("first")
        with pytest.raises(folkmoot.ConditionFailed, match=r"timeout=.* to wait for a crashed"):
            await simulation.start(worker, 0)
        assert 3 < await simulation.start(worker, 10) < 6

    simulate(main)


def test_a_limiter_says_when_to_come_back_and_who_is_to_blame() -> None:
    async def customer() -> None:
        async with folkmoot.open() as cluster:
            limiter = cluster.rate_limiter("r", rate=1, per=5)
            await limiter.acquire_nowait()
            with pytest.raises(
                folkmoot.WouldBlock, match="the next permit is available in"
            ) as refused:
                await limiter.acquire_nowait()
            assert 4 < (refused.value.retry_after or 0) <= 5
            with pytest.raises(folkmoot.OperationTimeout, match="but timeout="):
                await limiter.acquire(timeout=1)
            await anyio.sleep(1)  # its servers are out of reach now, for longer than its session
            for _ in range(2):
                with pytest.raises(folkmoot.Unavailable):
                    await limiter.acquire_nowait()
                await anyio.sleep(10)

    async def main(simulation: Simulation) -> None:
        process = simulation.start(customer, name="customer")
        await simulation.sleep(0.5)
        simulation.partition("customer", seconds=60)
        await process

    simulate(main)


def test_locks_in_an_outage_are_refused_like_one() -> None:
    async def customer() -> None:
        async with folkmoot.open() as cluster:
            await cluster.counter("c").add()
            await anyio.sleep(1)
            with pytest.raises(folkmoot.LockTimeout, match="has not answered"):
                async with cluster.locks("a", "b", timeout=1):
                    pytest.fail("entered")
            with pytest.raises(folkmoot.Unavailable, match="not said whether"):
                async with cluster.locks("a", "b", timeout=0):
                    pytest.fail("entered")
            await anyio.sleep(60)
            async with cluster.locks("b", "a", timeout=1):
                pass

    async def main(simulation: Simulation) -> None:
        process = simulation.start(customer, name="customer")
        await simulation.sleep(0.5)
        simulation.partition("customer", seconds=30)
        await process

    simulate(main)


@simulated
async def test_a_member_is_listed_until_it_leaves_or_its_group_or_client_ends(cluster: Any) -> None:
    async with cluster.group("g").join(1) as stays:
        async with cluster.group("g").join(2) as leaves:
            assert leaves.is_listed
        assert (stays.is_listed, leaves.is_listed) == (True, False)
        await cluster.delete("g")
        assert not stays.is_listed
    async with cluster.group("h").join(1) as me:
        await cluster.close()
        assert not me.is_listed


def test_leave_raises_if_the_session_is_lost() -> None:
    async def slow() -> None:
        async with folkmoot.open() as cluster, cluster.double_barrier("b", parties=2):
            await anyio.sleep(60)

    async def main(simulation: Simulation) -> None:
        async def quick() -> None:
            async with folkmoot.open() as cluster:
                barrier = cluster.double_barrier("b", parties=2)
                await barrier.enter()
                simulation.expire_session("quick")
                with pytest.raises(folkmoot.OutcomeUnknown):
                    await barrier.leave()
                with pytest.raises(folkmoot.NotHeld, match="was lost"):
                    await barrier.leave()

        simulation.start(slow)
        await simulation.start(quick, name="quick")

    simulate(main, seed=1)


@simulated
async def test_a_leave_that_a_transaction_refuses_has_not_left(cluster: Any) -> None:
    barrier = cluster.double_barrier("b", parties=1)
    with pytest.raises(folkmoot.UsageError):
        async with barrier, cluster.transaction() as together:
            together.do(barrier.leave)
    assert (await barrier.describe()).inside == 0


@simulated
async def test_all_that_is_retained_is_what_was_there_at_entering(cluster: Any) -> None:
    topic = cluster.topic("t", count=3)
    async with topic.subscribe(since=0) as messages:
        for number in range(10):
            await topic.publish(number)
        assert [(await anext(messages)).value for _ in range(10)] == list(range(10))


@pytest.mark.parametrize("stands_by", [False, True])
def test_a_cursor_that_was_deleted_while_its_reader_had_no_session_stays_away(
    stands_by: bool,
) -> None:
    async def read() -> None:
        async with folkmoot.open() as cluster, cluster.topic("t").cursor("c") as messages:
            await anext(messages)

    async def is_told() -> None:
        with pytest.raises(folkmoot.ResourceDeleted):
            await read()

    async def main(simulation: Simulation) -> None:
        if stands_by:
            simulation.start(is_told, name="first")
        await simulation.sleep(2)
        reader = simulation.start(is_told, name="away")
        await simulation.sleep(2)
        simulation.partition("away", seconds=15)
        await simulation.sleep(10)
        async with folkmoot.open() as cluster:
            assert await cluster.topic("t").delete_cursor("c")
            with anyio.fail_after(30):
                await reader
            assert not (await cluster.topic("t").describe()).cursors

    simulate(main)


@simulated
async def test_closing_the_cluster_ends_the_wait_for_a_cursor(cluster: Any) -> None:
    async def stand_by() -> None:
        with pytest.raises(folkmoot.ClosedError):
            await cluster.topic("t").cursor("c").__aenter__()

    async with cluster.topic("t").cursor("c"), anyio.create_task_group() as tasks:
        tasks.start_soon(stand_by)
        await anyio.sleep(1)
        await cluster.close()


@simulated
async def test_an_item_comes_again_whatever_is_wrong_with_giving_it_back(cluster: Any) -> None:
    queue = cluster.queue("q")
    await queue.put("job")
    async with queue.take() as task:
        await task.fail(is_hopeless=None)
    task = await queue.take(timeout=60).obtain()
    task._failure = lambda *_: ReleaseCommand(QueueMachine.nack, ("nonsense",))
    with pytest.raises(folkmoot.NotHeld):
        await task.fail()
    assert await queue.get(timeout=60) == "job"
