"""`wait_any`: one of several comes, and nothing else is taken, not even for a moment."""

from __future__ import annotations

import re
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any

import anyio
import pytest

import folkmoot
from folkmoot.client.session.traffic import PAUSE_S
from folkmoot.core.protocol.choice import CHOICES_MAX
from folkmoot.core.protocol.client_frames import commands_header
from folkmoot.core.replica.serving.command_gate import CommandGate
from folkmoot.testing import Simulation, simulate
from tests.support.sampling import scaled

pytestmark = pytest.mark.slow

LICENCES = ("a", "b", "c")


def run(program: Any, **options: Any) -> Any:
    """Run a program of one client in virtual time."""

    async def main(simulation: Simulation) -> Any:
        async with folkmoot.open(name="one") as cluster:
            return await program(cluster)

    return simulate(main, **{"seed": 1, **options})


def test_the_first_that_is_free_is_taken_and_no_other() -> None:
    async def program(cluster: folkmoot.Cluster) -> None:
        locks = [cluster.lock(name) for name in LICENCES]
        grants = []
        for expected in range(3):
            position, held = await cluster.wait_any(*locks, timeout=1)
            grants.append(held)
            assert position == expected
            holders = [(await one.describe()).holder for one in locks]
            assert [one is not None for one in holders] == [at <= expected for at in range(3)]
        with pytest.raises(folkmoot.OperationTimeout, match="none of 3 was ready within"):
            await cluster.wait_any(*locks, timeout=1)
        await grants[1].release()
        assert (await cluster.wait_any(*locks, timeout=0))[0] == 1

    run(program)


def test_conditions_jobs_and_grants_can_be_waited_for_together() -> None:
    async def program(cluster: folkmoot.Cluster) -> None:
        stop, stock = cluster.latch("stop", count=1), cluster.counter("stock")
        jobs, election = cluster.queue("jobs"), cluster.election("e")
        full = partial(stock.wait_for, at_least=3)
        with pytest.raises(folkmoot.OperationTimeout, match="none of 3 was ready within"):
            await cluster.wait_any(stop, full, jobs, timeout=1)
        await stock.add(3)
        position, reading = await cluster.wait_any(stop, full, jobs)
        assert (position, reading.value) == (1, 3)
        await jobs.put("mail")
        position, task = await cluster.wait_any(stop, jobs, election)
        assert (position, task.value, task.attempt) == (1, "mail", 1)
        await task.release()
        await stop.count_down()
        assert await cluster.wait_any(stop.wait, jobs.get) == (0, None)
        assert not (await election.describe()).candidates

    run(program)


def test_wait_any_refuses_unsupported_arguments() -> None:
    async def program(cluster: folkmoot.Cluster) -> None:
        lock, both = cluster.lock("a"), cluster.locks("a", "b")
        for wrong, message in (
            ((), "nothing to wait for"),
            ((cluster.map("m"),), "only other primitives can be waited for"),
            ((cluster.barrier("b", parties=2).wait,), "only other primitives can be waited for"),
            ((lock.describe,), "Lock.acquire can be waited for"),
            ((anyio.sleep,), "or their methods: wait_any"),
            ((both,), "or their methods: wait_any"),
        ):
            with pytest.raises(folkmoot.UsageError, match=message):
                await cluster.wait_any(*wrong)
        async with folkmoot.open() as other:
            with pytest.raises(folkmoot.UsageError, match="another cluster object"):
                await cluster.wait_any(lock, other.lock("b"))
        async with both:
            pass
        with pytest.raises(folkmoot.ResourceTypeError):
            await cluster.wait_any(cluster.semaphore("a", permits=2), lock)
        assert (await lock.describe()).holder is None

    run(program)


@pytest.mark.parametrize("seed", range(scaled(3, 12)))
def test_wait_any_grants_at_most_one_of_its_choices(seed: int) -> None:
    """What was granted stands in the journal, also where it was given back at once."""
    won: list[str] = []
    jobs_done: list[tuple[int, int]] = []

    async def worker(number: int) -> None:
        random = Random(seed * 100 + number)
        async with folkmoot.open(name=f"worker-{number}") as cluster:
            semaphore = cluster.semaphore("c", permits=2)
            some: list[Any] = [cluster.lock("a"), cluster.lock("b"), semaphore]
            some += [cluster.queue("jobs")]
            for _ in range(12):
                random.shuffle(some)
                timeout = random.choice([None, 0.05, 0.4])
                with anyio.move_on_after(random.choice([30, 0.03])):
                    try:
                        position, held = await cluster.wait_any(*some, timeout=timeout)
                    except folkmoot.OperationTimeout:
                        continue
                    name = some[position].name
                    won.append(name)
                    if name == "jobs":
                        jobs_done.append((held.value, held.attempt))
                    with anyio.CancelScope(shield=True):
                        async with held:
                            await anyio.sleep(random.random() / 10)

    async def main(simulation: Simulation) -> dict[str, int]:
        async with folkmoot.open() as cluster:
            jobs = cluster.queue("jobs")
            for number in range(10):
                await jobs.put(number, delay=number / 10)
            processes = [simulation.start(partial(worker, number)) for number in range(4)]
            for process in processes:
                await process
            found = {}
            for name in ("a", "b", "c"):
                happenings = (await cluster.explain(name)).happenings
                found[name] = sum(one.what == "granted" for one in happenings)
            return found

    granted = simulate(main, seed=seed)
    cancelled = 4 * 12 - len(won)
    for name, count in granted.items():
        assert won.count(name) <= count <= won.count(name) + cancelled
    assert sum(granted.values()) + len(jobs_done) <= 4 * 12
    assert sorted(jobs_done) == [(job, 1) for job in range(len(jobs_done))], "none was lost"


def test_wait_any_refuses_two_claims_on_one_resource() -> None:
    """Reproduces a wait for two permits, or for one, that never ended though one was free."""

    async def program(cluster: folkmoot.Cluster) -> None:
        permits = cluster.semaphore("s", permits=2)
        with pytest.raises(folkmoot.UsageError, match="twice: one claim would wait for the other"):
            await cluster.wait_any(partial(permits.acquire, 2), partial(permits.acquire, 1))

    run(program)


def test_a_lock_that_came_while_the_task_held_it_is_the_tasks_own() -> None:
    async def program(cluster: folkmoot.Cluster) -> None:
        lock, latch = cluster.lock("a"), cluster.latch("l", count=1)
        first = await lock.acquire()

        async def give_back() -> None:
            await anyio.sleep(1)
            await first.release()

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(give_back)
            assert (await cluster.wait_any(lock, latch))[0] == 0
        with pytest.raises(folkmoot.LockTimeout):
            await lock.acquire(timeout=1)
        await lock.release()
        assert (await lock.describe()).holder is None

    run(program)


@pytest.mark.parametrize("delay", [0, 0.001, 0.002, 0.003, 0.004, 0.006])
def test_no_job_is_lost_where_another_of_several_fails(delay: float) -> None:
    """Reproduces one that `queue.get` had acknowledged as the lock beside it was deleted."""

    async def program(cluster: folkmoot.Cluster) -> None:
        jobs, lock = cluster.queue("jobs"), cluster.lock("l")
        async with folkmoot.open() as other:
            await other.lock("l").acquire()

            async def disturb() -> None:
                await anyio.sleep(1)
                await other.queue("jobs").put("film")

            async def delete() -> None:
                await anyio.sleep(1 + delay)
                await other.delete("l")

            got = []
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(disturb)
                tasks.start_soon(delete)
                with suppress(folkmoot.ResourceDeleted):
                    got.append(await cluster.wait_any(jobs.get, lock))
            await anyio.sleep(1)
            assert len(got) + await other.queue("jobs").size() == 1

    run(program)


def test_no_more_calls_wait_than_the_servers_remember() -> None:
    """Reproduces locks that were granted to those who had got the latch."""

    async def program(cluster: folkmoot.Cluster) -> None:
        stop = cluster.latch("stop", count=1)
        async with anyio.create_task_group() as tasks:
            for _ in range(CHOICES_MAX):
                tasks.start_soon(cluster.wait_any, stop)
            await anyio.sleep(1)
            with pytest.raises(folkmoot.LimitExceeded, match="1000 calls"):
                await cluster.wait_any(stop, timeout=1)
            await stop.count_down()
        assert (await cluster.wait_any(stop))[0] == 0

    run(program)


@pytest.mark.parametrize("refusals", [0, 1, 5])
@pytest.mark.parametrize("kind", ["lock", "queue", "latch"])
def test_a_choice_is_not_over_before_a_refused_withdrawal(
    monkeypatch: pytest.MonkeyPatch, kind: str, refusals: int
) -> None:
    """Reproduces a second grant: `choice_over` overtook the withdrawal, which had to pause."""
    take, taken, refused = CommandGate.take, list[bytes](), list[bytes]()

    def overloaded(gate: CommandGate, connection: Any, body: bytes, now: float) -> None:
        if b"withdraw" in body and len(refused) < refusals:
            refused.append(body)
            gate._refuse(connection, commands_header(body)[1], folkmoot.Overloaded.code, "busy")
            return
        take(gate, connection, body, now)
        if not connection.refused_from:
            taken.extend(re.findall(b"withdraw|choice_over", body))

    async def program(cluster: folkmoot.Cluster) -> None:
        async with folkmoot.open(name="other") as other:
            held = await other.lock("lock").acquire()
            second: Any = getattr(cluster, kind)(kind, **({"count": 1} if kind == "latch" else {}))
            cluster.client.core.pipeline.window = 1  # or what follows is refused along with it
            position, _kept = await cluster.wait_any(second, cluster.lock("free"))
            assert position == 1
            await anyio.sleep(3 * PAUSE_S)  # in the midst of five refusals
            await held.release()
            await anyio.sleep(1)
            happenings = (await other.explain("lock")).happenings
            assert sum(one.what == "granted" for one in happenings) == 1
            assert (len(refused), taken) == (refusals, [b"withdraw", b"choice_over"])

    monkeypatch.setattr(CommandGate, "take", overloaded)
    run(program)
