"""Transactions as users write them."""

# ruff: noqa: PT012  # what is raised here is raised by a statement with a body

from contextlib import suppress
from functools import partial
from itertools import product
from typing import Any

import anyio
import pytest

import folkmoot
import folkmoot.sync
from folkmoot.api.transaction import Transaction
from folkmoot.core.config import LimitsConfig
from folkmoot.testing import Simulation, simulate
from tests.support.core.lone_node import over_tcp
from tests.support.primitives.rig import rig
from tests.support.state.transactions import Stock

pytestmark = pytest.mark.anyio


async def test_all_is_done_and_each_has_its_answer() -> None:
    async with folkmoot.open("memory://") as cluster:
        stock, sold, mails = cluster.map("stock"), cluster.counter("sold"), cluster.queue("mails")
        await stock.set("pears", 1)
        async with cluster.transaction() as t:
            old = t.do(stock.get_and_set, "pears", 2)
            new = t.do(stock.create, "apples", 3)
            total = t.do(sold.add, 5)
            t.do(mails.put, {"to": "ann"})
            with pytest.raises(folkmoot.UsageError, match="not committed"):
                _ = total.value
        assert (old.value, total.value) == (1, 5)
        assert new.value is not None
        assert dict(await stock.items()) == {"pears": 2, "apples": 3}
        assert await mails.get(timeout=0) == {"to": "ann"}


async def test_a_job_is_done_exactly_once() -> None:
    """Its result, and that it is done, are one step."""
    async with folkmoot.open("memory://") as cluster:
        jobs, results = cluster.queue("jobs"), cluster.counter_map("results")
        for film in ("first", "second"):
            await jobs.put(film)
        async with jobs.take(timeout=5) as task, cluster.transaction() as t:
            t.do(results.add, task.value)
            t.do(task.release)
        assert await results.get("first") == 1
        task = await jobs.obtain(timeout=5)
        with pytest.raises(folkmoot.OutOfBounds):
            async with cluster.transaction() as t:
                t.do(task.release)
                t.do(cluster.counter("full", bounds=(0, 0)).add, 1)
        assert task.held
        assert (await jobs.describe()).delivered == 1
        async with cluster.transaction() as t:
            t.do(task.release)
        assert not task.held
        assert (await jobs.describe()).delivered == 0


async def test_nothing_is_done_where_one_is_refused() -> None:
    async with folkmoot.open("memory://") as cluster:
        stock, sold = cluster.map("stock"), cluster.counter("sold", bounds=(0, 3))
        await stock.set("apples", 1)
        with pytest.raises(folkmoot.OutOfBounds) as refused:
            async with cluster.transaction() as t:
                t.do(stock.delete, "apples")
                t.do(sold.add, 9)
        assert "Counter 'sold'" in refused.value.__notes__[0]
        with pytest.raises(folkmoot.ConditionFailed):
            async with cluster.transaction() as t:
                t.do(stock.set, "apples", 5, if_version=99)
                t.do(sold.add, 1)
        grant = await cluster.lock("l").acquire()
        await grant.release()
        with pytest.raises(folkmoot.Fenced):
            async with cluster.transaction() as t:
                t.do(sold.add, 1)
                t.do(stock.set, "apples", 5, fence=grant)
        assert await stock.get("apples") == 1
        assert await sold.get() == 0


async def test_unsupported_operations_are_refused_with_a_reason() -> None:
    async with folkmoot.open("memory://") as cluster:
        stock, sold = cluster.map("stock"), cluster.counter("sold")
        await sold.add(1)

        wrong: list[tuple[type[Exception], str, list[tuple[Any, ...]]]] = [
            (
                folkmoot.CommandError,
                "use separate transactions",
                [(stock.set, "a", 1), (stock.clear,)],
            ),
            (folkmoot.UsageError, "is not a write", [(sold.add, 1), (stock.watch,)]),
            (folkmoot.UsageError, "a read", [(sold.add, 1), (stock.get, "a")]),
            (folkmoot.UsageError, "give the method itself", [(3,)]),
            (folkmoot.UsageError, "give the method itself", [(work, None, [])]),
            (folkmoot.UsageError, "64-bit integer", [(sold.add, "x")]),
        ]
        for kind, text, operations in wrong:
            with pytest.raises(kind, match=text):
                async with cluster.transaction() as t:
                    for operation in operations:
                        t.do(*operation)
        with pytest.raises(ZeroDivisionError):
            async with cluster.transaction() as t:
                t.do(sold.add, 1)
                raise ZeroDivisionError
        with pytest.raises(folkmoot.UsageError, match="has ended"):
            t.do(sold.add, 1)
        async with cluster.transaction():
            pass
        assert await sold.get() == 1


async def test_each_sees_those_before_it() -> None:
    async with folkmoot.open("memory://") as cluster:
        left, tree = cluster.counter("left", bounds=(0, None)), cluster.tree("t")
        jobs, news = cluster.queue("jobs", size=2), cluster.topic("news")
        await left.set(1)
        await jobs.put("whole")
        with pytest.raises(folkmoot.OutOfBounds):
            async with cluster.transaction() as t:
                t.do(left.add, -1)
                t.do(left.add, -1)
        with pytest.raises(folkmoot.LimitExceeded, match=r"full \(size=2\)"):
            async with cluster.transaction() as t:
                t.do(jobs.put, "second")
                t.do(jobs.put, "third")
        async with jobs.take() as task, cluster.transaction() as t:
            t.do(task.release)
            for half in ("left", "right"):
                t.do(jobs.put, half)
                t.do(news.publish, half)
            t.do(tree.create, "/a", 1)
            t.do(tree.create, "/a/b", 2)
            t.do(left.add, 2)
            rest = t.do(left.add, -3)
        assert (rest.value, await jobs.size(), await tree.get("/a/b")) == (0, 2, 2)


async def test_conditions_change_nothing_and_are_named_when_they_fail() -> None:
    async with folkmoot.open("memory://") as cluster:
        prices, sold = cluster.map("prices"), cluster.counter("sold")
        version, held = await prices.set("apples", 3), await cluster.lock("till").acquire()

        async def sell() -> None:
            async with cluster.transaction() as t:
                t.do(sold.add, 1)
                t.require(held)
                t.require(held)
                t.do(prices.check, "apples", if_version=version)

        await sell()
        await sell()
        await prices.set("apples", 4)
        with pytest.raises(folkmoot.ConditionFailed, match=r"prices.*check\('apples'\)"):
            await sell()
        await held.release()
        with pytest.raises(folkmoot.Fenced, match=r"require\(<Grant of the lock 'till'"):
            await sell()
        assert await sold.get() == 2


async def test_a_machine_that_fails_in_the_middle_is_raised() -> None:
    """Reproduces a transaction that ended as if all had been done."""
    async with folkmoot.open("memory://", machines=[Stock]) as cluster:
        stock: Any = cluster.resource(Stock, "s")
        with pytest.raises(folkmoot.ResourceBroken):
            async with cluster.transaction() as t:
                t.do(stock.command, Stock.change, 1, "fails when it is done")
                t.do(cluster.counter("c").add)


@pytest.mark.heavy
@pytest.mark.real_time
@pytest.mark.parametrize("has_level", [True, False])
async def test_a_fault_after_a_codec_was_just_recorded(has_level, tmp_path, monkeypatch) -> None:
    if not has_level:
        monkeypatch.setattr("folkmoot.core.state.applying.commands.CODEC_FAULT_LEVEL", 1000)
    async with folkmoot.open(tmp_path, machines=[Stock]) as cluster:
        with pytest.raises(folkmoot.ResourceBroken):
            async with cluster.transaction() as t:
                t.do(cluster.map("m").set, "k", 1)
                t.do(cluster.resource(Stock, "s").command, Stock.change, 1, "fails when it is done")
        await cluster.counter("c").add()
    async with folkmoot.open(tmp_path, machines=[Stock]) as cluster:
        assert await cluster.counter("c").get() == 1
        if has_level:
            with pytest.raises(folkmoot.ResourceBroken, match="together with"):
                await cluster.map("m").get("k")
        else:
            assert await cluster.map("m").get("k") == 1


async def test_a_condition_that_does_not_hold_is_a_refusal() -> None:
    async with folkmoot.open("memory://") as cluster:
        stock, sold = cluster.map("stock"), cluster.counter("sold")
        await stock.set("apples", 3)
        for operation in (
            (stock.delete, "pears"),
            (stock.create, "apples", 1),
            (cluster.queue("q").discard, 7),
        ):
            with pytest.raises(folkmoot.NotDone, match="its condition failed"):
                async with cluster.transaction() as t:
                    t.do(sold.add, 1)
                    t.do(*operation)
        with pytest.raises(folkmoot.NotDone):
            async with cluster.transaction() as t:
                t.do(stock.replace, "apples", 2, if_value=99)
                t.do(sold.add, 1)
        assert await sold.get() == 0


async def test_an_operation_of_several_commands_is_refused_before_any_is_sent() -> None:
    async with folkmoot.open("memory://") as cluster:
        sold, jobs, tree = cluster.counter("sold"), cluster.queue("jobs"), cluster.tree("t")
        await jobs.put("film")
        task, term = await jobs.obtain(timeout=5), await cluster.election("e").acquire(timeout=5)
        several: list[tuple[Any, ...]] = [
            (cluster.lock("l").acquire,),
            (cluster.lock("l").acquire_nowait,),
            (jobs.get,),
            (cluster.rate_limiter("r", rate=1).acquire,),
            (cluster.latch("l", count=1).wait,),
            (cluster.map("m").delete_prefix, "x"),
            (tree.create, "/a/b", 1),
            (task.fail,),
            (task.put_back,),
            (term.resign,),
        ]
        for operation in several:
            options: Any = {"parents": True} if operation[0] == tree.create else {}
            with pytest.raises(
                folkmoot.UsageError, match=r"single|cannot be part of a transaction"
            ):
                async with cluster.transaction() as t:
                    t.do(sold.add, 1)
                    t.do(*operation, **options)
        assert task.held
        assert term.held
        assert await sold.get() == 0


async def test_an_answer_that_cannot_be_read_is_of_no_concern_to_the_others() -> None:
    async with folkmoot.open("memory://") as cluster:
        await cluster.map("m").set("k", "text")
        async with cluster.transaction() as t:
            total = t.do(cluster.counter("c").add, 1)
            old = t.do(cluster.map("m", int).pop, "k")
        assert total.value == 1
        with pytest.raises(folkmoot.DecodeError):
            _ = old.value


@pytest.mark.heavy
def test_a_grant_that_was_given_back_and_nobody_has_heard_of_it() -> None:
    """It counts as released, and is: nobody else would get it else."""

    async def worker() -> None:
        async with folkmoot.open() as cluster:
            await cluster.counter("c").add()
            grant = await cluster.lock("l").acquire()
            await anyio.sleep(1)
            with pytest.raises(folkmoot.OutcomeUnknown):
                async with cluster.transaction(timeout=0.5) as t:
                    t.do(grant.release)
            assert not grant.held
            await anyio.sleep(2)
            async with cluster.lock("l").hold(timeout=1):
                pass

    async def main(simulation: Simulation) -> None:
        process = simulation.start(worker, name="worker")
        await simulation.sleep(0.5)
        simulation.partition("worker", seconds=2)
        await process

    simulate(main)


async def work(held: folkmoot.Grant, acts: list[int]) -> None:
    """Note at each moment at which it is taken for held under which token that is."""
    with anyio.move_on_after(20):
        while held.held:
            acts.append(held.token)
            await anyio.sleep(0.05)


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.parametrize(
    ("trouble", "delay"),
    [
        *product(["paused", "cut off", "cancelled", "out of time"], [0.0005, 0.002, 0.004, 0.008]),
        ("none", 0),
    ],
)
@pytest.mark.parametrize("is_refused", [True, False])
def test_a_lock_that_a_transaction_gives_back_is_never_held_twice(
    trouble: str, delay: float, is_refused: bool
) -> None:
    """Reproduces one that was held again for its client as the transaction was refused, though the
    session had been lost; and one that was given back though nothing had been done.
    """

    acts: list[int] = []

    async def first() -> None:
        async with folkmoot.open(name="first") as cluster:
            seats = cluster.map("seats")
            await seats.set("12", "ann")
            with suppress(folkmoot.LockLost):
                async with cluster.lock("l") as held:
                    await anyio.sleep(1)
                    if trouble == "paused":
                        world[0]._later(delay, world[0].pause, "first", 12.0)
                    elif trouble == "cut off":
                        world[0].partition("first", seconds=1000 * delay)
                        await anyio.sleep(1)
                    with anyio.move_on_after(delay if trouble == "cancelled" else 1000):
                        limit_s = delay if trouble == "out of time" else None
                        with suppress(folkmoot.FolkmootError):
                            async with cluster.transaction(timeout=limit_s) as t:
                                t.do(seats.create, "12" if is_refused else "13", "bob")
                                t.do(held.release)
                    await work(held, acts)

    async def second() -> None:
        async with folkmoot.open(name="second") as cluster:
            await anyio.sleep(1)
            async with cluster.lock("l").hold(timeout=60) as held:
                await work(held, acts)
            assert (await cluster.lock("l").describe()).holder is None

    async def main(simulation: Simulation) -> None:
        world.append(simulation)
        for process in [simulation.start(one, name=one.__name__) for one in (first, second)]:
            await process

    world: list[Simulation] = []
    simulate(main, seed=1)
    assert len(acts) > 100
    assert acts == sorted(acts), "the first went on when the second had it"


async def test_an_unsent_transaction_releases_no_grant() -> None:
    """Reproduces a lock and a job that others had while their holder went on."""
    async with folkmoot.open("memory://") as cluster:
        jobs, map_ = cluster.queue("jobs"), cluster.map("m")
        await jobs.put("film")
        async with cluster.lock("l") as held, jobs.take() as task:
            for wrong in (b"x" * 600_000, b"x" * 2_000_000, object()):
                with pytest.raises(folkmoot.FolkmootError):
                    async with cluster.transaction() as t:
                        t.do(held.release)
                        t.do(task.release)
                        t.do(map_.set, "a", wrong)
                        t.do(map_.set, "b", wrong)
                assert held.held
                assert task.held
            assert (await cluster.lock("l").describe()).holder is not None
            assert (await jobs.describe()).delivered == 1
        assert (await jobs.describe()).delivered == 0


async def test_a_refused_operation_leaves_its_proxy_usable() -> None:
    """Reproduces a job that failed as its body ended well, ids that were waited for for ever, and a
    key that nobody could modify any more.
    """
    async with folkmoot.open("memory://") as cluster:
        jobs, ids, map_ = cluster.queue("jobs"), cluster.id_generator("ids"), cluster.map("m")
        await jobs.put("film")
        async with jobs.take() as task:
            for operation in (task.fail, task.put_back, ids.next, partial(map_.modify, "k", str)):
                with pytest.raises(folkmoot.UsageError, match="is not a single command"):
                    async with cluster.transaction() as t:
                        t.do(operation)
        assert await jobs.size() == 0
        with anyio.fail_after(5):
            assert await ids.next() == 1
            await map_.modify("k", lambda old: 1)


async def test_more_than_a_frame_takes() -> None:
    async with rig(1) as it:
        map_ = it.map()
        with pytest.raises(folkmoot.TooLarge, match=r"the transaction has .* split it"):
            async with Transaction(it.clients[0]) as t:
                for number in range(3):
                    t.do(map_.set, str(number), b"x" * 500_000)
        with pytest.raises(folkmoot.UsageError, match="can have 100 operations"):
            async with Transaction(it.clients[0]) as t:
                for number in range(101):
                    t.do(map_.set, str(number), 1)
        assert await map_.size() == 0


async def test_more_than_the_servers_take_before_they_have_said_so() -> None:
    async with rig(1, server_limits=LimitsConfig(session_window=64)) as it:
        with pytest.raises(folkmoot.TooLarge):
            async with Transaction(it.clients[0]) as t:
                for number in range(80):
                    t.do(it.map().set, str(number), 1)
        await it.map().set("k", 1)


@pytest.mark.real_time
async def test_transactions_work_in_the_sync_api() -> None:
    async with over_tcp() as server:
        url = server.url

        def work() -> None:
            with folkmoot.sync.open(url) as cluster:
                stock, sold = cluster.map("stock"), cluster.counter("sold")
                with cluster.lock("l").hold() as held, cluster.transaction() as t:
                    t.do(stock.set, "apples", 3, fence=held)
                    total = t.do(sold.add, 2)
                assert total.value == 2
                grant = cluster.lock("l").acquire()
                with cluster.transaction() as t:
                    t.do(grant.release)
                assert not grant.held
                with pytest.raises(folkmoot.Fenced), cluster.transaction() as t:
                    t.require(grant)
                sales = cluster.topic("sales")
                revision = sales.publish("apple")
                with sales.cursor("books", since=0, auto_ack=False) as messages:
                    message: Any = next(messages)
                    with cluster.transaction() as t:
                        t.do(sales.publish, "booked")
                        t.do(message.ack)
                assert sales.describe().cursors[0].acknowledged == revision
                with pytest.raises(folkmoot.UsageError, match="give the method itself"):
                    cluster.transaction().do(print)
                with pytest.raises(folkmoot.ConditionFailed), cluster.transaction() as t:
                    t.do(sold.add, 2)
                    t.do(stock.set, "apples", 4, if_version=0)
                assert sold.get() == 2

        import anyio.to_thread

        await anyio.to_thread.run_sync(work)


async def test_an_operation_has_no_timeout_of_its_own() -> None:
    async with folkmoot.open("memory://") as cluster:
        with pytest.raises(folkmoot.UsageError, match="set it on the transaction"):
            cluster.transaction().do(cluster.counter("c").add, 1, timeout=1)


async def test_the_refusal_of_two_sets_names_the_argument_that_causes_it():
    async with folkmoot.open("memory://") as cluster:
        stock = cluster.map("stock")
        with pytest.raises(folkmoot.BadCommand, match="with owned=True, must be the only one"):
            async with cluster.transaction() as t:
                t.do(stock.set, "a", 1, owned=True)
                t.do(stock.set, "b", 1)
        assert await stock.size() == 0
