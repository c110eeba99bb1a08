"""A hand-over at any moment of a busy program, and heirs that send anything."""

import hashlib
from typing import Any

import anyio
import pytest

import folkmoot
from folkmoot.api.hand_over import parse_offer
from folkmoot.core.config import LimitsConfig
from folkmoot.core.state.machine import Registry
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.testing import Simulation, simulate
from tests.support.core.scratch import Client, Log
from tests.support.primitives.simulated import simulate_process
from tests.support.sampling import scaled

JOBS = 20


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(scaled(8, 30)))
def test_at_any_moment_nothing_is_lost_and_nothing_raised_early(seed: int) -> None:
    """Reproduces jobs that were acknowledged undone, and offers that failed beside a release."""
    done: set[int] = set()

    async def work(cluster: folkmoot.Cluster) -> None:
        while True:
            async with cluster.queue("jobs").take() as job, cluster.lock("inner"):
                done.add(job.value[0])

    async def spin(cluster: folkmoot.Cluster, *names: str) -> None:
        while True:
            async with cluster.locks(*names) if names else cluster.lock("busy"):
                await anyio.lowlevel.checkpoint()

    async def program() -> None:
        async with folkmoot.open() as old, folkmoot.open() as new:
            for number in range(JOBS):
                await old.queue("jobs").put([number, "x" * 3000])
            bare, job = await old.lock("bare").acquire(), await old.queue("jobs").obtain()
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(work, old)
                tasks.start_soon(spin, old)
                tasks.start_soon(spin, old, "a", "b")
                await anyio.sleep(seed * 0.0007)
                async with old.hand_over() as offer:
                    assert (bare.held, job.held) == (False, False)
                    await anyio.sleep(0.1)
                    tasks.cancel_scope.cancel()
            assert "bare" in await new.take_over(offer)
            left = {one.value[0] for one in await new.queue("jobs").next(JOBS)}
            assert left | done == set(range(JOBS))

    simulate_process(program, seed=seed)


def offered() -> tuple[Log, Client, int, list[Any]]:
    """A log, the heir, a semaphore of which 3 of 5 are offered, and the command that takes them."""
    log = Log(LimitsConfig(), Registry.of(BUILTIN_MACHINES))
    old, new = log.client("old"), log.client("new")
    room = old.open("room", "semaphore", permits=5)
    old.do(room, "acquire", 1, None, 3)
    for _ in range(2):
        old.do(0, "offer", hashlib.sha256(b"secret").digest(), 1000, [room])
    assert log.query(room, "describe")["holders"][0].count("old (has left it to the next process)")
    return log, new, room, [0, "take_over", [old.id, b"secret", 100]]


def test_a_take_over_keeps_its_grants_in_a_batch_full_of_other_work() -> None:
    log, new, room, take = offered()
    busy, write = log.client(), [["m", "map", 1, {}], "set", ["k", b""]]
    log.batch(busy.group(*[[0, "together", [3]], write, write, write] * 170), new.group(take))
    log.tick()
    assert log.query(room, "describe")["held"] == 3


def test_nothing_that_the_heir_says_breaks_what_it_has_not_asked_for() -> None:
    log, new, room, take = offered()
    token = log.mux.index + 2
    request = 1 << 31 | token
    new.do(room, "acquire", request, None, 1)
    new.send(take)
    assert log.mux.directory.resources[room].machine.holds_grant(token)
    assert new.do(room, "keep", token, 1)[0] == "not_held"
    assert new.do(room, "acquire", request, None, 5)[0] == "bad_command"
    log.restart()
    log.tick(200)
    log.client().open("room", "semaphore", permits=5)
    new.close()
    assert not log.faults
    assert log.query(room, "describe")["held"] == 0


def test_inherited_grants_keep_their_resource_open() -> None:
    log, new, room, take = offered()
    log.batch(new.group(take))
    assert new.do(0, "close", [room]) == [room]
    assert log.query(room, "describe")["held"] == 3
    assert new.do(room, "release", new.do(room, "acquire", 1, 0, 3)) is None
    assert new.do(0, "close", [room]) is None


@pytest.mark.slow
def test_an_inherited_lock_that_is_offered_again_lasts_as_long_as_the_offer() -> None:
    async def main(simulation: Simulation) -> None:
        async with folkmoot.open() as a, folkmoot.open() as b, folkmoot.open() as c:
            await a.lock("x").acquire()
            async with a.hand_over() as first:
                await b.take_over(first, within=10)
            async with b.hand_over(within=30) as second:
                await anyio.sleep(20)
            assert (await c.lock("x").describe()).holder is not None
            assert await c.take_over(second) == ["x"]
            await c.lock("x").acquire(timeout=0)

    simulate(main)


def test_an_heir_that_finds_no_room_does_not_break_the_semaphore(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """What it has in another part goes to who waits, and they are the last that may hold."""
    monkeypatch.setattr("folkmoot.primitives.base.grant_queue.HOLDERS_MAX", 4)
    log, new, room, take = offered()
    other = log.client("other")
    other.open("room", "semaphore", permits=5)
    for request in range(1, 5):
        other.do(room, "acquire", request, None, 1)
    log.batch(new.group(take))
    assert new.do(room, "acquire", 1, 0, 1) == 0
    assert log.query(room, "describe")["holding"] == 4


def test_claims_that_end_without_an_event_count_towards_the_work_budget() -> None:
    """Reproduces batches that took seconds and counted as nothing."""
    log = Log(LimitsConfig(), Registry.of(BUILTIN_MACHINES))
    old, new, context = log.client(), log.client(), log.mux._frame.context
    room, counter = old.open("room", "semaphore", permits=100), new.open("n", "counter")
    old.send(*[[room, "acquire", [request, 0]] for request in range(1, 101)])
    old.do(0, "offer", hashlib.sha256(b"secret").digest(), 1000, [room])
    new.do(0, "take_over", old.id, b"secret", 1000)
    new.do(room, "acquire", 1, None, 2)
    assert context.budget.used >= 100
    new.send(*[[counter, "wait_for", [7 << 32 | request, 1, None]] for request in range(100)])
    new.do(counter, "add", 1)
    assert context.budget.used >= 100


@pytest.mark.slow
def test_a_session_may_end_with_more_keys_than_a_watch_can_be_told_of() -> None:
    """Reproduces a map that broke, for all clients."""

    async def main(simulation: Simulation) -> None:
        async with folkmoot.open() as other:
            await other.map("m").set("precious", 1)
            async with folkmoot.open() as owner:
                for number in range(1001):
                    await owner.map("m").set(str(number), 1, owned=True)
                async with other.map("m").watch() as changes:
                    async with owner.hand_over():
                        pass
                    assert isinstance(await anext(changes), folkmoot.Resync)
            assert await other.map("m").get("precious") == 1

    simulate(main)


def test_the_error_for_a_truncated_offer_hides_its_secret():
    with pytest.raises(folkmoot.UsageError, match=r"take_over\('7-\.\.\.'\)"):
        parse_offer("7-" + "a1" * 15)
