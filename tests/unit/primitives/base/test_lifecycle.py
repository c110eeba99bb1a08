"""Every kind of session-owned request, crossed with every way in which it can be cut short.

Afterwards neither the client nor the servers may hold anything. The asyncio driver sweeps the
moment of the mishap in virtual time. The trio and thread drivers strike once the request stands.
"""

import asyncio
import threading
from concurrent.futures import Future
from contextlib import contextmanager, suppress

import anyio
import pytest

import folkmoot
import folkmoot.sync
from folkmoot.client.session.requests import Ending
from folkmoot.core.state.resources.directory import Directory
from folkmoot.primitives.grants.guarded_grant import claim_of
from folkmoot.testing import simulate
from tests.support.refusals import refusing

pytestmark = pytest.mark.slow

CLAIMS = {
    "lock": lambda c, name, t: c.lock(name).hold(timeout=t),
    "locks": lambda c, name, t: c.locks(name, name + "+", timeout=t),
    "writer": lambda c, name, t: c.read_write_lock(name).write(timeout=t),
    "semaphore": lambda c, name, t: c.semaphore(name, permits=1).hold(timeout=t),
    "election": lambda c, name, t: c.election(name).lead(timeout=t),
    "job": lambda c, name, t: c.queue(name).take(timeout=t),
}
MEMBERS = {
    "member": lambda c, name, t: c.group(name).join(1, name="me", timeout=t),
    "instance": lambda c, name, t: c.registry(name).register("s", "here", timeout=t),
}
READERS = {
    "watch": lambda c, name, t: c.map(name).watch(),
    "subscriber": lambda c, name, t: c.topic(name).subscribe(),
    "cursor": lambda c, name, t: c.topic(name).cursor("c"),
}
WAITS = {
    "latch": lambda c, name, t: c.latch(name, count=1).wait(timeout=t),
    "counter": lambda c, name, t: c.counter(name).wait_for(at_least=1, timeout=t),
    "barrier": lambda c, name, t: c.barrier(name, parties=9).wait(timeout=t),
    "double_barrier": lambda c, name, t: c.double_barrier(name, parties=9).enter(timeout=t),
}
KINDS = CLAIMS | MEMBERS | READERS | WAITS
SURVIVE_EXPIRY = {*MEMBERS, *READERS, "latch", "counter"}
ERRORS = {
    "cancel": (),
    "timeout": (folkmoot.OperationTimeout, folkmoot.OutcomeUnknown),
    "refusal": (folkmoot.Overloaded,),
    "expiry": (folkmoot.SessionExpired, folkmoot.OutcomeUnknown, folkmoot.GrantLost),
    "deletion": (folkmoot.ResourceDeleted, folkmoot.GrantLost),
    "close": (
        folkmoot.ClosedError,
        folkmoot.SessionClosed,
        folkmoot.OutcomeUnknown,
        folkmoot.GrantLost,
    ),
}
STANDING_S = 0.1
MOMENTS = (0, 0.001, 0.004, 0.008, STANDING_S)


def allowed(kind, mishap):
    return (*ERRORS[mishap], *([folkmoot.ConditionFailed] if kind == "member" else []))


async def use(cluster, kind, name, mishap, timeout=None):
    with suppress(*allowed(kind, mishap)):
        request = KINDS[kind](cluster, name, timeout)
        if kind in WAITS:
            await request
            pytest.fail("the condition is false")
        async with request as entered:
            if kind in READERS:
                async for _ in entered:
                    pass
            await anyio.sleep_forever()


@contextmanager
def refusals():
    """Yield a list. Each item that is added to it refuses one frame of commands."""
    left = []
    with refusing(lambda _: bool(left) and left.pop()):
        yield left


def expire(client):
    client.core.deadline_passed(client._now())
    client._wakeup.set()


async def strike(cluster, other, mishap, name, refused):
    if mishap == "refusal":
        refused.append(True)
    elif mishap == "expiry":
        expire(cluster.client)
    elif mishap == "deletion":
        await other.delete(name)
    elif mishap == "close":
        await cluster.close()


async def owned(cluster):
    """Return the names of the resources in which any session owns something."""
    await cluster.counter("flush").add()  # after everything that this client has sent
    sessions = await cluster.client.admin("owners", 0, "", 50)
    return [one["name"] for s in sessions for one in s["owns"] if any(one["counts"].values())]


async def assert_nothing_left(cluster, other):
    client = cluster.client
    assert not [*client.requests.all(), *client.requested, *client.guarding, *client.stopped_blocks]
    if other.state is not folkmoot.ConnectionState.CLOSED:
        await other.client.directory.undo(Directory.choice_over, 1).wait()
        assert not await owned(other)


@pytest.mark.parametrize("mishap", ERRORS)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.rotating
def test_nothing_is_left_at_any_moment(kind, mishap):
    async def trial(cluster, other, moment):
        name, timeout = f"r{moment}", moment if mishap == "timeout" else None
        await cluster.client.wait_ready()
        if kind == "job":
            await other.queue(name).put(1)
        # With two users, one claim holds and one waits, and two readers share a subscription.
        users = [asyncio.create_task(use(cluster, kind, name, mishap, timeout)) for _ in "ab"]
        await anyio.sleep(moment)
        is_standing = moment == STANDING_S and mishap != "timeout"
        assert not is_standing or name in await owned(other)
        await strike(cluster, other, mishap, name, refused)
        if mishap != "cancel":
            await anyio.sleep(0.3)
        if is_standing and mishap == "expiry":
            assert (name in await owned(other)) is (kind in SURVIVE_EXPIRY)
        if is_standing and mishap in ("deletion", "close") and kind not in MEMBERS:
            assert all(user.done() for user in users)
        for user in users:
            user.cancel()
        for user in users:
            with suppress(asyncio.CancelledError):
                await user
        await anyio.sleep(0.2)
        await assert_nothing_left(cluster, other)

    async def main(simulation):
        async with folkmoot.open() as other:
            for moment in MOMENTS:
                cluster = await folkmoot.open().start()
                await trial(cluster, other, moment)
                await cluster.close()

    with refusals() as refused:
        simulate(main, seed=1)


async def until_standing(cluster):
    with anyio.fail_after(20):
        while "r" not in await owned(cluster):
            pass


@pytest.mark.rotating
@pytest.mark.parametrize("mishap", ERRORS)
@pytest.mark.parametrize("kind", KINDS)
def test_nothing_is_left_on_trio(kind, mishap):
    async def main():
        cluster = await folkmoot.open("memory://").start()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(use, cluster, kind, "r", mishap)
            await until_standing(cluster)
            if mishap == "timeout" and kind in CLAIMS | WAITS:
                await use(cluster, kind, "r", mishap, 0.001)
            await strike(cluster, cluster, mishap, "r", refused)
            await anyio.lowlevel.checkpoint()
            tasks.cancel_scope.cancel()
        await assert_nothing_left(cluster, cluster)
        await cluster.close()

    with refusals() as refused:
        anyio.run(main, backend="trio")


@pytest.mark.parametrize("mishap", ERRORS)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.rotating
def test_nothing_is_left_by_threads(kind, mishap):
    """A thread's calls are cancelled by the loss of a grant around them."""

    def use_blocking(timeout):
        request = KINDS[kind](cluster, "r", timeout)
        with request as entered:
            if kind in READERS:
                list(entered)
            outer.lost.wait(20)

    def user():
        try:
            with suppress(folkmoot.LockLost, *allowed(kind, mishap)), outer:
                use_blocking(None)
            ended.set_result(None)
        except Exception as error:  # noqa: BLE001 - raised in the test
            ended.set_exception(error)

    async def strike_and_cancel():
        await strike(inner, inner, mishap, "r", refused)
        claim_of(outer._async).revoke(Ending("ttl"))

    with refusals() as refused, folkmoot.sync.open("memory://") as cluster:
        inner, outer, ended = cluster.session().cluster, cluster.lock("outer").acquire(), Future()
        threading.Thread(target=user, daemon=True).start()
        cluster.run(lambda: until_standing(inner))
        if mishap == "timeout" and kind in CLAIMS | WAITS:
            with pytest.raises(ERRORS["timeout"]):
                use_blocking(0.001)
        cluster.run(strike_and_cancel)
        ended.result(20)
        cluster.run(lambda: assert_nothing_left(inner, inner))


@pytest.mark.parametrize("kind", sorted(SURVIVE_EXPIRY))
def test_a_refused_reregistration_is_retried(kind):
    async def main(simulation):
        async with folkmoot.open() as cluster, anyio.create_task_group() as tasks:
            tasks.start_soon(use, cluster, kind, "r", "cancel")
            await anyio.sleep(1)
            expire(cluster.client)
            refused.extend([True] * 3)
            await anyio.sleep(4)
            assert not refused
            assert await owned(cluster) == ["r"]
            tasks.cancel_scope.cancel()

    with refusals() as refused:
        simulate(main, seed=1)


@pytest.mark.rotating
@pytest.mark.parametrize("outage_s", [0, 10])
@pytest.mark.parametrize("kind", CLAIMS | MEMBERS | WAITS)
def test_a_timeout_holds_during_an_outage(kind, outage_s):
    async def main(simulation):
        async with folkmoot.open() as cluster:
            await cluster.client.wait_ready()
            simulation.partition(1)
            simulation.partition(2)
            await anyio.sleep(outage_s)
            with anyio.fail_after(2.1):
                await use(cluster, kind, "r", "timeout", 1)

    simulate(main, seed=1)
