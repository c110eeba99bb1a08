"""What becomes of an occurrence when a process dies that held it, or waited with it."""

from __future__ import annotations

import asyncio
from functools import partial

import anyio
import pytest

import folkmoot
from folkmoot.client.background import Periodic
from folkmoot.client.session.requests import Ending
from folkmoot.core.errors import ConditionFailed
from folkmoot.primitives.messaging.schedule_machine import ScheduleMachine
from folkmoot.testing import MachineHarness, Simulation, simulate
from tests.support.primitives.simulated import simulate_process

pytestmark = pytest.mark.slow


def test_an_occurrence_has_fired_once_its_job_begins() -> None:
    harness = MachineHarness(ScheduleMachine)
    assert harness.command(1, "fire", 1, 100)
    with pytest.raises(ConditionFailed, match="fire again"):
        harness.command(2, "fire", 1, 100)
    harness.end(1)
    harness.command(2, "begin", harness.command(2, "fire", 2, 100), 100)
    harness.restart()
    assert not harness.command(3, "fire", 1, 200), "passed over"
    harness.command(2, "withdraw", 2)  # as after a transaction of unknown outcome
    for due_ms in (100, 200):
        with pytest.raises(ConditionFailed, match="has fired"):
            harness.command(3, "fire", 2, due_ms)


def test_an_occurrence_is_not_passed_over_for_a_job_that_may_be_dead() -> None:
    harness = MachineHarness(ScheduleMachine)
    harness.command(1, "begin", harness.command(1, "fire", 1, 100), 100)
    harness.overdue = {1}
    with pytest.raises(ConditionFailed, match="fire again"):
        harness.command(2, "fire", 1, 200)
    harness.overdue = set()
    assert not harness.command(2, "fire", 2, 200)
    assert harness.query(2, "describe")["fired_ms"] == 200


def test_catch_up_runs_the_occurrence_missed_in_an_outage_during_a_job() -> None:
    """Log time stands still in an outage, so the dead worker's session outlives it."""
    ran: list[float] = []

    async def job(firing: folkmoot.Firing) -> None:
        ran.append(firing.due)
        await anyio.sleep(20)

    async def worker() -> None:
        async with folkmoot.open() as cluster:
            await cluster.schedule("s", every=100).run(job, catch_up=True)

    async def main(simulation: Simulation) -> None:
        first = simulation.start(worker)
        while not ran:
            await simulation.sleep(0.5)
        simulation.kill(first)
        for server in (1, 2, 3):
            simulation.partition(server, seconds=130)
        await simulation.sleep(130)
        simulation.start(worker)
        await simulation.sleep(20)

    simulate(main)
    assert [round(due - ran[0]) for due in ran] == [0, 100]


def test_a_long_job_is_reported_from_outside_any_task(monkeypatch, caplog) -> None:
    """A client's turn can be a callback of the event loop, where anyio has no clock."""
    run_out = Periodic.run_out
    monkeypatch.setattr(
        Periodic, "run_out", lambda self: asyncio.get_running_loop().call_soon(run_out, self)
    )

    async def worker() -> None:
        async with folkmoot.open() as cluster:
            with anyio.move_on_after(4):
                await cluster.schedule("s", every=1).run(lambda _: anyio.sleep_forever())

    simulate_process(worker)
    assert "later occurrences are skipped" in caplog.text


def test_short_jobs_at_a_fractional_interval_cause_no_warning(caplog):
    ran = []

    async def job(firing):
        ran.append(round(firing.due / 0.3))
        await anyio.sleep(0.1)

    async def worker():
        async with folkmoot.open() as cluster:
            with anyio.move_on_after(4):
                await cluster.schedule("s", every=0.3).run(job)

    simulate_process(worker)
    assert ran[:10] == [*range(ran[0], ran[0] + 10)]
    assert "are skipped" not in caplog.text


async def work(ran: list[float], job_s: float = 0.0, **how: bool) -> None:
    """Run a schedule of each minute; only the first job takes time."""

    async def job(firing: folkmoot.Firing) -> None:
        ran.append(firing.due)
        await anyio.sleep(job_s if len(ran) == 1 else 0)

    async with folkmoot.open() as cluster:
        await cluster.schedule("s", every=60).run(job, **how)


async def until(simulation: Simulation, moment: float) -> None:
    await simulation.sleep(moment - anyio.current_time())


@pytest.mark.parametrize("overlap", [False, True])
@pytest.mark.rotating
def test_an_outage_that_begins_just_before_an_occurrence_delays_it(overlap: bool) -> None:
    """The old leader takes `fire`, which commits later, for a session that was given up."""
    ran: list[float] = []

    async def main(simulation: Simulation) -> None:
        for _ in range(3):
            simulation.start(lambda: work(ran, overlap=overlap))
        await until(simulation, 59.9)
        for server in {1, 2, 3} - {simulation.leader}:
            simulation.partition(server, seconds=6)
        await until(simulation, 130)

    simulate(main)
    assert ran == [60, 120]


def test_an_occurrence_that_is_granted_to_a_dead_process_is_run_by_another() -> None:
    ran: list[float] = []

    async def main(simulation: Simulation) -> None:
        simulation.start(lambda: work(ran, 80, overlap=True))
        await until(simulation, 65)
        second = simulation.start(lambda: work(ran, overlap=True))
        await until(simulation, 139)
        simulation.kill(second)
        await until(simulation, 170)

    simulate(main)
    assert ran == [60, 120]


def test_behind_a_long_job_only_the_last_occurrence_runs() -> None:
    ran: list[float] = []

    async def main(simulation: Simulation) -> None:
        simulation.start(lambda: work(ran, 200, overlap=True))
        await until(simulation, 65)
        simulation.start(lambda: work(ran, overlap=True))  # it waits from 120 on
        await until(simulation, 310)

    simulate(main)
    assert ran == [60, 240, 300]


@pytest.mark.parametrize("error", [folkmoot.TaskLost, folkmoot.NotHeld])
def test_a_grant_that_is_lost_before_the_job_begins_is_asked_for_again(
    error: type[Exception], monkeypatch: pytest.MonkeyPatch
) -> None:
    ran: list[float] = []
    fire, errors = folkmoot.Schedule._fire, [error("the process stood still")]

    async def lose_once(self: folkmoot.Schedule, due: float, *, waits: bool) -> folkmoot.Firing:
        if errors:
            raise errors.pop()
        return await fire(self, due, waits=waits)

    async def main(simulation: Simulation) -> None:
        simulation.start(lambda: work(ran))
        await until(simulation, 70)

    monkeypatch.setattr(folkmoot.Schedule, "_fire", lose_once)
    simulate(main)
    assert ran == [60]


def test_a_job_that_misuses_the_library_does_not_end_the_schedule() -> None:
    ran: list[float] = []

    async def job(firing: folkmoot.Firing) -> None:
        ran.append(firing.due)
        raise folkmoot.TooLarge("the report has grown")

    async def worker() -> None:
        async with folkmoot.open() as cluster:
            with anyio.move_on_after(130):
                await cluster.schedule("s", every=60).run(job)
            with anyio.fail_after(130), pytest.raises(folkmoot.UsageError, match="async def"):
                await cluster.schedule("s", every=60).run(print)  # type: ignore[arg-type]

    simulate_process(worker)
    assert ran == [60, 120]


def test_a_grant_that_is_lost_as_the_job_is_to_begin_is_no_error_of_the_job(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    ran: list[float] = []
    fire = folkmoot.Schedule._fire

    async def lose_first(self: folkmoot.Schedule, due: float, *, waits: bool) -> folkmoot.Firing:
        firing = await fire(self, due, waits=waits)
        if due == 60:
            firing._claim.revoke(Ending("expired"))
        return firing

    async def main(simulation: Simulation) -> None:
        simulation.start(lambda: work(ran, ends_on_error=True))
        await until(simulation, 130)

    monkeypatch.setattr(folkmoot.Schedule, "_fire", lose_first)
    simulate(main)
    assert ran == [120]
    (record,) = (one for one in caplog.records if "due at 60" in one.message)
    assert (record.levelname, "did not start" in record.message) == ("WARNING", True)


def test_a_first_occurrence_that_comes_while_the_cluster_is_out_of_reach_runs_late() -> None:
    ran: list[float] = []

    async def main(simulation: Simulation) -> None:
        await until(simulation, 45)
        for server in (1, 2, 3):
            simulation.partition(server, seconds=20)
        await until(simulation, 50)
        simulation.start(lambda: work(ran, catch_up=True))
        await until(simulation, 100)

    simulate(main)
    assert ran == [60]


@pytest.mark.parametrize("kind", ["schedule", "rate limiter"])
def test_closing_the_cluster_wakes_a_sleeping_schedule_or_rate_limiter(kind: str) -> None:
    """Reproduces a thread that could not be joined until the next night."""

    async def wait(cluster: folkmoot.Cluster) -> None:
        with pytest.raises(folkmoot.ClosedError):  # noqa: PT012 - either of them
            if kind == "schedule":
                await cluster.schedule("s", every=3600).run(lambda _: anyio.sleep(1))
            while True:
                await cluster.rate_limiter("r", rate=1, per=3600).acquire()

    async def worker() -> None:
        with anyio.fail_after(10):
            async with anyio.create_task_group() as tasks, folkmoot.open() as cluster:
                tasks.start_soon(wait, cluster)
                await anyio.sleep(5)

    simulate_process(worker)


def with_schedule(test, job_s):
    """Run `test(cluster, schedule, job, at)`. Return the occurrences that began and that ended."""
    begun, ended = [], []

    async def job(firing):
        begun.append(firing.due)
        with anyio.CancelScope(shield=job_s < 0):  # a negative duration resists cancellation
            await anyio.sleep(abs(job_s))
        ended.append(firing.due)

    async def main(simulation):
        async with folkmoot.open() as cluster:
            await test(cluster, cluster.schedule("s", every=60), job, partial(until, simulation))

    simulate(main)
    return begun, ended


@pytest.mark.parametrize("closes", ["worker", "cluster"])
@pytest.mark.parametrize("grace", [5, 30])
def test_a_worker_gives_an_occurrence_its_grace_or_logs_it(closes, grace, caplog):
    async def test(cluster, schedule, job, at):
        worker = await schedule.worker(job, grace=grace).start()
        await at(61)
        await (worker if closes == "worker" else cluster).close()
        assert await worker.wait(timeout=1)

    assert with_schedule(test, 20) == ([60], [60] if grace == 30 else [])
    assert ("due at 60 was cut off" in caplog.text) == (grace == 5)


@pytest.mark.parametrize(
    ("options", "job_s", "begun"),
    [
        ({}, 70, [60]),
        ({"overlap": True}, 70, [60, 120]),
        ({"ttl": 5}, 70, [60, 120]),
        ({"ttl": 5}, -70, [60, 120]),
    ],
)
@pytest.mark.rotating
def test_two_workers_and_a_job_that_outlasts_its_interval(options, job_s, begun):
    async def test(_, schedule, job, at):
        async with schedule.worker(job, **options), schedule.worker(job, **options):
            await at(140)

    assert with_schedule(test, job_s)[0] == begun


@pytest.mark.parametrize(("step", "closing_runs"), [("_request", False), ("_begin", True)])
@pytest.mark.rotating
def test_a_worker_that_closes_as_an_occurrence_fires_loses_none(step, closing_runs, monkeypatch):
    original = getattr(folkmoot.Schedule, step)

    async def test(_, schedule, job, at):
        def close_now(*args, **options):
            worker._pool.stop()
            return original(*args, **options)

        worker = await schedule.worker(job).start()
        await at(70)
        monkeypatch.setattr(folkmoot.Schedule, step, close_now)
        assert await worker.wait(timeout=60)
        assert (await schedule.describe()).fired == (120 if closing_runs else 60)
        async with schedule.worker(job, catch_up=True):
            await at(140)

    assert with_schedule(test, 1) == ([60, 120], [60, 120])


def test_a_cancelled_run_logs_its_occurrence(caplog):
    async def test(_, schedule, job, at):
        with anyio.move_on_after(70):
            await schedule.run(job)

    assert with_schedule(test, 50) == ([60], [])
    assert "due at 60 was cut off by CancelledError" in caplog.text


def test_a_worker_outlasts_its_jobs_errors_and_a_pause_but_not_its_schedule(caplog):
    async def test(cluster, schedule, job, at):
        async def failing(firing):
            await job(firing)
            raise SystemExit(3)

        with pytest.raises(folkmoot.UsageError, match="no timing"):
            cluster.schedule("other").worker(job)
        worker = await schedule.worker(failing).start()
        await at(70)
        worker._pool.pause()
        await at(190)
        worker._pool.resume()
        await at(200)
        await cluster.delete("s")
        with pytest.raises(folkmoot.ResourceDeleted):
            await worker.wait(timeout=60)

    assert with_schedule(test, 1) == ([60, 180], [60, 180])
    assert "due at 60 has failed: SystemExit(3)" in caplog.text


@pytest.mark.parametrize(
    ("error", "is_logged"),
    [(folkmoot.SessionExpired, False), (folkmoot.OutcomeUnknown, False), (KeyError, True)],
)
def test_a_job_that_is_cut_off_logs_only_an_unrelated_error(error, is_logged, caplog):
    async def job(firing):
        try:
            await anyio.sleep_forever()
        finally:
            raise error("in the job")

    async def main(simulation):
        async with folkmoot.open() as cluster, cluster.schedule("s", every=2).worker(job, ttl=0.5):
            await anyio.sleep(3)

    simulate(main)
    assert "was cut off" in caplog.text
    assert ("has failed" in caplog.text) == is_logged
