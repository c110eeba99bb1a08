"""Keys, members, sets of locks and custom machines that a lease owns."""

import re
from pathlib import Path

import anyio
import pytest

import folkmoot
from folkmoot import Instance, LeaseLost, LockTimeout, NotHeld, UsageError, kit
from tests.support.primitives.leases import is_free, lose_session, simulated

KEYS = {
    "set": (lambda c, **o: c.set("x").add("a", **o), lambda c: c.set("x").contains("a")),
    "multi_map": (
        lambda c, **o: c.multi_map("x").put("a", 1, **o),
        lambda c: c.multi_map("x").contains("a", 1),
    ),
    "value": (lambda c, **o: c.value("x").set(1, **o), lambda c: c.value("x").get()),
    "tree": (
        lambda c, **o: c.tree("x").create("/a/b", 1, parents=True, **o),
        lambda c: c.tree("x").get("/a/b"),
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize(("write", "exists"), KEYS.values(), ids=KEYS)
@simulated
async def test_a_key_outlives_its_client_and_ends_with_its_lease(sim, a, b, write, exists):
    await write(a, lease=await a.lease(30))
    await a.close()
    await anyio.sleep(20)
    assert await exists(b)
    await anyio.sleep(15)
    assert not await exists(b)


@simulated
async def test_a_write_that_owns_nothing_refuses_a_lease(sim, a, b):
    with pytest.raises(UsageError, match="lease"):
        await a.counter("c").add(1, lease=await a.lease(30))
    assert await a.counter("c").get() == 0


@pytest.mark.slow
@simulated
async def test_another_client_updates_and_ends_a_registration(sim, a, b):
    lease = await a.lease(60)
    await a.registry("r").register("api", "one:80", {"zone": 1}, lease=lease).obtain()
    await a.registry("r").register("api", "two:80", lease=lease).obtain()
    await a.close()
    await anyio.sleep(20)
    registry = b.registry("r")
    one = registry.register("api", "one:80", lease=await b.find_lease(lease.id))
    await one.set_healthy(False)
    found = await registry.instances("api", unhealthy=True)
    assert sorted(found, key=str) == [Instance("one:80", {"zone": 1}, False), Instance("two:80")]
    await one.leave()
    await one.leave()
    with pytest.raises(NotHeld, match="obtain"):
        await one.set_healthy(True)
    assert await registry.instances("api", unhealthy=True) == [Instance("two:80")]
    await anyio.sleep(45)
    assert await registry.services() == []
    with pytest.raises(LeaseLost):
        await one.set_healthy(True)


@simulated
async def test_a_new_session_neither_removes_nor_recreates_a_member(sim, a, b):
    lease = await a.lease(60)
    async with a.group("g").join(1, lease=lease) as me:
        before = await b.group("g")._map.entry(me.name)
        await lose_session(b, a)
        assert (me.is_listed, await b.group("g")._map.entry(me.name)) == (True, before)
        await b.group("g").join(1, lease=await b.find_lease(lease.id)).leave()
        await lose_session(b, a)
        assert await b.group("g").members() == {}


@simulated
async def test_a_block_removes_its_member_although_the_session_ends(sim, a, b):
    async with a.group("g").join(1, lease=await a.lease(60)):
        a.client.directory.send("end_session", a.client.session_id)
    await anyio.sleep(1)
    assert await b.group("g").members() == {}


@simulated
async def test_a_lease_cannot_touch_the_member_of_another_owner(sim, a, b):
    mine = await b.group("g").join(1, name="n").obtain()
    other = a.group("g").join(2, name="n", lease=await a.lease(60))
    with pytest.raises(folkmoot.ConditionFailed):
        await other.obtain()
    with pytest.raises(NotHeld):
        await other.update(3)
    await other.leave()
    assert await a.group("g").members() == {"n": 1}
    await mine.leave()
    assert await a.group("g").members() == {}


@pytest.mark.heavy
@simulated
async def test_a_member_of_a_lease_receives_messages_in_each_session(sim, a, b):
    lease = await b.lease(60)
    await b.group("g").join(1, name="n", lease=lease).obtain()
    me = a.group("g").join(1, name="n", lease=await a.find_lease(lease.id))
    with anyio.fail_after(30):
        async with me.messages() as inbox:
            await b.group("g").send("first", "n")
            assert (await anext(inbox)).value == "first"
            await lose_session(b, a)
            assert isinstance(await anext(inbox), folkmoot.Resync)
            await b.group("g").send("second")
            assert (await anext(inbox)).value == "second"


@simulated
async def test_several_locks_wait_through_a_lost_session(sim, a, b):
    lease, blocker, grants = await a.lease(60), await b.lock("y").acquire(), {}

    async def obtain():
        grants.update(await a.locks("x", "y", lease=lease).obtain())

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(obtain)
        await anyio.sleep(1)
        await lose_session(b, a)
        await blocker.release()
    await a.close()
    async with b.locks("y", "x", lease=await b.find_lease(lease.id), timeout=0) as again:
        assert all(again[name].token == grants[name].token for name in "xy")
    assert [await is_free(b, name) for name in "xy"] == [True, True]


@pytest.mark.parametrize("timeout", [0, 1])
@simulated
async def test_a_timeout_of_several_locks_keeps_only_what_was_held(sim, a, b, timeout):
    lease = await a.lease(60)
    held = await a.lock("x").acquire(lease=lease)
    await b.lock("z").acquire()
    with pytest.raises(LockTimeout):
        await a.locks("x", "y", "z", lease=lease, timeout=timeout).obtain()
    await anyio.sleep(1)
    assert [await is_free(b, name) for name in "xy"] == [False, True]
    assert held.held


@pytest.mark.heavy
@simulated
async def test_a_lease_drains_a_semaphore(sim, a, b):
    grant = await a.semaphore("s", permits=3).drain(lease=await a.lease(30))
    await a.close()
    await anyio.sleep(10)
    assert grant.part == (await b.semaphore("s").describe()).held == 3


@pytest.mark.heavy
@simulated
async def test_run_ends_with_its_lease(sim, a, b):
    started = []

    async def job(term):
        started.append(term.token)
        await anyio.sleep_forever()

    with pytest.raises(LeaseLost):
        await a.election("e").run(job, lease=await a.lease(10))
    assert len(started) == 1


def documented(name):
    """Return the namespace of the example in the manual that defines this class."""
    page = (Path(folkmoot.__file__).parent.parent / "docs/custom-primitives.md").read_text()
    block = next(one for one in page.split("```") if f"class {name}(" in one)
    source = re.split(r"\n(?:async with|seats =) ", block.removeprefix("python"))[0]
    exec(source, found := {"__name__": __name__})
    return found


class Seats(kit.Proxy):
    async def hold(self, seat, **options):
        await self._write("hold", seat, **options)


@pytest.mark.parametrize("through", ["command", "send", "proxy"])
async def test_an_unchanged_machine_keeps_state_for_a_lease(through):
    machine = documented("SeatsMachine")["SeatsMachine"]
    async with folkmoot.open("memory://", machines=[machine]) as cluster:
        seats, lease = cluster.resource(machine, "hall"), await cluster.lease(60)
        hold = {
            "command": lambda **options: seats.command(machine.hold, "7A", **options),
            "send": lambda **options: seats.send(machine.hold, "7A", **options).wait(),
            "proxy": lambda **options: Seats(seats).hold("7A", **options),
        }[through]
        with pytest.raises(UsageError, match="takes a Lease, not str"):
            await hold(lease=lease.id)
        await hold(lease=lease)
        with pytest.raises(folkmoot.ConditionFailed):
            await hold()
        await lease.revoke()
        await hold()


async def test_an_unchanged_grant_machine_grants_to_a_lease():
    found = documented("MemoryMachine")
    async with folkmoot.open("memory://", machines=[found["MemoryMachine"]]) as cluster:
        card = found["Memory"](cluster.resource(found["MemoryMachine"], "gpu", {"mb": 8000}))
        lease = await cluster.lease(60)
        await card.reserve(6000, lease=lease).obtain()
        assert [one.session for one in (await card.describe()).holders] == [lease.number]
        await lease.revoke()
        assert (await card.describe()).held == 0
