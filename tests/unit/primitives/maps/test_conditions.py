"""Conditional deletes and touches, `delete_many`, and expiries on `modify` and `add`."""

from datetime import UTC, datetime
from functools import partial

import anyio
import pytest

import folkmoot
from folkmoot.primitives.maps._expiry import EPOCH
from folkmoot.primitives.maps.counter_map_machine import CounterMapMachine
from folkmoot.testing import simulate
from tests.support.asyncio_only import anyio_backend  # noqa: F401
from tests.support.primitives.harness import Harness

VALUE, REORDERED = {"a": 1, "b": 2}, {"b": 2, "a": 1}


@pytest.mark.parametrize("kind", ["map", "sorted_map"])
async def test_touch_and_delete_honour_if_value_and_if_version(cluster, kind):
    m = getattr(cluster, kind)("m")
    version = await m.set("k", VALUE)
    assert await m.touch("k", 60, if_value={"a": 1}) is None
    assert await m.delete("k", if_value=None) is None
    assert await m.entry("k") == folkmoot.Entry(VALUE, version, None)
    assert await m.touch("k", 60, if_value=REORDERED) == m.revision > version
    entry = await m.entry("k")
    assert (entry.version, round(entry.ttl, -1)) == (version, 60)
    assert await m.touch("k", None, if_version=version)
    assert (await m.entry("k")).ttl is None
    with pytest.raises(folkmoot.ConditionFailed):
        await m.touch("k", 60, if_version=version + 1)
    with pytest.raises(folkmoot.ConditionFailed):
        await m.delete("k", if_version=version + 1, if_value=VALUE)
    assert await m.delete("k", if_version=version, if_value=REORDERED)
    assert await m.delete("k", if_value=VALUE) is None
    await m.set("k", None)
    assert await m.delete("k", if_value=None)


async def test_conditions_follow_the_recorded_codec(cluster):
    await cluster.map("m", codec="json").set_many({"a": "x", "b": "x"})
    assert await cluster.map("m").touch("a", 60, if_value="x")
    assert await cluster.map("m").delete("b", if_value="x")
    assert await cluster.map("m").wait_for("a", equals="x", timeout=0) == "x"


async def test_a_value_has_the_same_options(cluster):
    value = cluster.value("v")
    assert await value.modify(lambda _: VALUE, ttl=60) == await value.wait_for(equals=REORDERED)
    assert (await value.entry()).ttl > 50
    assert not await value.delete(if_value=1)
    assert await value.delete(if_value=REORDERED)


async def test_conditional_and_bulk_writes_work_in_transactions(cluster):
    m, counts = cluster.map("m"), cluster.counter_map("c")
    await m.set_many({"a": VALUE, "b": VALUE, "c": 1})
    async with cluster.transaction() as t:
        t.do(m.touch, "a", 60, if_value=REORDERED)
        t.do(m.delete, "b", if_value=REORDERED)
        t.do(m.set, "d", 1)
        deleted = t.do(m.delete_many, iter(["b", "c", "d"]))
        none = t.do(m.delete_many, ["c"])
        t.do(counts.add, "k", ttl=60)
        total = t.do(counts.add, "k", ttl=600)
    assert (deleted.value, none.value, total.value, await m.keys()) == (2, 0, 2, ["a"])
    assert 0 < (await counts.entry("k")).ttl <= 60

    async def delete_twice(operation):
        async with cluster.transaction() as t:
            t.do(m.delete_many, ["a"])
            t.do(operation, "a", if_value=VALUE)

    for operation in (m.delete, partial(m.touch, ttl=None)):
        with pytest.raises(folkmoot.NotDone):
            await delete_twice(operation)
        assert await m.keys() == ["a"]


async def test_delete_many_removes_and_counts_the_existing_keys(cluster):
    m = cluster.map("m")
    await m.set_many({f"{number:04}": number for number in range(1003)})
    await m.set("owned", 1, owned=True)
    await m.set("leased", 1, lease=await cluster.lease(ttl=60))
    async with m.watch() as changes:
        assert await m.delete_many(["owned", "leased", "owned", "absent"]) == 2
        assert [await anext(changes) for _ in range(2)] == [
            folkmoot.Deleted(key, 1, "removed", m.revision) for key in ("owned", "leased")
        ]
        assert await m.delete_many(f"{number:04}" for number in range(1, 1003)) == 1002
        assert (await anext(changes)).snapshot == {"0000": 0}
    with pytest.raises(folkmoot.UsageError, match="give a list of keys"):
        await m.delete_many("0000")
    with pytest.raises(folkmoot.TooLarge):
        await m.delete_many(["0000", *["x" * 200] * 6000])
    assert await m.size() == 1


async def test_modify_replaces_the_expiry_only_on_request(cluster):
    m = cluster.map("m")
    for options in ({"ttl": 60}, {}):
        await m.modify("k", lambda n: (n or 0) + 1, **options)
        assert round((await m.entry("k")).ttl, -1) == 60
    await m.modify("k", lambda n: n + 1, expires_at=datetime(3000, 1, 1, tzinfo=UTC))
    assert (await m.entry("k")).ttl > 1e9
    with pytest.raises(folkmoot.UsageError, match="ttl=0"):
        await m.modify("k", lambda _: pytest.fail("called"), ttl=0)


@pytest.mark.slow
def test_a_counter_counts_within_a_fixed_window():
    async def main(simulation):
        async with folkmoot.open() as cluster:
            logins, counts = cluster.counter_map("logins"), []
            for _ in range(6):
                counts.append(await logins.add("user", ttl=10))
                await anyio.sleep(4)
            assert counts == [1, 2, 3, 1, 2, 3]

    simulate(main, seed=1)


@pytest.mark.parametrize("ttl", [300, EPOCH - 400])
@pytest.mark.parametrize(
    ("before", "value", "left_ms"),
    [(None, 1, 300), (0, 6, 300), (50, 6, 50), (EPOCH - 150, 6, 50), (EPOCH - 100, 1, 300)],
)
def test_an_ensured_expiry_applies_unless_the_key_has_one(before, ttl, value, left_ms):
    harness = Harness(CounterMapMachine)
    if before is not None:
        harness.command(1, "set", "k", b"\x05", before, -1, -1)
    harness.unix_offset = 100
    found, version = harness.command(2, "folkmoot_add_ensuring_expiry", "k", 1, ttl)
    harness.restart()
    assert (found, harness.query(2, "entry", "k")) == (value, [bytes([value]), version, left_ms])
    harness.end(1)  # it still owns a key that was added to
    assert harness.query(2, "contains", "k") == (value == 1)


async def test_a_transaction_knows_which_counters_have_an_expiry(cluster):
    counts = cluster.counter_map("c")

    async def expire_and_create():
        async with cluster.transaction() as t:
            t.do(counts.add, "k", expires_at=1_600_000_000, ensure_expiry=True)
            t.do(counts.create, "k", 9)

    await counts.set("k", 1, ttl=600)
    with pytest.raises(folkmoot.NotDone):
        await expire_and_create()
    assert await counts.get_and_set("k", 1) == 1
    await expire_and_create()
    assert await counts.get("k") == 9


def test_a_key_that_is_overdue_by_wall_time_is_absent():
    harness = Harness(CounterMapMachine)
    harness.command(1, "set", "k", b"\x05", EPOCH - 100, -1, -1)
    harness.unix_offset = 100
    assert harness.command(2, "folkmoot_touch_if", "k", 50, -1, b"\x05") is None
    assert harness.command(2, "folkmoot_delete_if", "k", -1, b"\x05") is None
    assert harness.command(2, "folkmoot_delete_many", ["k"])[1] == 0
    value, version = harness.command(2, "folkmoot_add_expiring", "k", 1, EPOCH - 300)
    harness.restart()
    harness.end(1)  # it owned only the expired key
    assert (value, harness.query(2, "entry", "k")) == (1, [b"\x01", version, 200])
    harness.command(2, "folkmoot_touch_if", "k", EPOCH - 400, version, None)
    harness.restart()
    assert harness.query(2, "folkmoot_ttls", ["k"]) == [300]
