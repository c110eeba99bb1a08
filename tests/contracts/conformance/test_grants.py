"""Locks and elections: who holds, who waits, and what a lost grant does to its body."""

# ruff: noqa: PT012  # what is raised here is raised by a statement with a body

from functools import partial
from typing import Any

import anyio
import pytest
from anyio.lowlevel import checkpoint

import folkmoot
from tests.support.core.lone_node import LoneNode
from tests.support.sync.threads import Join

pytestmark = pytest.mark.real_time


async def until_waiting(lock: Any) -> None:
    """Return when a client waits for it."""
    while not (await lock.describe()).waiting:
        await checkpoint()


@pytest.mark.heavy
async def test_a_lock_excludes_and_its_tokens_rise(join: Join) -> None:
    inside, tokens = 0, []

    async def work() -> None:
        nonlocal inside
        async with join() as mine:
            for _ in range(5):
                async with mine.lock("l").hold(timeout=30) as held:
                    inside += 1
                    assert inside == 1
                    tokens.append(held.token)
                    await mine.counter("n").add(1)
                    inside -= 1

    async with anyio.create_task_group() as tasks:
        for _ in range(4):
            tasks.start_soon(work)
    assert len(tokens) == 20
    assert tokens == sorted(set(tokens))


@pytest.mark.heavy
async def test_several_locks_in_whatever_order(cluster: Any, join: Join) -> None:
    """Nobody waits for ever, and no two are inside with the same lock."""
    inside: set[str] = set()

    async def work(names: str) -> None:
        async with join() as mine:
            for _ in range(5):
                async with mine.locks(*names, timeout=30) as held:
                    assert [*held] == [*names]
                    assert not inside & {*names}
                    inside.update(names)
                    await mine.counter("n").add(1)
                    inside.difference_update(names)

    async with anyio.create_task_group() as tasks:
        for names in ("ab", "ba", "abc", "cb", "b"):
            tasks.start_soon(work, names)
    assert await cluster.counter("n").get() == 25


@pytest.mark.heavy
async def test_several_locks_are_all_held_or_none(cluster: Any, join: Join) -> None:
    async with cluster.locks("a", "b", timeout=0, label="both") as held:
        assert held["b"].token == held["a"].token + 1, "nothing came between them"
        assert held.held
        held.check()
        assert (await cluster.lock("b").describe()).holder.label == "both"
    assert not held.held
    with pytest.raises(folkmoot.NotHeld):
        held.check()
    async with join() as other, other.lock("b"):
        with pytest.raises(folkmoot.LockTimeout, match=r"the lock 'b' .* not free"):
            async with cluster.locks("a", "b", timeout=0):
                pytest.fail("entered")
        assert (await cluster.lock("a").describe()).holder is None
        with pytest.raises(folkmoot.LockTimeout, match="the lock 'b' "):
            async with cluster.locks("a", "b", timeout=0.05):
                pytest.fail("entered")
        with pytest.raises(folkmoot.UsageError, match="wait for itself"):
            async with cluster.lock("a").hold(timeout=30), cluster.locks("c", "a"):
                pytest.fail("entered")
        await cluster.lock("c").acquire_nowait()


async def test_one_of_several_comes_and_nothing_else(cluster: Any, join: Join) -> None:
    jobs, stop, stock = cluster.queue("jobs"), cluster.latch("stop", count=1), cluster.counter("n")
    enough = partial(stock.wait_for, at_least=3)
    a, b = cluster.lock("a"), cluster.lock("b")
    async with join() as other, other.lock("a"):
        position, held = await cluster.wait_any(a, b, jobs, timeout=30)
        assert position == 1
        async with held:
            assert (await b.describe()).holder.token == held.token
            with pytest.raises(folkmoot.OperationTimeout, match="none of 3"):
                await cluster.wait_any(a, stop, enough, timeout=0.05)
        await other.queue("jobs").put("mail")
        position, task = await cluster.wait_any(stop.wait, a, jobs)
        assert (position, task.value, task.attempt) == (2, "mail", 1)
        await task.release()
        await other.counter("n").add(3)
        position, reading = await cluster.wait_any(jobs, enough, a)
        assert (position, reading.value) == (1, 3)
    position, held = await cluster.wait_any(a, b)
    assert position == 0
    assert (await b.describe()).holder is None
    await held.release()
    with pytest.raises(folkmoot.UsageError, match="pass primitives or their methods"):
        await cluster.wait_any(print)


async def test_several_locks_are_given_up_when_one_is_lost(cluster: Any, join: Join) -> None:
    """Though another is still waited for."""

    async def take() -> None:
        with pytest.raises(folkmoot.LockLost, match=r"'a' .*evicted"):
            async with cluster.locks("a", "b"):
                pytest.fail("entered")

    async with join() as other, other.lock("b"), anyio.create_task_group() as tasks:
        tasks.start_soon(take)
        await until_waiting(other.lock("b"))
        await other.lock("a").break_lock()
    assert (await cluster.lock("b").describe()).waiting == 0


@pytest.mark.slow
async def test_several_locks_for_a_limited_time(cluster: Any, server: LoneNode) -> None:
    with pytest.raises(folkmoot.LockLost, match="ttl"):
        async with cluster.locks("a", "b", ttl=5):
            server.advance(6000)
            await cluster.counter("never").wait_for(at_least=1)
    assert (await cluster.lock("b").describe()).holder is None


async def test_the_body_ends_with_the_first_of_several_locks(cluster: Any) -> None:
    with pytest.raises(folkmoot.LockLost, match="evicted"):
        async with cluster.locks("a", "b"):
            await cluster.lock("a").break_lock()
            await cluster.counter("never").wait_for(at_least=1)
    assert (await cluster.lock("b").describe()).holder is None


async def test_a_lock_that_is_not_free(cluster: Any, join: Join) -> None:
    async with join() as other, cluster.lock("l"):
        with pytest.raises(folkmoot.WouldBlock):
            await other.lock("l").acquire_nowait()
        with pytest.raises(folkmoot.LockTimeout, match="'l' was not granted in time"):
            async with other.lock("l").hold(timeout=0.05):
                pytest.fail("entered")
        with pytest.raises(folkmoot.UsageError, match="wait for itself"):
            await cluster.lock("l").acquire()
        assert (await cluster.lock("l").describe()).waiting == 0


async def test_acquire_and_release_without_the_grant(cluster: Any, join: Join) -> None:
    """As locks of other libraries have it."""
    lock = cluster.lock("l")
    for _ in range(2):
        await lock.acquire(timeout=30)
        async with join() as other:
            with pytest.raises(folkmoot.NotHeld, match="does not hold <Lock 'l'>"):
                await other.lock("l").release()
        assert (await lock.describe()).holder
        await lock.release()
        assert (await lock.describe()).holder is None
    await lock.acquire()
    await lock.break_lock()
    with pytest.raises(folkmoot.NotHeld, match="was it lost"):
        await lock.release()


async def test_release_gives_back_nothing_of_another_task(cluster: Any) -> None:
    lock = cluster.lock("l")

    async def release() -> None:
        with pytest.raises(folkmoot.NotHeld):
            await lock.release()

    async with lock as held:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(release)
        held.check()


async def test_a_waiter_gets_the_released_lock_with_a_higher_token(
    cluster: Any, join: Join
) -> None:
    async def wait() -> None:
        async with join() as other, other.lock("l") as later:
            assert later.token > held.token

    async with anyio.create_task_group() as tasks, cluster.lock("l") as held:
        assert await cluster.lock("l").peek() is None
        tasks.start_soon(wait)
        await until_waiting(cluster.lock("l"))
        assert (
            await cluster.lock("l").peek() == (await cluster.lock("l").describe()).waiters[0].client
        )


async def test_a_grant_without_a_body(cluster: Any) -> None:
    grant = await cluster.lock("l").acquire(timeout=5)
    assert grant.held
    assert "held" in repr(grant)
    await cluster.map("m").set("k", 1, fence=grant)
    await cluster.lock("l").release(grant)
    await grant.release()
    with pytest.raises(folkmoot.NotHeld):
        grant.check()
    with pytest.raises(folkmoot.Fenced):
        await cluster.map("m").set("k", 2, fence=grant)
    with pytest.raises(folkmoot.UsageError):
        await cluster.lock("another").release(grant)


async def test_an_error_of_the_body_releases_and_comes_out(cluster: Any) -> None:
    with pytest.raises(ZeroDivisionError):
        async with cluster.lock("l"):
            raise ZeroDivisionError
    assert (await cluster.lock("l").describe()).holder is None


@pytest.mark.heavy
@pytest.mark.parametrize("name", ["lock", "election"])
async def test_a_body_whose_grant_is_lost_is_ended(
    cluster: Any, join: Join, server: LoneNode, name: str
) -> None:
    """Whatever it waits for; and what it does afterwards raises as well."""

    async def hold(events: list[str]) -> None:
        one = cluster.lock("l").hold() if name == "lock" else cluster.election("e").lead()
        with pytest.raises(folkmoot.GrantLost, match="expired") as caught:
            async with one as held:
                events.append("in")
                await cluster.counter("never").wait_for(at_least=1)
                events.append("not reached")
        assert not held.held
        if isinstance(held, folkmoot.Grant):
            assert held.is_over_by(caught.value)

    events: list[str] = []
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(hold, events)
        while not events:
            await checkpoint()
        async with join() as other:
            found = await (other.lock("l") if name == "lock" else other.election("e")).describe()
            session = (found.holder if name == "lock" else found.leader).session
            server.end_session(session, "expired")
    assert events == ["in"]


async def test_a_lock_that_an_operator_breaks(cluster: Any, join: Join) -> None:
    with pytest.raises(folkmoot.LockLost, match="evicted") as caught:
        async with cluster.lock("l") as held, join() as other:
            assert await other.lock("l").break_lock(token=held.token) == held.token
            while held.held:
                await checkpoint()
    assert caught.value.cause == "evicted"


async def test_leaders_are_elected_in_order(cluster: Any, join: Join) -> None:
    async def follow() -> None:
        async with join() as other, other.election("e", str).lead(value="second") as term:
            assert (await other.election("e", str).leader()).value == "second"
            await term.proclaim("second!")
            assert (await other.election("e", str).leader()).value == "second!"

    election = cluster.election("e", str)
    assert await election.leader() is None
    async with anyio.create_task_group() as tasks, election.lead(value="first") as term:
        tasks.start_soon(follow)
        await until_waiting(election)
        assert (await election.leader()).token == term.token
        assert [one.value for one in await election.candidates()] == ["second"]


async def test_an_election_that_is_not_won_in_time(cluster: Any, join: Join) -> None:
    async with join() as other, cluster.election("e").lead():
        with pytest.raises(folkmoot.ElectionTimeout):
            async with other.election("e").lead(timeout=0.05):
                pytest.fail("entered")


async def test_watches_tell_who_holds(cluster: Any) -> None:
    async with cluster.lock("l").watch(initial=True) as changes:
        assert isinstance(await anext(changes), folkmoot.Resync)
        async with cluster.lock("l") as held:
            granted = await anext(changes)
            assert isinstance(granted, folkmoot.Granted)
            assert granted.token == held.token
        assert isinstance(await anext(changes), folkmoot.Released)
