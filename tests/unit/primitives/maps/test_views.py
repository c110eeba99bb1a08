"""Local views: contents, atomicity, limits and faults."""

import dataclasses
import random
from collections.abc import Mapping
from contextlib import suppress

import anyio
import attrs
import pytest

import folkmoot
from folkmoot.primitives.maps.view_contents import State
from folkmoot.primitives.maps.view_watch import StateWatch
from folkmoot.primitives.values.stored_values import record_codec
from folkmoot.runtime.wakeup import Waiter
from folkmoot.testing import simulate
from tests.support.sampling import scaled
from tests.support.separate_frames import separate_frames


@dataclasses.dataclass(frozen=True)
class Flag:
    on: bool


@attrs.frozen
class Limit:
    rates: tuple[int, ...]


@attrs.frozen
class Hosts:
    names: list[str]


@pytest.mark.anyio
async def test_view_follows_a_prefix(cluster):
    flags = cluster.map("flags")
    await flags.set_many({"a/2": 2, "a/3": 3, "b": 0})
    async with flags.cached(prefix="a/") as view:
        assert isinstance(view, Mapping)
        before, items = view.snapshot(), iter(view.items())
        await flags.set("a/1", None)
        await view.wait_for(await flags.delete("a/3"))
        assert list(view.items()) == [("a/1", None), ("a/2", 2)]
        assert (view.get("a/1", 7), view.get("b", 7), "b" in view, len(view)) == (None, 7, False, 2)
        assert before == dict(items) == {"a/2": 2, "a/3": 3}
        assert before.revision < view.revision
        assert not view.is_stale
        with pytest.raises(TypeError):
            view["a/1"] = 1
    assert view.is_stale
    assert (await flags.describe(consistency="sequential")).watchers == 0
    with pytest.raises(folkmoot.ClosedError):
        view.get("a/1")
    with pytest.raises(folkmoot.UsageError, match="not loaded"):
        flags.cached().get("b")


@pytest.mark.anyio
async def test_views_follow_a_value_a_set_and_a_registry(cluster):
    value, users, registry = cluster.value("v"), cluster.set("s"), cluster.registry("r")
    one, many, api = await value.cached(), await users.cached(), await registry.cached("api")
    assert one.get("unset") == "unset"
    with pytest.raises(TypeError, match="get"):
        bool(one)
    await value.set(False)
    await users.add("ann")
    async with registry.register("api", "here"), registry.register("api/v2", "there"):
        for view in (one, many, api):
            await view.wait_for()
        assert one.get() is False
        assert many == many & {"ann", "bob"} == many.snapshot() == {"ann"}
        assert [instance.address for instance in api.values()] == ["here"]
    await api.wait_for()
    assert not api


@pytest.mark.anyio
async def test_only_immutable_values_are_shared(cluster):
    for value, is_shared in [
        (Flag(True), True),
        (Limit((1,)), True),
        (Hosts(["a"]), False),
        ([1], False),
    ]:
        table = cluster.map(type(value).__name__, type(value))
        await table.set("k", value)
        async with table.cached() as view:
            assert view["k"] == value
            assert (view["k"] is view.get("k")) == is_shared


@pytest.mark.anyio
async def test_modifying_a_result_does_not_change_the_view(cluster):
    stored = {"flat": [1], "nested": {"a": [1]}}
    await cluster.map("m").set_many(stored)
    async with cluster.map("m").cached() as view:
        for _ in range(2):
            view["flat"].append(2)
            view["nested"]["a"].append(2)
        assert view == stored


def test_view_uses_a_codec_that_is_recorded_later():
    async def main(sim):
        async with folkmoot.open() as reader, folkmoot.open() as writer:
            view = await reader.map("m").cached()
            await view.wait_for(await writer.map("m", codec="json").set("k", 4))
            assert view["k"] == 4
            await record_codec(writer.client, "m", "bytes")
            await sim.sleep(2)
            assert view["k"] == b"4"
            assert view.version("k") == (await writer.map("m", codec="bytes").entry("k")).version

    simulate(main, seed=1)


@pytest.mark.anyio
async def test_undecodable_value_affects_only_its_key(cluster):
    await cluster.map("flags").set_many({"bad": "text", "good": {"on": True}})
    async with cluster.map("flags", Flag).cached() as view:
        assert [type(one) for one in view.values()] == [folkmoot.Undecodable, Flag]
        with pytest.raises(folkmoot.DecodeError, match="'bad'"):
            view.get("bad", False)


@pytest.mark.anyio
async def test_a_change_starts_no_task(cluster, monkeypatch):
    flags = cluster.map("flags")
    async with flags.cached() as view:
        monkeypatch.setattr(cluster.client, "start_task", None)
        await view.wait_for(await flags.set("beta", 1))
        assert view["beta"] == 1


@pytest.mark.parametrize("response", ["none", "state", "error"])
async def test_closing_a_view_ends_its_request(cluster, monkeypatch, response):
    asked, ended, reply = anyio.Event(), anyio.Event(), Waiter()

    async def read_batch(_):
        asked.set()
        try:
            return await reply.wait()
        finally:
            ended.set()

    monkeypatch.setattr(StateWatch, "_read_batch", read_batch)
    flags = cluster.map("flags")
    async with flags.cached() as view:
        revision = await flags.set("beta", 1)
        await asked.wait()
        if response == "state":
            reply.set_result(State({}, revision))
        elif response == "error":
            reply.set_exception(folkmoot.Overloaded("too late"))
    with anyio.fail_after(20):
        await ended.wait()
    assert view.error is None
    with pytest.raises(folkmoot.ClosedError):
        await view.wait_for(revision)


async def test_deletion_ends_a_view(cluster):
    view = await cluster.map("flags").cached()
    await cluster.delete("flags")
    with pytest.raises(folkmoot.ResourceDeleted):
        await view.wait_for()
    with pytest.raises(folkmoot.ResourceDeleted):
        view.get("a")
    assert view.is_stale
    assert not await cluster.resources()


def test_a_view_can_wait_for_unrelated_and_future_revisions():
    async def main(sim):
        async with folkmoot.open() as cluster, cluster.map("m").cached(prefix="a") as view:
            revision = await cluster.map("m").set("b", 1)
            await view.wait_for(revision, timeout=1)
            assert view.revision >= revision
            with pytest.raises(folkmoot.OperationTimeout, match="did not reach"):
                await view.wait_for(revision + 10**6, timeout=1)
            with anyio.fail_after(5):
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(view.wait_for, revision + 20)
                    for _ in range(20):
                        await cluster.counter("other").add(1)

    simulate(main, seed=1)


@pytest.mark.heavy
def test_oversized_view_raises_until_it_fits_again():
    async def main(sim):
        async with folkmoot.open() as cluster:
            table = cluster.map("m")
            view = await table.cached(max_bytes=2000)
            for number in range(12):  # replaced and deleted values do not count
                await table.set_many({"a": number, "b": 0})
                await view.wait_for(await table.delete("b"))
            with pytest.raises(folkmoot.LimitExceeded, match="max_bytes is 2000"):
                await view.wait_for(await table.set_many({"a": 0, "big": "x" * 2000}))
            with pytest.raises(folkmoot.LimitExceeded):
                await table.cached(max_bytes=2000)
            await sim.sleep(2)
            assert view.is_stale
            for read in (view.snapshot, view.items, view.__len__, lambda: view.get("a")):
                with pytest.raises(folkmoot.LimitExceeded, match="max_bytes is 2000"):
                    read()
            with pytest.raises(folkmoot.LimitExceeded):
                await anext(view.snapshots())
            await table.delete("big")
            await sim.sleep(3)
            assert (view, view.is_stale, view.error) == ({"a": 0}, False, None)

    simulate(main, seed=1)


async def test_a_view_has_no_size_limit_by_default(cluster, monkeypatch):
    monkeypatch.setattr("folkmoot.primitives.maps.view_copy._ENTRY_BYTES", 1 << 40)
    table = cluster.map("m")
    await table.set("a", 1)
    async with table.cached() as view:
        await view.wait_for(await table.set("b", 2))
        assert view == {"a": 1, "b": 2}


async def test_every_snapshot_keeps_the_versions_of_its_keys(cluster):
    table, rng, seen = cluster.map("m"), random.Random(1), []
    keys = [str(number) for number in range(30)]
    await table.set_many(dict.fromkeys(keys[:25], 0))
    async with table.cached() as view:
        for number in range(40):
            await table.delete(rng.choice(keys))
            async with cluster.transaction() as transaction:
                for key in rng.choices(keys, k=2):
                    transaction.do(table.set, key, number)
            if number == 30:
                await table.clear()
            await view.wait_for()
            seen.append((view.snapshot(), dict(await table.entries())))
        for snapshot, entries in seen:
            expected = [entries[key].version if key in entries else 0 for key in keys]
            assert [snapshot.version(key) for key in keys] == expected
        await view.wait_for(await table.set("new", 1, if_version=view.version("new")))
        await table.set("new", 2, if_version=view.version("new"))


def test_a_view_follows_a_large_write_and_a_clear():
    async def main(sim):
        async with folkmoot.open() as cluster:
            table = cluster.map("m")
            async with table.cached() as view, table.watch() as changes:
                await table.set("first", 0)
                await view.wait_for(await table.set_many({str(n): n for n in range(1100)}))
                assert len(view) == 1101
                for _ in view:
                    assert isinstance(await anext(changes), folkmoot.Changed)
                await view.wait_for(await table.clear())
                assert view == {}

    simulate(main, seed=1)


@pytest.mark.slow
def test_view_is_stale_until_it_has_reloaded():
    async def main(sim):
        views = []

        async def follow():
            async with folkmoot.open() as cluster, cluster.map("m").cached() as view:
                views.append(view)
                await sim.sleep(40)
                assert cluster.client.sessions_lost == 1

        async with folkmoot.open() as cluster:
            await cluster.map("m").set("old", 1)
            process = sim.start(follow)
            await sim.sleep(1)
            (view,) = views
            sim.partition(process, seconds=25)
            await cluster.map("m").delete("old")
            await cluster.map("m").set("new", 2)
            await sim.sleep(24)
            assert (view, view.is_stale) == ({"old": 1}, True)
            with anyio.fail_after(10):
                while view.is_stale:
                    await sim.sleep(0.002)
            assert view == {"new": 2}
            await process

    simulate(main, seed=1)


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.slow) for n in range(1, scaled(3, 9)))]
)
@pytest.mark.rotating
def test_transactions_are_whole_under_faults(seed, monkeypatch):
    separate_frames(monkeypatch)

    async def work(sim, offset):
        async with folkmoot.open() as cluster:
            table, seen = cluster.map("m"), []
            view = await table.cached()
            publish = view._follower.publish
            view._follower.publish = lambda state: (publish(state), seen.append(view.snapshot()))
            for number in range(offset, 60, 2):
                with suppress(folkmoot.FolkmootError):
                    async with cluster.transaction() as transaction:
                        for key in "abc":
                            transaction.do(table.set, key, number)
                await sim.sleep(0.7)
            await view.wait_for(await table.set_many(dict.fromkeys("abc", -1)))
            view._follower.publish = publish
            assert view.revision >= table.revision
            assert len(seen) > 10
            assert all(one.get("a") == one.get("b") == one.get("c") for one in seen)
            assert [one.revision for one in seen] == sorted(one.revision for one in seen)

    async def main(sim):
        workers = [sim.start(work, sim, offset) for offset in (0, 1)]
        await sim.sleep(3)
        sim.kill_leader(back_after=2)
        await sim.sleep(2)
        sim.expire_session(workers[0])
        sim.disturb(10)
        for worker in workers:
            await worker

    simulate(main, seed=seed)


async def test_a_view_of_a_service_loads_no_instance_of_a_service_below_it():
    async with folkmoot.open("memory://") as cluster:
        registry = cluster.registry("services")
        async with (
            registry.register("api", "here"),
            registry.register("api/v2", "there"),
            registry.cached("api") as view,
        ):
            assert [one.address for one in view.values()] == ["here"]
