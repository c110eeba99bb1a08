"""Conditions in a transaction match equal values whose encoded bytes differ."""

from dataclasses import dataclass

import pytest

import folkmoot
import folkmoot.sync
from folkmoot.primitives.maps.map import Map

ABC, BCA, CAB = (dict.fromkeys(keys, 1) for keys in ("abc", "bca", "cab"))


@pytest.fixture
async def cluster():
    async with folkmoot.open("memory://") as cluster:
        yield cluster


async def replace(cluster, data, expected, timeout=None):
    async with cluster.transaction(timeout=timeout) as t:
        t.do(cluster.counter("count").add, 1)
        t.do(data.replace, "k", 0, if_value=expected)


async def test_every_primitive_matches_equal_values(cluster):
    maps = cluster.map("m"), cluster.sorted_map("s")
    value, items = cluster.value("v"), cluster.list("l")
    for data in maps:
        await data.set("k", ABC)
    await value.set(ABC)
    await items.extend([ABC, 5, BCA])
    async with cluster.transaction() as t:
        outcomes = [t.do(data.replace, "k", 0, if_value=CAB) for data in maps]
        outcomes += [t.do(value.replace, 0, if_value=CAB)]
        outcomes += [t.do(items.remove, CAB), t.do(items.remove, CAB)]
    assert all(one.value for one in outcomes)
    assert [await data.get("k") for data in maps] == [0, 0]
    assert (await value.get(), await items.all()) == (0, [5])


async def test_other_operations_are_applied_once(cluster):
    data, jobs = cluster.map("m"), cluster.queue("jobs")
    await data.set("k", ABC)
    await jobs.put("job")
    async with jobs.take() as task, cluster.transaction() as t:
        t.require(task)
        t.do(task.release)
        total = t.do(cluster.counter("count").add, 1)
        length = t.do(cluster.list("l").extend, iter([1, 2]))
        t.do(data.replace, "k", 0, if_value=CAB)
    described = await jobs.describe()
    assert (total.value, length.value, described.ready, described.delivered) == (1, 2, 0, 0)


async def test_values_written_earlier_in_the_transaction_match(cluster):
    data, items = cluster.map("m"), cluster.list("l")
    async with cluster.transaction() as t:
        t.do(data.set, "a", ABC)
        t.do(data.set_many, {"b": BCA})
        t.do(items.append, ABC)
        t.do(data.replace, "a", 0, if_value=CAB)
        t.do(data.replace, "b", 0, if_value=CAB)
        t.do(items.remove, CAB)
    assert (dict(await data.items()), await items.all()) == ({"a": 0, "b": 0}, [])


async def test_missing_field_equals_its_default(cluster):
    @dataclass
    class Account:
        name: str
        credit: int = 0

    await cluster.map("m").set("k", {"name": "ann"})
    accounts = cluster.map("m", type=Account)
    async with cluster.transaction() as t:
        t.do(accounts.replace, "k", Account("ann", 5), if_value=Account("ann"))
    assert await accounts.get("k") == Account("ann", 5)


async def test_value_overwritten_earlier_in_the_transaction_does_not_match(cluster):
    data = cluster.map("m")
    await data.set("k", ABC)
    with pytest.raises(folkmoot.NotDone):  # noqa: PT012
        async with cluster.transaction() as t:
            t.do(data.set, "k", 1)
            t.do(data.replace, "k", 0, if_value=CAB)
    assert await data.get("k") == ABC


@pytest.mark.parametrize("stored", [{}, {"k": {"a": 2}}])
async def test_absent_or_different_value_is_rejected(cluster, stored):
    data = cluster.map("m")
    await data.set_many(stored)
    with pytest.raises(folkmoot.NotDone):
        await replace(cluster, data, CAB)
    assert await cluster.counter("count").get() == 0


@pytest.mark.heavy
@pytest.mark.real_time  # some time must pass during the first attempt
@pytest.mark.parametrize("event", ["changed", "denied", "timeout"])
async def test_failure_between_attempts_applies_nothing(cluster, monkeypatch, event):
    data, read = cluster.map("m"), Map._read
    await data.set("k", ABC)

    async def disturbed_read(self, *args, **options):
        found = await read(self, *args, **options)
        if event == "denied":
            raise folkmoot.PermissionDenied("no read access")
        if event == "timeout":
            assert options["timeout"] < 60
            raise folkmoot.OperationTimeout("no response")
        await data.set("k", 7)
        return found

    monkeypatch.setattr(Map, "_read", disturbed_read)
    with pytest.raises(folkmoot.OperationTimeout if event == "timeout" else folkmoot.NotDone):
        await replace(cluster, data, CAB, timeout=60)
    assert await cluster.counter("count").get() == 0


def test_threads():
    with folkmoot.sync.open("memory://") as cluster:
        data = cluster.map("m")
        data.set("k", ABC)
        with cluster.lock("l") as held, cluster.transaction() as t:
            t.do(held.release)
            t.do(data.replace, "k", 0, if_value=CAB)
        assert data.get("k") == 0
