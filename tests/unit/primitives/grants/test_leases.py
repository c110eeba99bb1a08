"""Leases through the async API, against three simulated servers."""

import asyncio
import functools
import pickle  # noqa: TID251 - a lease must refuse it
from contextlib import nullcontext
from unittest import mock

import anyio
import pytest

import folkmoot
from folkmoot import LeaseLost, LockLost, LockTimeout, UsageError
from folkmoot.primitives.grants import lease_claim
from folkmoot.testing import simulate
from tests.support.primitives.leases import is_free, lose_session, simulated

pytestmark = pytest.mark.slow

EXCLUSIVE = {
    "lock": lambda cluster: cluster.lock("x").acquire,
    "write lock": lambda cluster: cluster.read_write_lock("x").acquire_write,
    "election": lambda cluster: cluster.election("x").acquire,
}
exclusive = pytest.mark.parametrize("acquire", EXCLUSIVE.values(), ids=EXCLUSIVE)


@exclusive
@simulated
async def test_another_client_continues_with_the_same_grant(sim, a, b, acquire):
    lease = await a.lease(60, label="report 17")
    grant = await acquire(a)(lease=lease)
    await a.map("status").set("17", "running", lease=lease)
    await a.close()
    await anyio.sleep(20)
    with pytest.raises(folkmoot.OperationTimeout):
        await acquire(b)(timeout=1)
    found = await b.find_lease(lease.id)
    assert (found.label, found.ttl) == ("report 17", 60)
    assert 35 < found.remaining < 39
    again = await acquire(b)(lease=found, timeout=0)
    assert again.token == grant.token
    await b.map("results").set("17", 1, fence=again)
    await found.revoke()
    await found.revoke()
    assert not again.held
    assert await b.map("status").get("17") is None
    assert (await acquire(b)(timeout=0)).token > grant.token
    with pytest.raises(LeaseLost, match=f"lease {lease.number} was revoked"):
        await b.find_lease(lease.id)


@simulated
async def test_a_block_is_cancelled_before_the_next_holder_is_granted(sim, a, b):
    lease, started, order = await a.lease(10), anyio.current_time(), []

    async def wait():
        await b.lock("x").acquire()
        order.append(("granted", anyio.current_time() - started))

    async def hold(tasks):
        async with a.lock("x").hold(lease=lease):
            tasks.start_soon(wait)
            await anyio.sleep_forever()

    async with anyio.create_task_group() as tasks:
        with pytest.raises(LockLost) as lost:
            await hold(tasks)
        order.append(("lost", anyio.current_time() - started))
    assert lost.value.cause == "expired"
    assert [what for what, _ in order] == ["lost", "granted"]
    assert 9 < order[0][1] < order[1][1] < 10.2


@simulated
async def test_a_lease_block_renews_through_failovers_and_revokes_at_its_end(sim, a, b):
    async with await a.lease(8) as lease:
        grant = await a.lock("x").acquire(lease=lease)
        for _ in range(3):
            sim.kill_leader(back_after=3)
            await anyio.sleep(15)
        grant.check()
    assert not grant.held
    assert await is_free(b)
    assert await b.leases() == []


@simulated
async def test_failovers_do_not_restart_the_ttl_of_an_idle_cluster(sim, a, b):
    lease = await a.lease(100)
    await a.close()
    await b.close()
    for _ in range(3):
        await anyio.sleep(40)
        sim.kill_leader(back_after=1)
    async with folkmoot.open() as late:
        with pytest.raises(LeaseLost):
            await late.find_lease(lease.id)


@pytest.mark.parametrize("by", ["operator", "holder"])
@simulated
async def test_revocation_elsewhere_cancels_the_block_at_once(sim, a, b, by):
    lease = await a.lease(600)

    async def work():
        async with lease:
            await anyio.sleep(1)
            if by == "operator":
                await b.revoke_lease(lease.number)
            else:
                await (await b.find_lease(lease.id)).revoke()
            await anyio.sleep(0.5)
            pytest.fail("the block continued")

    with pytest.raises(LeaseLost) as lost:
        await work()
    assert lost.value.cause == "revoked"


@simulated
async def test_revoking_inside_the_block_is_no_loss(sim, a, b):
    async with await a.lease(10) as lease:
        await lease.revoke()
        await anyio.sleep(20)
    with pytest.raises(LeaseLost, match="was revoked"):
        await lease.renew()


@pytest.mark.parametrize(
    ("end", "delayed"), [("expire", True), ("operator", True), ("revoke", False)]
)
@simulated
async def test_only_a_lost_lease_starts_the_lock_delay(sim, a, b, end, delayed):
    lease, lock = await a.lease(5), b.lock("x", lock_delay=30)
    async with lock.watch() as changes:
        await a.lock("x", lock_delay=30).acquire(lease=lease)
        await anext(changes)
        if end == "operator":
            assert await b.revoke_lease(lease.number)
        elif end == "revoke":
            await lease.revoke()
        assert type(await anext(changes)) is (folkmoot.Lost if delayed else folkmoot.Released)
    assert ((await lock.describe()).delayed > 0) is delayed


@simulated
async def test_a_holder_learns_of_renewals_by_another_client(sim, a, b):
    lease = await a.lease(9)
    renewer = await b.find_lease(lease.id)
    grant = await a.lock("x").acquire(lease=lease)
    for _ in range(10):
        await anyio.sleep(3)
        await renewer.renew()
        grant.check()
    await anyio.sleep(9)
    assert not grant.held


@exclusive
@simulated
async def test_a_holder_and_a_waiter_outlive_their_sessions(sim, a, b, acquire):
    first, second = await a.lease(100), await b.lease(100)
    grant, order = await acquire(a)(lease=first), []

    async def wait(cluster, lease, name):
        await (await acquire(cluster)(lease=lease)).release()
        order.append(name)

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(wait, b, second, "early")
        await anyio.sleep(1)
        await lose_session(a, b)
        await lose_session(b, a)
        tasks.start_soon(wait, a, await a.lease(100), "late")
        await anyio.sleep(1)
        grant.check()
        await grant.release()
    assert order == ["early", "late"]


@pytest.mark.parametrize("while_away", [True, False])
@simulated
async def test_an_eviction_is_noticed_after_a_lost_session(sim, a, b, while_away):
    grant = await a.lock("x").acquire(lease=await a.lease(600))
    ending = b.client.directory.send("end_session", a.client.session_id)
    if not while_away:
        await ending.wait()
        await anyio.sleep(1)
        grant.check()
    await b.lock("x").break_lock()
    await anyio.sleep(1)
    assert not grant.held


@simulated
async def test_a_release_is_delivered_in_the_next_session(sim, a, b):
    grant = await a.lock("x").acquire(lease=await a.lease(600))
    sim.partition("app", seconds=20)
    await grant.release()
    await anyio.sleep(40)
    assert await is_free(b)


@simulated
async def test_a_release_elsewhere_ends_the_first_grant(sim, a, b):
    lease = await a.lease(600)
    grant = await a.lock("x").acquire(lease=lease)
    await (await b.lock("x").acquire(lease=await b.find_lease(lease.id))).release()
    await anyio.sleep(0.1)
    assert not grant.held
    assert a.client.requests.all() == []
    for _ in range(3):  # the events of one release must not end the next claim
        async with a.lock("x").hold(lease=lease) as held:
            await a.map("m").set("k", 1, fence=held)


@pytest.mark.parametrize("is_repeated", [True, False])
@exclusive
@simulated
async def test_a_cancelled_call_releases_only_its_own_grant(sim, a, b, acquire, is_repeated):
    lease = await a.lease(600)
    grant = await acquire(a)(lease=lease) if is_repeated else None
    found = await b.find_lease(lease.id)
    with anyio.move_on_after(0.0001) as scope:  # sent, and not answered
        await acquire(b)(lease=found)
    assert scope.cancelled_caught
    await anyio.sleep(1)
    if grant is None:
        await acquire(b)(timeout=0)
    else:
        await b.map("m").set("k", 1, fence=grant)


@simulated
async def test_a_waiter_is_not_affected_when_its_twin_gives_up(sim, a, b):
    blocker, lease = await b.lock("x").acquire(), await a.lease(600)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(lambda: a.lock("x").acquire(lease=lease))
        await anyio.sleep(1)
        with pytest.raises(LockTimeout):
            await b.lock("x").acquire(lease=await b.find_lease(lease.id), timeout=1)
        await anyio.sleep(1)
        await blocker.release()
    assert (await b.lock("x").describe()).holder.session == lease.number


@pytest.mark.parametrize("timeout", [0, 1])
@simulated
async def test_a_poller_keeps_its_place(sim, a, b, timeout):
    blocker, lease = await b.lock("x").acquire(), await a.lease(600)
    with pytest.raises(LockTimeout, match="keeps its place"):
        await a.lock("x").acquire(lease=lease, timeout=timeout, keep_place=True)
    late = await b.lease(600)
    with pytest.raises(LockTimeout):
        await b.lock("x").acquire(lease=late, timeout=timeout, keep_place=True)
    await anyio.sleep(30)
    await blocker.release()
    await a.lock("x").acquire(lease=lease, timeout=timeout, keep_place=True)
    with pytest.raises(LockTimeout):
        await b.lock("x").acquire(lease=late, timeout=timeout)
    await anyio.sleep(1)
    assert (await b.lock("x").describe()).waiting == 0


@simulated
async def test_a_waiter_fails_when_its_lease_expires(sim, a, b):
    await b.lock("x").acquire()
    with pytest.raises(LeaseLost):
        await a.lock("x").acquire(lease=await a.lease(5))
    await anyio.sleep(1)
    assert (await b.lock("x").describe()).waiting == 0


@simulated
async def test_permits_and_read_locks_are_repeated_by_key(sim, a, b):
    lease = await a.lease(600)
    semaphore = a.semaphore("s", permits=5)
    for acquire in semaphore.acquire, a.read_write_lock("r").acquire_read:
        keys = ["k", "k", "other", None, None]
        tokens = [(await acquire(lease=lease, request_key=key)).token for key in keys]
        assert tokens[0] == tokens[1]
        assert len(set(tokens)) == 4
    with pytest.raises(folkmoot.ConditionFailed, match="another request_key"):
        await semaphore.acquire(2, lease=lease, request_key="k")
    assert (await semaphore.describe()).held == 4


@simulated
async def test_a_downgraded_lock_is_not_returned_as_a_write_lock(sim, a, b):
    lease, lock = await a.lease(600), a.read_write_lock("r")
    await lock.downgrade(await lock.acquire_write(lease=lease))
    with pytest.raises(folkmoot.ConditionFailed):
        await lock.acquire_write(lease=lease)


@simulated
async def test_a_job_is_taken_here_and_acknowledged_elsewhere(sim, a, b):
    for number in range(2):
        await a.queue("q").put(number)
    lease = await a.lease(10)
    job = await a.queue("q").obtain(lease=lease, request_key="j")
    await a.queue("q").obtain(lease=lease)
    await a.close()
    again = await b.queue("q").obtain(lease=await b.find_lease(lease.id), request_key="j")
    assert (again.id, again.token, again.value, again.attempt) == (job.id, job.token, 0, 1)
    async with b.transaction() as t:
        t.do(again.release)
        t.do(b.counter("done").add, 1)
    other = await b.queue("q").obtain()
    assert (other.value, other.attempt) == (1, 2)


@simulated
async def test_a_transaction_checks_the_lease_of_each_write(sim, a, b):
    lease, keys = await a.lease(10), a.map("m")
    async with a.transaction() as t:
        t.do(keys.set, "owned", 1, lease=lease)
        t.do(a.map("n").set, "plain", 1)
    await anyio.sleep(11)

    async def late():
        async with a.transaction() as t:
            t.do(a.map("n").set, "late", 1)
            t.do(keys.set, "owned", 2, lease=lease)

    with pytest.raises(LeaseLost):
        await late()
    assert (await keys.keys(), await a.map("n").keys()) == ([], ["plain"])


@simulated
async def test_a_transfer_reaches_a_leader_that_was_away(sim, a, b):
    lease = await a.lease(600)
    await a.election("x").acquire(lease=lease, value="old")
    await a.close()
    async with folkmoot.open() as c, anyio.create_task_group() as tasks:
        found = await c.find_lease(lease.id)
        tasks.start_soon(lambda: b.election("x").acquire(value="new"))
        await anyio.sleep(1)
        await b.election("x").transfer_to((await b.election("x").candidates())[0])
        with pytest.raises(folkmoot.LeadershipLost):
            async with c.election("x").lead(lease=found):
                await anyio.sleep(1)
    assert (await b.election("x").leader()).value == "new"


@simulated
async def test_mistakes_are_named_without_the_secret(sim, a, b):
    lease = await a.lease(10, label="job")
    secret, lock = lease.id.rpartition("-")[2], a.lock("x")
    grant = await a.lock("held").acquire(lease=lease)
    mistakes = {
        "not a lease ID": lambda: a.find_lease(lease.id[:-1]),
        "find_lease": lambda: lock.acquire(lease=lease.id),
        "another cluster object": lambda: b.lock("x").acquire(lease=lease),
        "omit ttl=": lambda: lock.acquire(lease=lease, ttl=5),
        "pass lease= as well": lambda: lock.acquire(keep_place=True),
        "needs request_key=": lambda: a.semaphore("s").acquire(lease=lease, keep_place=True),
        "30 days": lambda: a.lease(31 * 24 * 3600),
        "lease.renew": lambda: a.lock("held").extend(grant, 5),
        "number, not a string": lambda: a.revoke_lease(lease.id),
        "not a grant": lambda: a.map("m").set("k", 1, fence=lease.id),
        "ttl=": lambda: a.lease(lease.id),
        "wait_any": lambda: a.wait_any(functools.partial(lock.acquire, lease=lease)),
    }
    for text, call in mistakes.items():
        with pytest.raises(UsageError, match=text) as raised:
            await call()
        assert secret[:-1] not in str(raised.value)
    with pytest.raises(UsageError, match="send its `id`"):
        pickle.dumps(lease)
    assert secret not in f"{lease!r} {grant!r} {await a.leases()} {await a.explain('held')}"
    assert await is_free(a)


async def leave_block(lease):
    async with lease:
        pass


@pytest.mark.parametrize(
    ("inside", "outside", "is_stopped"),
    [
        (None, lambda same, found: found.revoke(), True),
        (None, lambda same, found: leave_block(found), True),
        (None, lambda same, found: same.revoke(), False),
        (lambda found: found.revoke(), None, False),
        (lambda found: asyncio.gather(found.revoke()), None, False),
        (leave_block, None, False),
    ],
    ids=["other object", "other block", "same object", "inside", "child task", "inner block"],
)
@simulated
async def test_a_revocation_stops_a_block_unless_it_is_its_own(
    sim, a, b, inside, outside, is_stopped
):
    lease, has_finished = await a.lease(60), False
    found = await a.find_lease(lease.id)

    async def handle_request():
        await anyio.sleep(1)
        await outside(lease, found)

    async with a.lock("around both"), anyio.create_task_group() as tasks:
        if outside:
            tasks.start_soon(handle_request)
        with pytest.raises(LeaseLost, match="revoked") if is_stopped else nullcontext():
            async with lease:
                if inside:
                    await inside(found)
                await anyio.sleep(2)
                has_finished = True
    assert has_finished is not is_stopped
    assert await b.leases() == []


@pytest.mark.parametrize("call", ["lease", "renew"])
def test_the_deadline_counts_from_the_request_not_from_the_reply(call):
    async def holder(sim):
        async with folkmoot.open() as cluster:
            lease = await cluster.lease(10)
            calls = {"lease": lambda: cluster.lease(10), "renew": lease.renew}
            sent = sim.time
            asyncio.get_running_loop().call_later(0.0002, lambda: sim.pause("holder", seconds=2))
            lease = await calls[call]() or lease
            assert sim.time > sent + 2
            assert 6 < lease.remaining < 8

    async def main(sim):
        await sim.start(holder, sim, name="holder")

    simulate(main, seed=1)


@simulated
async def test_a_lease_remembers_only_its_latest_polls(sim, a, b):
    lease = await a.lease(60)
    with mock.patch.object(lease_claim, "POLLS_MAX", 2):
        for name in "xyz":
            await b.lock(name).acquire()
            with pytest.raises(LockTimeout):
                await a.lock(name).acquire(lease=lease, keep_place=True, timeout=0.1)
    assert [name for name, _ in lease._state.polls] == ["y", "z"]
    await b.lock("x").release()
    assert (await a.lock("x").acquire(lease=lease, keep_place=True, timeout=1)).held
    await lease.revoke()
    assert not lease._state.polls
