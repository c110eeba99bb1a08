"""`Cluster.pool()` through the async API."""

import enum
import itertools
from collections import defaultdict
from contextlib import suppress

import anyio
import pytest

import folkmoot
from folkmoot.testing import simulate
from tests.support.primitives.leases import lose_session, simulated
from tests.support.sampling import scaled

GPUS = ["a", "b", "c"]


@pytest.fixture
async def cluster():
    async with folkmoot.open("memory://", name="me") as opened:
        yield opened


async def is_idle(pool):
    found = await pool.describe()
    turn = await pool.cluster.lock(f"{pool.name}/turn").describe()
    return (found.free, found.waiting, turn.holder) == (pool.slots, 0, None)


async def use(pool, count, log, name, seconds=1):
    async with pool.hold(count) as held:
        log.append((name, held.slots))
        await anyio.sleep(seconds)


async def start(tasks, *call):
    tasks.start_soon(*call)
    await anyio.sleep(0.1)


@pytest.mark.parametrize("lock", ["gpus/turn", "gpus/slots/a"])
async def test_a_deleted_lock_is_reported_with_the_remedy_for_the_pool(cluster, lock):
    pool = cluster.pool("gpus", GPUS)
    await use(pool, 1, [], "first", seconds=0)
    await cluster.delete(lock)
    remedy = r"a lock of the pool 'gpus' was deleted: call cluster\.pool\(\) again"
    with pytest.raises(folkmoot.ResourceDeleted, match=remedy):
        await use(pool, 1, [], "second", seconds=0)
    if "/slots/" in lock:
        with pytest.raises(folkmoot.ResourceDeleted, match=remedy):
            await pool.describe()
    async with cluster.pool("gpus", GPUS).hold(3) as held:
        assert held.slots == ("a", "b", "c")


async def test_grant_names_its_slots_and_describe_names_their_holders(cluster):
    pool = cluster.pool("ports", (port for port in range(8000, 8004)))
    async with pool.hold(label="web") as one, pool.hold(2) as two:
        assert (one.slot, one.slots, two.slots, two.part) == (8000, (8000,), (8001, 8002), 2)
        with pytest.raises(folkmoot.UsageError, match="use `slots`"):
            print(two.slot)
        found = await pool.describe()
        assert (list(found.holders), found.free) == ([8000, 8001, 8002], (8003,))
        assert (found.holders[8000].client, found.holders[8000].label) == ("me", "web")
        await cluster.map("m").set("k", 1, fence=two)
    assert await is_idle(pool)
    with pytest.raises(folkmoot.Fenced):
        await cluster.map("m").set("k", 2, fence=two)


async def test_requests_are_served_whole_and_in_order_of_arrival(cluster):
    pool, log = cluster.pool("gpus", GPUS), []
    async with anyio.create_task_group() as tasks:
        for name, count in enumerate([2, 2, 1, 3, 1]):
            tasks.start_soon(use, pool, count, log, name)
            await anyio.sleep(0.01)
        await anyio.sleep(0.1)
        assert [name for name, _ in log] == [0], "a small request has overtaken a large one"
    assert sorted(name for name, _ in log[1:3]) == [1, 2]
    assert [(name, len(slots)) for name, slots in log[3:]] == [(3, 3), (4, 1)]
    assert await is_idle(pool)


async def test_requests_with_opposite_lists_do_not_deadlock(cluster):
    log = []
    with anyio.fail_after(60):
        async with anyio.create_task_group() as tasks:
            for name, slots in enumerate([*itertools.permutations(GPUS)] * 3):
                tasks.start_soon(use, cluster.pool("gpus", slots), 2, log, name)
    assert len(log) == 18


async def test_simultaneous_requests_have_the_same_order_in_every_queue(cluster):
    holder = await cluster.pool("gpus", GPUS).hold(3).obtain()

    async def wait(slots):
        async with cluster.pool("gpus", slots).hold(label="".join(slots)):
            pass

    async with anyio.create_task_group() as tasks:
        for slots in itertools.permutations(GPUS):
            tasks.start_soon(wait, slots)
        await anyio.sleep(1)
        locks = [await cluster.lock(f"gpus/slots/{slot}").describe() for slot in GPUS]
        await holder.release()
    (order,) = {tuple(one.label for one in lock.waiters) for lock in locks}
    assert len(order) == 6


async def test_waiter_does_not_delay_a_request_for_other_slots(cluster):
    old, new, log = cluster.pool("gpus", ["a"]), cluster.pool("gpus", ["a", "b"]), []
    async with anyio.create_task_group() as tasks:
        await start(tasks, use, old, 1, log, "holder")
        await start(tasks, use, old, 1, log, "waiter")
        async with new.hold(timeout=0) as held:
            assert held.slot == "b"


async def test_simultaneous_attempts_fail_only_once_the_pool_is_full(cluster):
    pool, taken = cluster.pool("ids", range(10)), []

    async def attempt():
        with suppress(folkmoot.LockTimeout):
            taken.extend((await pool.hold(3 if not taken else 1, timeout=0).obtain()).slots)

    async with anyio.create_task_group() as tasks:
        for _ in range(8):
            tasks.start_soon(attempt)
    await attempt()
    assert sorted(taken) == list(range(10))


@pytest.mark.parametrize("timeout", [0, 2])
async def test_timeout_keeps_no_slot(cluster, timeout):
    pool = cluster.pool("gpus", GPUS)
    held, began = await pool.hold(2).obtain(), anyio.current_time()
    with pytest.raises(folkmoot.LockTimeout, match="2 of the slots of the pool 'gpus'"):
        await pool.hold(2, timeout=timeout).obtain()
    assert anyio.current_time() - began == pytest.approx(timeout, abs=0.1)
    assert (await pool.describe()).free == ("c",)
    await held.release()
    assert await is_idle(pool)


async def test_cancelled_request_passes_its_slots_on(cluster):
    pool, log = cluster.pool("gpus", GPUS), []
    await pool.hold(2).obtain()
    async with anyio.create_task_group() as tasks, anyio.create_task_group() as cancelled:
        await start(cancelled, use, pool, 2, log, "head")
        await start(tasks, use, pool, 1, log, "next")
        assert (log, (await pool.describe()).waiting) == ([], 2)
        cancelled.cancel_scope.cancel()
    assert log == [("next", ("c",))]


@pytest.mark.parametrize("steps", range(0, 24, 2))
async def test_cancellation_at_any_step_leaves_nothing(cluster, steps):
    pool = cluster.pool("gpus", GPUS)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(use, pool, 2, [], "")
        for _ in range(steps):
            await anyio.lowlevel.checkpoint()
        tasks.cancel_scope.cancel()
    await anyio.sleep(0.1)
    assert await is_idle(pool)


async def test_nested_request_never_waits_for_itself(cluster):
    pool, log = cluster.pool("gpus", GPUS), []
    async with anyio.create_task_group() as tasks, pool.hold(2):
        with pytest.raises(folkmoot.UsageError, match="would wait for itself"):
            await cluster.pool("gpus", GPUS).hold(2).obtain()
        with pytest.raises(folkmoot.LockTimeout):
            await pool.hold(2, timeout=0).obtain()
        await start(tasks, use, pool, 1, log, "other")
        async with pool.hold() as held:  # waits for the other holder
            assert held.slot == "c"
        await start(tasks, use, pool, 2, log, "waits for this block")
        with pytest.raises(folkmoot.Deadlock, match="holds slot 'a'"):
            await pool.hold().obtain()
    assert len(log) == 2


@pytest.mark.parametrize("slot", ["a", "b"])
async def test_losing_one_slot_stops_the_block_and_frees_the_others(cluster, slot):
    pool = cluster.pool("gpus", GPUS)
    with pytest.raises(folkmoot.LockLost, match=f"gpus/slots/{slot}"):  # noqa: PT012
        async with pool.hold(2) as held:
            with anyio.CancelScope(shield=True):
                await cluster.lock(f"gpus/slots/{slot}").break_lock()
                await anyio.sleep(0.1)
                assert not held.held
                assert len((await pool.describe()).holders) == 1
                for fence in held, held.fences[slot]:
                    with pytest.raises(folkmoot.Fenced):
                        await cluster.map("m").set("k", 1, fence=fence)
            await anyio.sleep_forever()
    assert await is_idle(pool)


@pytest.mark.parametrize("use_it", ["release", "__aenter__"])
async def test_grant_that_has_lost_a_slot_frees_the_others_when_used(cluster, use_it):
    pool = cluster.pool("gpus", GPUS)
    held = await pool.hold(3).obtain()
    await cluster.lock("gpus/slots/b").break_lock()
    await anyio.sleep(0.1)
    with pytest.raises((folkmoot.NotHeld, folkmoot.LockLost), match="gpus/slots/b"):
        await getattr(held, use_it)()
    await anyio.sleep(0.1)
    assert await is_idle(pool)


async def test_transaction_requires_and_releases_every_slot(cluster):
    pool = cluster.pool("gpus", GPUS)
    async with pool.hold(3) as held:
        async with cluster.transaction() as transaction:
            transaction.do(held.release)
        assert await is_idle(pool)
    held = await pool.hold(3).obtain()
    with pytest.raises(folkmoot.Fenced):  # noqa: PT012
        async with cluster.transaction() as transaction:
            transaction.require(held)
            async with anyio.create_task_group() as operator:
                operator.start_soon(cluster.lock("gpus/slots/c").break_lock)


@pytest.mark.parametrize(("extension", "end"), [(None, 8), (10, 15)])
async def test_ttl_starts_with_the_last_slot(cluster, extension, end):
    pool, began = cluster.pool("gpus", GPUS), anyio.current_time()
    async with anyio.create_task_group() as tasks:
        await start(tasks, use, pool, 1, [], "", 5)
        with pytest.raises(folkmoot.LockLost) as caught:  # noqa: PT012
            async with pool.hold(3, ttl=3) as held:
                if extension:
                    await pool.extend(held, extension)
                await anyio.sleep_forever()
    assert (caught.value.cause, anyio.current_time() - began) == (
        "ttl",
        pytest.approx(end, abs=0.5),
    )
    assert await is_idle(pool)


async def test_slot_is_identified_by_its_text(cluster):
    class Port(enum.IntEnum):
        WEB = 80

    assert (await cluster.pool("p", Port).hold().obtain()).slot is Port.WEB
    assert list((await cluster.pool("p", ["80"]).describe()).holders) == ["80"]


async def test_bad_arguments_are_refused(cluster):
    for slots, error, text in [
        ("abc", folkmoot.UsageError, "collection"),
        (4, folkmoot.UsageError, r"range\(4\)"),
        ([], folkmoot.UsageError, "no slots"),
        ([1, "1"], folkmoot.UsageError, "twice"),
        *(([one], folkmoot.UsageError, "string or integer") for one in ("", 1.5, True, None)),
        (["x" * 510], folkmoot.TooLarge, "name"),
        (itertools.count(), folkmoot.LimitExceeded, "fewer"),
    ]:
        with pytest.raises(error, match=text):
            cluster.pool("p", slots)
    pool = cluster.pool("p", GPUS)
    for options, error, text in [
        ({"count": 4}, folkmoot.LimitExceeded, "at most 3"),
        ({"count": 0}, folkmoot.UsageError, "count"),
        ({"timeout": -1}, folkmoot.UsageError, "timeout"),
        ({"ttl": -1}, folkmoot.UsageError, "ttl"),
        ({"label": "x" * 300}, folkmoot.FolkmootError, "label"),
    ]:
        with pytest.raises(error, match=text):
            await pool.hold(**options).obtain()
    with pytest.raises(folkmoot.UsageError, match="not a grant of"):
        await pool.extend(await cluster.pool("q", GPUS).hold().obtain(), 5)
    with pytest.raises(folkmoot.UsageError, match="colour"):
        await pool.describe(colour=1)
    assert await is_idle(pool)


@pytest.mark.slow
async def test_large_pool_asks_for_few_slots_and_finds_the_last(cluster):
    cluster.client.random.seed(1)
    pool = cluster.pool("ids", range(1000))
    held = [await pool.hold().obtain() for _ in range(20)]
    assert len(await cluster.resources(prefix="ids/slots/")) < 40
    held += [await pool.hold(count).obtain() for count in [100] * 9 + [79, 1]]
    assert sorted(slot for one in held for slot in one.slots) == list(range(1000))


@simulated
async def test_waiter_whose_session_ends_keeps_nothing_and_can_write(sim, a, b):
    await b.pool("gpus", GPUS).hold(2).obtain()
    async with anyio.create_task_group() as tasks:

        async def evict():
            await anyio.sleep(1)
            await lose_session(b, a)

        tasks.start_soon(evict)
        with pytest.raises(folkmoot.SessionExpired):
            await a.pool("gpus", GPUS).hold(2).obtain()
    await a.map("m").set("k", 1)
    await anyio.sleep(a.client.config.session_timeout_s + 1)
    assert (await a.pool("gpus", GPUS).describe()).free == ("c",)


@simulated
async def test_hand_over_releases_slots(sim, a, b):
    await a.pool("gpus", GPUS).hold(2).obtain()
    async with a.hand_over() as offer:
        pass
    assert not await b.take_over(offer)
    assert await is_idle(b.pool("gpus", GPUS))


def test_killed_waiter_at_the_head_does_not_block_the_pool():
    async def job(name, count, log):
        async with folkmoot.open() as cluster:
            await use(cluster.pool("gpus", GPUS), count, log, name, seconds=5)

    async def main(sim):
        log = []
        for name, count in ("holder", 2), ("head", 3), ("next", 3):
            sim.start(job, name, count, log, name=name)
            await sim.sleep(1.5)
        sim.kill("head")
        await sim.sleep(10)
        assert [name for name, _ in log] == ["holder", "next"]

    simulate(main, seed=1)


class Site:
    """Simulated processes that request slots, and a record of who holds them."""

    def __init__(self, sim):
        self.sim, self.processes, self.faults = sim, {}, []
        self.holders, self.tokens = defaultdict(set), defaultdict(int)

    async def program(self, name):
        async def requests():
            while self.sim.time < 55:
                await self.request(cluster, name)

        async with folkmoot.open() as cluster, anyio.create_task_group() as tasks:
            for _ in range(2):
                tasks.start_soon(requests)

    async def request(self, cluster, name):
        random = self.sim.random
        pool = cluster.pool("gpus", random.sample(range(5), random.randint(3, 5)))
        count, timeout = random.randint(1, 3), random.choice([None, None, 0, 2])
        while True:
            try:
                async with pool.hold(count, timeout=timeout) as held:
                    assert len(set(held.slots) & set(pool.slots)) == count
                    return await self.work(name, held)
            except ValueError:
                return None
            except (folkmoot.LockTimeout, folkmoot.Unavailable):
                timeout = None
            except (folkmoot.LockLost, folkmoot.SessionExpired):
                pass

    async def work(self, name, held):
        for slot in held.slots:
            if others := [one for one, _ in self.holders[slot] if not self.processes[one].pauses]:
                self.faults.append(f"at {self.sim.time}, {name} shares {slot} with {others}")
            if held.token <= self.tokens[slot]:
                self.faults.append(f"at {self.sim.time}, {name} has an old token for {slot}")
            self.holders[slot].add((name, held.token))
            self.tokens[slot] = held.token
        try:
            await anyio.sleep(self.sim.random.uniform(0, 2))
            if self.sim.random.random() < 0.2:
                raise ValueError("a mistake")
        finally:
            for slot in held.slots:
                self.holders[slot].discard((name, held.token))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(scaled(4, 200)))
def test_no_two_holders_and_every_request_is_served_under_random_faults(seed):
    async def main(sim):
        site = Site(sim)
        for name in "abcd":
            site.processes[name] = sim.start(site.program, name, name=name)
        await sim.sleep(3)
        sim.disturb(50)
        with anyio.fail_after(150):
            for process in site.processes.values():
                await process
        assert not site.faults
        assert len(site.tokens) == 5

    simulate(main, seed=seed)
