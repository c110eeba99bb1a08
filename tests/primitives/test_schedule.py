"""What becomes of an occurrence when a process dies that held it, or waited with it."""

from __future__ import annotations

import anyio
import pytest

import folkmoot
from folkmoot.core.errors import ConditionFailed
from folkmoot.primitives.schedule_machine import ScheduleMachine
from folkmoot.testing import MachineHarness, Simulation, simulate


def test_an_occurrence_whose_process_only_waited_can_be_fired_again() -> None:
    harness = MachineHarness(ScheduleMachine)
    assert harness.command(1, "fire", 1, 100, True)
    assert not harness.command(2, "fire", 1, 200, True)
    harness.end(2)
    assert not harness.command(3, "fire", 1, 200, True)
    harness.end(1)
    harness.end(3)
    with pytest.raises(ConditionFailed, match="has fired"):  # its job had begun
        harness.command(4, "fire", 1, 200, True)


def test_an_occurrence_is_not_passed_over_for_a_job_that_may_be_dead() -> None:
    harness = MachineHarness(ScheduleMachine)
    harness.command(1, "fire", 1, 100)
    harness.overdue = {1}
    with pytest.raises(ConditionFailed, match="fire again"):
        harness.command(2, "fire", 1, 200)
    harness.overdue = set()
    assert not harness.command(2, "fire", 2, 200)
    assert harness.query(2, "describe")["fired_ms"] == 200


def test_what_was_missed_is_caught_up_after_all_went_down_during_a_job() -> None:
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
