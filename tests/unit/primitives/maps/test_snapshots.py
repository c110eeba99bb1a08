"""`snapshots()` and `wait_until()`, on single views and on `cluster.cached()`."""

import random
from contextlib import suppress

import anyio
import pytest

import folkmoot
from folkmoot.primitives.maps.view_watch import CombinedWatch, StateWatch
from folkmoot.testing import simulate
from tests.support.sampling import scaled
from tests.support.separate_frames import separate_frames


async def is_quiet(snapshots):
    with anyio.move_on_after(3) as scope:
        await anext(snapshots)
    return scope.cancelled_caught


async def test_a_snapshot_has_every_kind_of_part(cluster):
    table, users, value = cluster.map("m"), cluster.set("s"), cluster.value("v")
    registry, group, election = cluster.registry("r"), cluster.group("g"), cluster.election("e")
    parts = table.cached(prefix="a"), users, value, registry.cached("api"), group, election
    async with cluster.cached(*parts) as live:
        snapshots = live.snapshots()
        empty = await anext(snapshots)
        await table.set_many({"a": 1, "b": 2})
        await users.add("ann")
        await value.set([1])
        async with (
            registry.register("api", "here"),
            group.join(7, name="me"),
            election.lead(value="host") as term,
        ):
            *first, instances, members, leader = await anext(snapshots)
            assert first == [{"a": 1}, {"ann"}, [1]]
            assert [one.address for one in instances.values()] == ["here"]
            assert (members, leader) == ({"me": 7}, await election.leader())
            assert first[0].revision == members.revision == live.revision
            await term.proclaim("moved")
            assert (await anext(snapshots))[5].value == "moved"
        assert (await anext(snapshots))[3:] == ({}, {}, None)
        assert empty == ({}, set(), None, {}, {}, None)
        assert not live.is_stale
    assert (await table.describe(consistency="sequential")).watchers == 0
    with pytest.raises(folkmoot.ClosedError):
        live.snapshot()


async def test_groups_and_elections_have_views(cluster):
    group, election = cluster.group("g", int), cluster.election("e", str)
    async with election.lead(value="host"):
        members, leading = await group.cached(), await election.cached()
        assert leading.leader() == await election.leader()
    assert await leading.wait_until(lambda leader: leader is None) is None
    async with group.join(1, name="me") as me:
        await me.send("a message is no change")
        assert await members.wait_until(len) == members == {"me": 1}


@pytest.mark.parametrize("is_combined", [False, True])
async def test_changes_during_the_body_cause_one_more_round(cluster, is_combined):
    table = cluster.map("m")
    view = table.cached(prefix="a")
    async with cluster.cached(view, cluster.set("s")) if is_combined else view as live:
        loops = [live.snapshots(), live.snapshots()]
        for loop in loops:
            await anext(loop)
        for number in range(5):
            await table.set("a", number)
        for loop in loops:
            assert await anext(loop) == (({"a": 4}, set()) if is_combined else {"a": 4})
        await live.wait_for(await table.set("b", 1))
        assert await is_quiet(loops[0])
        await table.delete("a")
        assert not await is_quiet(loops[0])


async def test_a_change_copies_only_its_own_resource(cluster):
    table, users, value = cluster.map("m"), cluster.set("s"), cluster.value("v")
    await table.set("a", 1)
    await users.add("ann")
    async with cluster.cached(table, users, value) as live:
        before = live.snapshot()
        await value.set(1)
        after = await live.wait_until(lambda now: now[2])
        assert after[0]._state.items is before[0]._state.items
        assert after[1] is before[1]


@pytest.mark.parametrize("how", ["plain", "transaction", "lease", "abandoned"])
def test_a_controller_never_acts_twice(how, monkeypatch):
    separate_frames(monkeypatch)

    async def write_desired():
        async with folkmoot.open() as cluster:
            for number in range(12):
                await cluster.map("desired").set(str(number), 0)

    async def main(sim):
        async with folkmoot.open() as cluster:
            desired, status, acted = cluster.map("desired"), cluster.map("status"), []
            lease = await cluster.lease(600) if how == "lease" else None
            await status.set("known", 0)
            async with cluster.cached(desired, status) as live:
                sim.start(write_desired)
                async for wanted, done in live.snapshots():
                    if len(done) == 13:
                        break
                    for key in sorted(wanted.keys() - done.keys())[:1]:
                        acted.append(key)
                        await sim.sleep(0.02)  # the next round is now due
                        if how == "transaction":
                            async with cluster.transaction() as transaction:
                                transaction.do(status.set, key, 0)
                        else:
                            with anyio.move_on_after(1e-6 if how == "abandoned" else None):
                                await status.set(key, 0, lease=lease)
            assert sorted(acted, key=int) == [str(number) for number in range(12)]

    simulate(main, seed=1)


def test_the_first_snapshot_has_the_writes_of_other_clients(monkeypatch):
    separate_frames(monkeypatch)

    async def main(sim):
        async with folkmoot.open() as reader, folkmoot.open() as writer:
            view = await reader.map("m").cached()
            for number in range(10):
                await writer.map("m").set("k", number)
                assert await anext(view.snapshots()) == {"k": number}

    simulate(main, seed=1)


async def test_wait_until_returns_the_snapshot_or_times_out(cluster):
    value = cluster.value("phase")
    async with value.cached() as view, anyio.create_task_group() as tasks:
        assert await view.wait_until(lambda phase: phase is None, timeout=0) is None
        for timeout in (0, 5):
            with pytest.raises(folkmoot.OperationTimeout, match="did not satisfy"):
                await view.wait_until(bool, timeout=timeout)
        tasks.start_soon(value.set, "ready")
        assert await view.wait_until(lambda phase: phase == "ready") == "ready"


async def test_a_bad_predicate_affects_only_its_caller(cluster):
    async def is_ready(_):
        return False

    table = cluster.map("m")
    async with table.cached() as view:
        with pytest.raises(KeyError):
            await view.wait_until(lambda now: now["absent"])
        for predicate in (is_ready, lambda now: is_ready(now), lambda: True, "ready"):  # noqa: PLW0108
            with pytest.raises(folkmoot.UsageError):
                await view.wait_until(predicate)
        await table.set("a", 1)
        assert await view.wait_until(len) == {"a": 1}


async def test_bad_parts_are_refused(cluster):
    table = cluster.map("m")
    for parts in [(), ("m",), ([table],), (cluster.lock("l"),), (cluster.cached(table),)]:
        with pytest.raises(folkmoot.UsageError, match="cached"):
            cluster.cached(*parts)
    async with folkmoot.open("memory://") as other:
        with pytest.raises(folkmoot.UsageError, match="another cluster"):
            other.cached(table)
    with pytest.raises(folkmoot.UsageError, match="not loaded"):
        await anext(cluster.cached(table).snapshots())


@pytest.mark.parametrize("closed", ["view", "cluster"])
@pytest.mark.parametrize("phase", ["first", "later"])
def test_closing_ends_a_loop_even_during_an_outage(closed, phase):
    async def follow(sim):
        async with folkmoot.open() as cluster, anyio.create_task_group() as tasks:
            live = await cluster.cached(cluster.map("m"), cluster.set("s"))
            snapshots = live.snapshots()
            if phase == "later":
                await anext(snapshots)
            await sim.sleep(4)

            async def close():
                await sim.sleep(1)
                live.close() if closed == "view" else await cluster.close()

            tasks.start_soon(close)
            with pytest.raises(StopAsyncIteration if closed == "view" else folkmoot.ClosedError):
                await anext(snapshots)
            with pytest.raises(folkmoot.ClosedError):
                await live.wait_until(bool)

    async def main(sim):
        process = sim.start(follow, sim)
        await sim.sleep(3)
        sim.partition(process)
        await process

    simulate(main, seed=1)


async def test_deleting_a_part_ends_the_view(cluster):
    table = cluster.map("m")
    async with cluster.cached(table, cluster.set("s")) as live:
        snapshots = live.snapshots()
        await anext(snapshots)
        await cluster.delete("s")
        with pytest.raises(folkmoot.ResourceDeleted):
            await anext(snapshots)
        assert live.is_stale
    assert (await table.describe(consistency="sequential")).watchers == 0


@pytest.mark.parametrize("deleted", ["m", "s"])
async def test_a_following_view_waits_for_a_deleted_part(cluster, deleted):
    await cluster.map("m").set("old", 1)
    await cluster.set("s").add("old")
    async with cluster.cached(cluster.map("m"), cluster.set("s"), follow=True) as live:
        snapshots = live.snapshots()
        before = await anext(snapshots)
        await cluster.delete(deleted)
        assert await is_quiet(snapshots)
        assert (live.snapshot(), live.is_stale) == (before, True)
        await cluster.map("m").set("new", 1)
        await cluster.set("s").add("new")
        now = await anext(snapshots)
        assert now == (dict(await cluster.map("m").items()), set(await cluster.set("s").elements()))
        assert not live.is_stale


async def test_a_part_that_outgrows_its_limit_makes_reads_raise(cluster):
    table, value = cluster.map("m"), cluster.value("v")
    async with cluster.cached(value, table.cached(max_bytes=1000), value) as live:
        snapshots = live.snapshots()
        await anext(snapshots)
        async with cluster.transaction() as transaction:
            transaction.do(table.set, "big", "x" * 1000)
            transaction.do(value.set, 1)
        with pytest.raises(folkmoot.LimitExceeded):
            await anext(snapshots)
        with pytest.raises(folkmoot.LimitExceeded):
            live.snapshot()
        await table.delete("big")
        await anyio.sleep(3)
        assert await anext(snapshots) == (1, {}, 1)


def test_an_outage_is_reported_and_causes_no_round_by_itself():
    async def follow(sim):
        async with folkmoot.open() as cluster:
            await cluster.map("m").set("a", 1)
            election = cluster.election("e")
            async with cluster.cached(cluster.map("m"), election) as live:
                snapshots = live.snapshots()
                await anext(snapshots)
                await sim.sleep(20)
                assert (live.snapshot(), live.is_stale) == (({"a": 1}, None), True)
                await sim.sleep(20)
                assert (cluster.client.sessions_lost, live.is_stale) == (1, False)
                assert await is_quiet(snapshots)

    async def main(sim):
        process = sim.start(follow, sim)
        await sim.sleep(3)
        sim.partition(process, seconds=25)
        await process

    simulate(main, seed=1)


def test_a_change_from_before_an_outage_is_not_yielded_during_it():
    async def follow(sim):
        async with folkmoot.open() as cluster, cluster.map("m").cached() as view:
            snapshots = view.snapshots()
            await anext(snapshots)
            await view.wait_for(await cluster.map("m").set("a", 1))
            sim.partition("reader", seconds=60)
            await sim.sleep(30)
            with pytest.raises(folkmoot.OperationTimeout, match="predicate was never called"):
                await view.wait_until(lambda now: True, timeout=2)
            assert await anext(snapshots) == {"a": 2}

    async def main(sim):
        process = sim.start(follow, sim, name="reader")
        await sim.sleep(10)
        async with folkmoot.open() as cluster:
            await cluster.map("m").set("a", 2)
        await process

    simulate(main, seed=1)


def check_snapshots_under_faults(seed):
    """Writers keep three resources equal, while readers check each snapshot and the final one."""
    rng, rounds = random.Random(seed), []

    def parts_of(cluster):
        # The first map catches up from its history, and the other resources by reloading.
        return cluster.map("a", history=500), cluster.map("b"), cluster.value("v")

    async def commit(cluster, number):
        a, b, value = parts_of(cluster)
        key = f"k{number % 5}"
        async with cluster.transaction() as transaction:
            transaction.do(a.set, key, number)
            transaction.do(value.set, number)
            transaction.do(b.set, key, number)

    async def write(sim, first):
        async with folkmoot.open() as cluster:
            for number in range(first, 160, 2):
                with suppress(folkmoot.FolkmootError):
                    await commit(cluster, number)
                await sim.sleep(rng.choice([0, 0, 0.001, 0.01, 1.5]))

    async def read(sim, delays):
        async with folkmoot.open() as cluster, cluster.cached(*parts_of(cluster)) as live:
            last = None
            async for a, b, value in live.snapshots():
                assert a == b, "torn"
                assert value == (a[max(a, key=a.version)] if a else None), "torn"
                assert last is None or (last != a and last.revision < a.revision)
                rounds.append(last := a)
                await sim.sleep(rng.choice(delays))
                if value == -1:
                    break
            return dict(last)

    async def main(sim):
        readers = [sim.start(read, sim, delays) for delays in ([0], [0, 0.002, 2])]
        await sim.sleep(1)
        writers = [sim.start(write, sim, first) for first in (0, 1)]
        for reader in readers * 2:
            await sim.sleep(rng.uniform(1, 3))
            sim.expire_session(reader)
        sim.kill_leader(back_after=2)
        sim.disturb(10)
        for writer in writers:
            await writer
        await sim.sleep(15)
        async with folkmoot.open() as cluster:
            await commit(cluster, -1)
            with anyio.move_on_after(60) as scope:
                found = [await reader for reader in readers]
            assert not scope.cancelled_caught, "missed"
            assert found == [dict(await cluster.map("b").items())] * 2, "missed"
        assert len(rounds) > 20

    simulate(main, seed=seed)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(scaled(3, 30)))
def test_no_snapshot_is_torn_and_no_change_is_missed_under_faults(seed, monkeypatch):
    separate_frames(monkeypatch)
    check_snapshots_under_faults(seed)


async def newest_event(watch):
    watch._must_ask = False
    return max(max(part.last_buffered, part.revision) for part in watch._parts)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "name", "fault", "finding"),
    [
        (CombinedWatch, "_next_revision", newest_event, "torn"),
        (StateWatch, "complete_on_wake", lambda *_: None, "missed"),
    ],
)
def test_the_check_finds_a_planted_fault(kind, name, fault, finding, monkeypatch):
    separate_frames(monkeypatch)
    monkeypatch.setattr(kind, name, fault)
    with pytest.raises(AssertionError, match=finding):
        check_snapshots_under_faults(0)
