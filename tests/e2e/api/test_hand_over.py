"""One process takes the place of another, and has its locks without a gap."""

# ruff: noqa: PT012  # what is raised here is raised by a statement with a body

from __future__ import annotations

import hashlib
import threading
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from typing import Any

import anyio
import pytest

import folkmoot
import folkmoot.sync
from folkmoot.core.config import NodeConfig
from folkmoot.core.state.machine import Registry
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.server.node import Node
from tests.support.core.scratch import SMALL, Log
from tests.support.wire import members


@asynccontextmanager
async def clusters(count: int = 3) -> AsyncIterator[list[folkmoot.Cluster]]:
    """One server, and as many clients."""
    async with AsyncExitStack() as stack:
        node = await stack.enter_async_context(Node(NodeConfig(node_id=1, members=members(1))))
        url = f"folkmoot://{node.client_address}"
        yield [
            await stack.enter_async_context(folkmoot.open(url, name=f"client {one}"))
            for one in range(count)
        ]


async def somebody_waits(lock: folkmoot.Lock) -> None:
    while not (await lock.describe()).waiting:
        await anyio.lowlevel.checkpoint()


async def hold(entered: Any, story: list[str], held: anyio.Event) -> None:
    """Hold something until it is lost, and say so."""
    try:
        async with entered:
            held.set()
            try:
                await anyio.sleep_forever()
            finally:
                story.append("its code has ended")
    except folkmoot.GrantLost as error:
        story.append(error.cause)


async def leave(cluster: folkmoot.Cluster, **options: Any) -> str:
    async with cluster.hand_over(**options) as offer:
        return offer


async def test_the_next_process_has_all_and_nobody_else_is_between() -> None:
    story: list[str] = []
    async with clusters() as (old, new, rival), anyio.create_task_group() as tasks:
        held = [anyio.Event() for _ in range(4)]
        permits = old.semaphore("permits", permits=3)
        for one, what in zip(
            held,
            (
                old.lock("nightly").hold(ttl=60),
                old.election("boss").lead(value="old"),
                permits.hold(2),
                old.read_write_lock("pages").write(),
            ),
            strict=True,
        ):
            tasks.start_soon(hold, what, story, one)
        for one in held:
            await one.wait()
        before = (await rival.lock("nightly").describe()).holder
        assert before is not None
        tasks.start_soon(hold, rival.lock("nightly").hold(), [], anyio.Event())
        await somebody_waits(rival.lock("nightly"))
        async with old.hand_over() as offer:
            assert story == ["its code has ended"] * 4, (
                "nobody hears more before it is written down"
            )
        assert old.state is folkmoot.ConnectionState.CLOSED
        parked = (await rival.lock("nightly").describe()).holder
        assert parked is not None
        assert (parked.token, parked.client) == (
            before.token,
            "client 0 (has left it to the next process)",
        )
        assert sorted(await new.take_over(offer)) == ["boss", "nightly", "pages", "permits"]
        assert story[4:] == ["handed over"] * 4
        after = (await rival.lock("nightly").describe()).holder
        assert after is not None
        assert after.token > before.token
        assert after.client == "client 1"
        async with (
            new.lock("nightly").hold(timeout=0) as nightly,
            new.election("boss").lead(value="new", timeout=0) as term,
            new.semaphore("permits", permits=3).hold(2, timeout=0),
            new.read_write_lock("pages").write(timeout=0),
        ):
            assert nightly.token == after.token
            leader = await rival.election("boss").leader()
            assert leader is not None
            assert (leader.value, leader.token) == ("new", term.token)
            assert await new.take_over(offer) == [], "it serves once"
        tasks.cancel_scope.cancel()


async def holding(
    cluster: folkmoot.Cluster, tasks: anyio.abc.TaskGroup, *names: str, story: Any = None
) -> None:
    """Have a task hold each lock."""
    for name in names:
        held = anyio.Event()
        tasks.start_soon(hold, cluster.lock(name).hold(), [] if story is None else story, held)
        await held.wait()


async def test_an_inherited_lock_that_is_never_acquired_is_released_in_time() -> None:
    async with clusters() as (old, new, rival), anyio.create_task_group() as tasks:
        await holding(old, tasks, "nightly")
        assert await new.take_over(await leave(old), within=0.1) == ["nightly"]
        async with rival.lock("nightly").hold(timeout=10):
            pass


async def test_an_offered_lock_is_released_when_the_offer_expires() -> None:
    async with clusters(2) as (old, rival), anyio.create_task_group() as tasks:
        await holding(old, tasks, "nightly")
        await leave(old, within=0.1)
        async with rival.lock("nightly").hold(timeout=20):
            pass


async def test_a_task_that_waits_already_has_it_when_it_is_taken_over() -> None:
    """As in a rolling update, where the next process begins first. A stranger is before it."""
    async with clusters() as (old, new, rival), anyio.create_task_group() as tasks:
        await holding(old, tasks, "nightly")
        tasks.start_soon(hold, rival.lock("nightly").hold(), [], anyio.Event())
        await somebody_waits(rival.lock("nightly"))
        held = anyio.Event()
        tasks.start_soon(hold, new.lock("nightly").hold(), [], held)
        while (await rival.lock("nightly").describe()).waiting < 2:
            await anyio.lowlevel.checkpoint()
        assert await new.take_over(await leave(old)) == ["nightly"]
        with anyio.fail_after(5):
            await held.wait()
        tasks.cancel_scope.cancel()


async def test_an_inherited_lock_can_be_handed_over_again_before_it_is_acquired() -> None:
    async with clusters() as (old, new, newest), anyio.create_task_group() as tasks:
        await holding(old, tasks, "nightly")
        assert await new.take_over(await leave(old)) == ["nightly"]
        assert await newest.take_over(await leave(new)) == ["nightly"]
        async with newest.lock("nightly").hold(timeout=0):
            pass


async def test_a_hand_over_releases_jobs_waits_and_partly_acquired_locks() -> None:
    """A job, what is still waited for, and half of several locks."""
    async with clusters(2) as (old, other), anyio.create_task_group() as tasks:
        await old.queue("jobs", retry_delay=60).put("a job")
        busy = await other.lock("busy").acquire()
        found: list[type[BaseException]] = []

        async def wait() -> None:
            try:
                async with old.locks("half", "busy"):
                    pass
            except folkmoot.ClosedError as error:
                found.append(type(error))

        async def work(held: anyio.Event) -> None:
            with pytest.raises(folkmoot.GrantLost):
                async with old.queue("jobs", retry_delay=60).take(), old.lock("inner"):
                    held.set()
                    await anyio.sleep_forever()

        held = anyio.Event()
        tasks.start_soon(wait)
        tasks.start_soon(work, held)
        await held.wait()
        await somebody_waits(other.lock("busy"))
        async with old.hand_over():
            assert found == []
            async with other.lock("half").hold(timeout=10):
                pass
        job = await other.queue("jobs").obtain(timeout=10)
        assert (job.value, job.attempt) == ("a job", 1)
        assert not (await other.lock("busy").describe()).waiting
        await busy.release()
    assert found == [folkmoot.ClosedError]


async def test_code_that_does_not_end_keeps_its_lock_and_all_goes_on() -> None:
    """Reproduces two holders: the second attempt said that all was handed over."""
    async with clusters(3) as (old, new, rival), anyio.create_task_group() as tasks:
        held, may_end, story = anyio.Event(), anyio.Event(), list[str]()

        async def stubborn() -> None:
            with pytest.raises(folkmoot.LockLost):
                async with old.lock("nightly"):
                    held.set()
                    with anyio.CancelScope(shield=True):
                        await may_end.wait()

        tasks.start_soon(stubborn)
        await held.wait()
        await holding(old, tasks, "other", story=story)
        for _ in range(2):
            with pytest.raises(folkmoot.OperationTimeout, match="'nightly' has not ended in time"):
                await leave(old, timeout=0.05)
        async with rival.lock("other").hold(timeout=5):  # what has ended is given back
            assert story == ["its code has ended", "hand-over failed"]
        with pytest.raises(folkmoot.LockTimeout):
            await rival.lock("nightly").acquire(timeout=0.05)
        may_end.set()
        async with rival.lock("nightly").hold(timeout=5):
            pass
        await holding(old, tasks, "nightly")
        assert await new.take_over(await leave(old)) == ["nightly"]


async def test_an_offer_that_is_not_written_down_is_given_back() -> None:
    async with clusters(2) as (old, rival), anyio.create_task_group() as tasks:
        await holding(old, tasks, "nightly")
        with pytest.raises(OSError, match="no space"):
            async with old.hand_over():
                raise OSError("no space")
        async with rival.lock("nightly").hold(timeout=2):
            pass
        assert old.state is folkmoot.ConnectionState.CLOSED


async def test_wrong_calls() -> None:
    async with clusters(1) as (cluster,):
        for wrong in ("", "1", "1-xyz", "one-00"):
            with pytest.raises(folkmoot.UsageError, match=r"pass the offer string from hand_over"):
                await cluster.take_over(wrong)
        assert await cluster.take_over(f"77-{'0' * 32}") == []
        async with cluster.lock("mine"):
            with pytest.raises(folkmoot.UsageError, match="call it outside"):
                await leave(cluster)
        async with cluster.hand_over():
            with pytest.raises(folkmoot.UsageError, match="is in progress"):
                await leave(cluster)


@pytest.mark.parametrize("outer", ["nothing", "lock", "job"])
def test_threads(outer: str) -> None:
    held = threading.Event()
    causes: list[str] = []

    with folkmoot.sync.open("memory://") as cluster:
        jobs = cluster.queue("jobs")
        jobs.put(1)
        around: Any = {"nothing": nullcontext, "lock": cluster.lock("outer").hold, "job": jobs.take}

        def work() -> None:
            try:
                with around[outer](), cluster.lock("nightly") as grant:
                    held.set()
                    grant.lost.wait(10)
            except folkmoot.GrantLost as error:
                causes.append(error.cause)

        thread = threading.Thread(target=work)
        thread.start()
        assert held.wait(10)
        with cluster.hand_over() as offer:
            assert offer
            assert causes == []
        thread.join(10)
    assert causes == ["handed over"]


def test_only_who_knows_the_secret_takes_over() -> None:
    log = Log(SMALL, Registry.of(BUILTIN_MACHINES))
    old, new, thief = [log.client(name) for name in ("old", "new", "thief")]
    lock = old.open("nightly", "lock")
    others = old.open("others", "lock")
    assert old.do(lock, "acquire", 1, None) > 0
    assert old.do(others, "acquire", 1, None) > 0
    assert thief.do(0, "take_over", old.id, b"", 1000) == []
    secret = b"a secret"
    assert old.do(0, "offer", hashlib.sha256(secret).digest(), 1000, [lock, 99]) is None
    log.restart()
    assert thief.do(0, "take_over", old.id, b"another", 1000) == []
    assert old.do(0, "take_over", old.id, secret, 1000) == [], "one's own"
    assert new.do(0, "take_over", old.id, secret, 1000) == ["nightly"]
    assert log.mux.sessions.get(old.id) is None
    log.restart()
    token = new.do(lock, "acquire", 1, 0)
    assert token > 0
    log.tick(2000)
    assert log.mux.directory.resources[lock].machine.holds_grant(token)
    assert log.replay().digest() == log.mux.digest()


def test_an_offer_lasts_ten_minutes_at_most() -> None:
    log = Log(SMALL, Registry.of(BUILTIN_MACHINES))
    old = log.client("old")
    assert old.do(0, "offer", bytes(32), 3_600_000, []) is None
    session = log.mux.sessions.get(old.id)
    assert session is not None
    assert session.timeout_ms == 600_000


async def test_waiters_get_unavailable_when_a_hand_over_fails() -> None:
    async with clusters(2) as (old, rival), anyio.create_task_group() as tasks:
        held, told = anyio.Event(), anyio.Event()

        async def stubborn() -> None:
            with pytest.raises(folkmoot.LockLost):
                async with old.lock("nightly"):
                    held.set()
                    with anyio.move_on_after(5, shield=True):
                        await told.wait()

        async def wait() -> None:
            with pytest.raises(folkmoot.Unavailable, match="request it again"):
                await old.lock("busy").acquire()
            told.set()

        await rival.lock("busy").acquire()
        tasks.start_soon(stubborn)
        tasks.start_soon(wait)
        await held.wait()
        await somebody_waits(rival.lock("busy"))
        with pytest.raises(folkmoot.OperationTimeout):
            await leave(old, timeout=0.05)
        with anyio.fail_after(5):
            await told.wait()
