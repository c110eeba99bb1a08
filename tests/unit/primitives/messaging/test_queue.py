"""What a queue does at its bounds."""

from datetime import timedelta

import anyio
import pytest

import folkmoot
from folkmoot.core.errors import LimitExceeded
from folkmoot.primitives.messaging import queue_jobs
from folkmoot.primitives.messaging.queue_machine import QueueMachine
from folkmoot.testing import MachineHarness, Simulation, simulate
from tests.support.low_bounds import set_bound
from tests.support.primitives.simulated import simulate_process


def queue(items: int, **config: int) -> MachineHarness:
    harness = MachineHarness(QueueMachine, config)
    for _ in range(items):
        harness.command(1, "put", b"")
    return harness


def bury(harness: MachineHarness, items: int) -> None:
    for request in range(1, items + 1):
        token, *_ = harness.command(1, "take", request)
        harness.command(1, "nack", token, 0, True)


def test_dead_letters_count_towards_the_size_only_when_retried() -> None:
    harness = queue(2, size=2)
    with pytest.raises(LimitExceeded, match="its size"):
        harness.command(1, "put", b"")
    bury(harness, 1)
    harness.command(1, "put", b"")
    with pytest.raises(LimitExceeded, match="its size"):
        harness.command(1, "retry", 1)
    harness.command(1, "discard", 2)
    assert harness.command(1, "retry", 1)


def test_the_oldest_dead_letter_is_dropped_at_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    set_bound(monkeypatch, queue_jobs, "DEAD_MAX", 2)
    harness = queue(3)
    harness.version = 3  # the last one with a default limit
    bury(harness, 3)
    assert [one[0] for one in harness.query(1, "dead", 0, 9)] == [2, 3]


def test_a_waiting_worker_gets_a_job_when_running_jobs_fall_below_the_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    set_bound(monkeypatch, queue_jobs, "DELIVERED_MAX", 1)
    harness = queue(0)
    harness.command(1, "take", 1)
    harness.command(2, "take", 1)
    for _ in range(2):
        harness.command(3, "put", b"")
    (first,) = harness.take()
    assert first.payload[0] == 1
    with pytest.raises(LimitExceeded, match="are worked on already"):
        harness.command(3, "take", 1)
    harness.command(1, "ack", first.payload[1])
    (second,) = harness.take()
    assert second.session == 2


def test_nothing_is_given_to_a_session_that_has_ended() -> None:
    """The machine may hear of that some entries later."""
    harness = queue(0)
    harness.command(1, "take", 1)
    harness.command(2, "take", 1)
    harness.ended.add(1)
    harness.command(3, "put", b"")
    assert [event.session for event in harness.take()] == [2]


def test_a_worker_that_pauses_ends_with_its_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("folkmoot.client.deadline.retry_delay", lambda *_: 3600)

    async def job(task: folkmoot.Task[int]) -> None:
        raise LimitExceeded("the worker pauses after this")

    async def work(cluster: folkmoot.Cluster) -> None:
        with pytest.raises(folkmoot.ClosedError):
            await cluster.queue("jobs").run(job)

    async def main(simulation: Simulation) -> None:
        with anyio.fail_after(30):
            async with anyio.create_task_group() as tasks, folkmoot.open() as cluster:
                await cluster.queue("jobs").put(1)
                tasks.start_soon(work, cluster)
                await anyio.sleep(5)

    simulate(main)


@pytest.mark.slow
def test_run_continues_after_outages_and_failed_jobs() -> None:
    """Reproduces workers that waited for a job in a short outage, and were all gone after it."""
    done: list[tuple[int, int]] = []

    async def job(task: folkmoot.Task[int]) -> None:
        if task.attempt == 1 and task.value == 1:
            raise ValueError("this one fails at first")
        done.append((task.value, task.attempt))

    async def worker() -> None:
        async with folkmoot.open(name="worker") as cluster:
            with anyio.move_on_after(100):
                await cluster.queue("jobs").run(job)
        with pytest.raises(folkmoot.ClosedError):
            await cluster.queue("jobs").run(job)

    async def main(simulation: Simulation) -> None:
        process = simulation.start(worker, name="worker")
        await simulation.sleep(1)
        simulation.partition("worker", seconds=12)
        await simulation.sleep(20)
        async with folkmoot.open() as cluster:
            for number in range(3):
                await cluster.queue("jobs").put(number)
            await anyio.sleep(30)
            assert sorted(done) == [(0, 1), (1, 2), (2, 1)]
        await process

    simulate(main)


def test_a_delivery_to_a_worker_that_was_dead_already_is_no_attempt() -> None:
    """Reproduces an item that was set aside after it had gone from one dead session to the next."""
    harness = queue(0, attempts=2)
    for session in range(1, 6):
        harness.command(session, "take", 1)
    harness.overdue = {2, 3, 4}
    harness.command(9, "put", b"")
    for session in range(1, 5):
        harness.restart()
        harness.end(session)
    assert [(one.session, one.payload[2][2]) for one in harness.take()][-1] == (5, 2)
    harness.end(5)
    assert len(harness.query(9, "dead", 0, 9)) == 1, "who was alive may have died of it"


@pytest.mark.heavy
def test_workers_that_die_together_do_not_use_up_an_item() -> None:
    seen: list[int] = []

    async def worker() -> None:
        async with folkmoot.open() as cluster, cluster.queue("q", attempts=2).take() as task:
            seen.append(task.attempt)

    async def main(simulation: Simulation) -> None:
        workers = [simulation.start(worker) for _ in range(6)]
        await simulation.sleep(3)
        for one in workers:
            simulation.kill(one)
        async with folkmoot.open() as cluster:
            await cluster.queue("q", attempts=2).put("pay")
            with anyio.fail_after(60):
                await worker()

    simulate(main)
    assert seen == [2]


def test_many_deliveries_to_one_session_come_without_their_values() -> None:
    """Reproduces a sound session that was ended, as it could not keep so many bytes of events."""
    harness = MachineHarness(QueueMachine, thorough=False)
    for request in range(1, queue_jobs.INLINE_COUNT_MAX + 2):
        harness.command(1, "take", request)
        harness.command(2, "put", b"x")
    assert [one.payload[2][3] for one in harness.take()][-2:] == [b"x", None]


def test_a_delivery_to_a_dead_worker_uses_no_attempt_under_a_lowered_limit() -> None:
    harness = queue(0, attempts=5)
    for session in (1, 2):
        harness.command(session, "take", 1)
    harness.overdue = {2}
    harness.command(9, "put", b"")
    harness.end(1)
    harness.command(9, "limit", None, 1)
    harness.end(2)
    assert harness.query(9, "describe")["ready"] == 1


def test_nothing_is_kept_of_a_delivery_that_an_overdue_worker_has_done() -> None:
    remainders = []
    for overdue in (set(), {1}):
        harness = queue(0)
        harness.overdue = overdue
        harness.command(1, "take", 1)
        harness.command(9, "put", b"")
        harness.command(1, "ack", harness.take()[0].payload[1])
        remainders.append(harness.machine.remainder())
    assert remainders[0] == remainders[1]


def test_an_item_that_makes_its_job_misuse_the_library_only_fails() -> None:
    """Else any producer could end all workers."""

    async def worker() -> None:
        async with folkmoot.open() as cluster:
            jobs, seen = cluster.queue("q", attempts=1), cluster.counter_map("seen")
            for key in (4711, "good"):
                await jobs.put(key)
            with anyio.move_on_after(5):
                await jobs.run(lambda task: seen.add(task.value, 1))
            assert [one.value for one in await jobs.dead()] == [4711]
            assert await seen.get("good") == 1
            await jobs.put("more")
            with anyio.fail_after(5), pytest.raises(folkmoot.UsageError, match="async def"):
                await jobs.run(print)  # type: ignore[arg-type]

    simulate_process(worker)


def test_if_dead_spares_an_item_that_was_retried() -> None:
    harness = queue(2)
    bury(harness, 2)
    harness.command(2, "retry", 1)
    assert [harness.command(1, "discard_dead", item) for item in (1, 2, 3)] == [0, 1, 0]
    assert harness.command(1, "discard", 1) == 1


@pytest.mark.parametrize("delay", [-0.5, timedelta(days=-1)])
async def test_a_job_whose_time_has_passed_is_ready(cluster, delay):
    jobs = cluster.queue("jobs")
    await jobs.put(1, delay=delay)
    async with jobs.take(timeout=0) as task:
        await task.fail(delay=delay)
    assert (await jobs.describe()).ready == 1
    for invalid in (float("nan"), float("-inf"), "-1"):
        with pytest.raises(folkmoot.UsageError, match="delay="):
            await jobs.put(1, delay=invalid)
