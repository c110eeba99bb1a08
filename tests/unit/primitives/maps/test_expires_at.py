"""Expiry by wall time: downtime, failover, clock jumps, backlogs and validation."""

from datetime import UTC, datetime, timedelta

import anyio
import pytest

import folkmoot
from folkmoot.core.state.applying import entry_frame
from folkmoot.primitives.base import options
from folkmoot.primitives.maps.map_entries import RawEntry, read_entries, write_entries
from folkmoot.testing import simulate


@pytest.fixture(autouse=True)
def accept_virtual_times(monkeypatch):
    """Simulated wall time starts in 1970. `test_input_checks.py` tests the real minimum."""
    monkeypatch.setattr(options, "EXPIRES_AT_MIN_S", 0)


def simulated(test):
    def run():
        async def main(simulation):
            async with folkmoot.open() as cluster:
                await anyio.sleep(1)  # the leader raises the feature level
                await test(simulation, cluster)

        simulate(main, seed=1)

    return run


def leader(simulation):
    return simulation._nodes[simulation.leader][1].server


def now(simulation):
    return leader(simulation).unix_clock()


async def jump(simulation, seconds):
    server = leader(simulation)
    clock = server.unix_clock
    server.unix_clock = lambda: clock() + seconds
    await anyio.sleep(1)


@simulated
async def test_every_write_takes_expires_at(simulation, cluster):
    codes, at = cluster.map("m"), now(simulation) + 3
    await codes.set_many(dict.fromkeys(["replace", "touch"], 0), ttl=1)
    await codes.replace("replace", 1, expires_at=at)
    await codes.touch("touch", expires_at=datetime.fromtimestamp(at, UTC))
    await codes.create("create", 1, expires_at=at)
    await codes.get_and_set("swap", 1, expires_at=at)
    await codes.set_many(dict.fromkeys(["modify", "forever", "ttl"], 0), expires_at=at)
    await codes.modify("modify", lambda n: n + 1)
    await codes.set("forever", 1)
    await codes.touch("ttl", 60)
    await cluster.value("v").set(1, expires_at=at)
    await cluster.set("s").add("a", expires_at=at)
    await cluster.multi_map("mm").put("a", 1, expires_at=at)
    await anyio.sleep(at - 0.1 - now(simulation))
    assert await codes.size() == 7
    assert 0 < (await codes.entry("touch")).ttl < 3
    async with codes.watch() as changes:
        assert (await anext(changes)).reason == "expired"
    assert at <= now(simulation) < at + 0.1
    assert await codes.keys() == ["forever", "ttl"]
    assert await cluster.value("v").get() is None
    assert await cluster.set("s").size() == await cluster.multi_map("mm").size() == 0


@pytest.mark.heavy
@simulated
async def test_time_without_a_leader_counts_towards_expires_at(simulation, cluster):
    codes = cluster.map("m")
    await codes.set("due", 1, expires_at=now(simulation) + 20)
    await codes.set("later", 1, expires_at=now(simulation) + 60)
    await codes.set("ttl", 1, ttl=20)
    simulation.kill_leader(back_after=30)
    await anyio.sleep(3)
    simulation.kill_leader(back_after=27)
    await anyio.sleep(27)
    async with folkmoot.open() as other:
        assert await other.map("m").keys() == ["later", "ttl"]


@simulated
async def test_a_wall_clock_jump_affects_expires_at_but_no_ttl(simulation, cluster):
    codes = cluster.map("m")
    await codes.set("wall", 1, expires_at=now(simulation) + 600)
    await codes.set("ttl", 1, ttl=600)
    await jump(simulation, 3600)
    assert await codes.keys() == ["ttl"]
    await jump(simulation, -3600)
    await codes.set("new", 1, expires_at=now(simulation) + 600)
    await anyio.sleep(1)
    assert await codes.keys() == ["new", "ttl"]


@simulated
async def test_one_late_clock_reading_expires_nothing(simulation, cluster):
    await cluster.map("m").set("a", 1, expires_at=now(simulation) + 60)
    server, errors = leader(simulation), [100]
    clock = server.unix_clock
    server.unix_clock = lambda: clock() + (errors.pop() if errors else 0)
    await anyio.sleep(1)
    assert not errors
    assert await cluster.map("m").contains("a")


@simulated
async def test_a_key_that_awaits_removal_is_absent(simulation, cluster):
    codes, counts = cluster.map("m"), cluster.counter_map("c")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(entry_frame, "DUE_MAX", 0)
        version = await codes.set_many(dict.fromkeys("abcd", 1), expires_at=0)
        assert await codes.size() == 4
        for call in (codes.get, codes.entry, codes.contains, codes.pop, codes.delete):
            assert not await call("a")
        assert not await codes.touch("a", None)
        assert await codes.get_many(["a"]) == {}
        assert await codes.replace("a", 2) is None
        with pytest.raises(folkmoot.ConditionFailed):
            await codes.check("a", if_version=version)
        assert await codes.get_and_set("b", 2) is None
        assert await codes.modify("c", lambda old: [old]) == [None]
        async with cluster.transaction() as transaction:
            transaction.do(codes.create, "d", 2)
            transaction.do(codes.replace, "d", 3)
        await counts.set("a", 5, expires_at=0)
        assert await counts.add("a", 1) == 1
    await anyio.sleep(0.1)
    assert await codes.items() == [("b", 2), ("c", [None]), ("d", 3)]
    assert await counts.get("a") == 1


@pytest.mark.heavy
@simulated
async def test_many_keys_expire_by_both_ttl_and_wall_time(simulation, cluster):
    codes, at = cluster.map("m"), now(simulation)
    for name, expiry in enumerate([{"expires_at": at + 1}, {"ttl": 2}, {"expires_at": at + 3}]):
        await codes.set_many({f"{name}/{n}": 0 for n in range(900)}, **expiry)
    await anyio.sleep(0.5)
    for size in (1800, 900, 0):
        await anyio.sleep(1)
        assert await codes.size() == size


@simulated
async def test_invalid_expiries_change_nothing(simulation, cluster):
    codes, naive = cluster.map("m"), datetime.fromisoformat("2030-01-01")
    for bad in (naive, timedelta(1), "1", True, -1, float("nan"), 1.9e12, 10**400):
        with pytest.raises(folkmoot.UsageError, match="expires_at="):
            await codes.set("a", 1, expires_at=bad)
    with pytest.raises(folkmoot.UsageError, match="only one"):
        await codes.set("a", 1, ttl=1, expires_at=1)
    assert await codes.size() == 0


@simulated
async def test_touch_renews_elements_and_pairs(simulation, cluster):
    online, tags = cluster.set("s"), cluster.multi_map("m")
    for name in "ab":
        await online.add(name, ttl=1)
        await tags.put(name, 1, ttl=1)
    assert [await online.touch(name, 60) for name in "ax"] == [True, False]
    assert [await tags.touch(name, 1, 60) for name in "ax"] == [True, False]
    await anyio.sleep(2)
    assert await online.elements() == await tags.keys() == ["a"]


@simulated
async def test_raw_entries_round_trip(simulation, cluster):
    resource = cluster.map("m")._resource
    entries = [RawEntry("a", bytes(200_000)), RawEntry("b", bytes(200_000), None, 4e9 + 0.123)]
    await write_entries(resource, [*entries, RawEntry("c", b"", ttl=60)])
    await cluster.map("m").set("d", 1, owned=True)
    first, start = await read_entries(resource)
    (second, timed, owned), end = await read_entries(resource, start=start)
    assert [*first, second] == entries
    assert 59 < timed.ttl <= 60
    assert owned.owned
    assert end is None
