"""Primitives and time: clocks that are set, waits that are given up, programs that run briefly."""

from __future__ import annotations

import shutil
from datetime import timedelta
from itertools import chain, repeat
from pathlib import Path
from random import Random

import anyio
import pytest

import folkmoot
from folkmoot.api.occurrences import Every
from folkmoot.core.config import LimitsConfig
from folkmoot.core.state.machine import Registry
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.primitives.locking.rate_limiter_machine import RETURNED_MAX
from folkmoot.primitives.messaging import schedule
from tests.support.core.scratch import Log

DAY_S = 86_400


@pytest.mark.parametrize(
    ("times", "fires"),
    [
        pytest.param([5, 10], 10, id="in time"),
        pytest.param([DAY_S + 5, 5, 10], 10, id="the clock is put back"),
        pytest.param([5, 47], 40, id="several have passed"),
    ],
)
async def test_a_schedule_picks_the_due_occurrence_after_clock_changes(monkeypatch, times, fires):
    async def job(firing):
        ran.append(firing.due)

    ran, clock = [], times[:1]
    monkeypatch.setattr(Every, "now", staticmethod(lambda: clock[0]))
    async with folkmoot.open("memory://") as cluster, cluster.schedule("s", every=10).worker(job):
        for clock[0] in times:
            await anyio.sleep(schedule.LOOK_S)
    assert ran == [fires]


async def test_the_job_runs_for_that_occurrence(monkeypatch: pytest.MonkeyPatch) -> None:
    async def job(firing: schedule.Firing) -> None:
        raise LookupError(firing.due)

    monkeypatch.setattr(Every, "now", staticmethod(chain([5], repeat(47)).__next__))
    async with folkmoot.open("memory://") as cluster:
        with pytest.raises(LookupError, match=r"^40"):
            await cluster.schedule("report", every=10).run(job, ends_on_error=True)


@pytest.mark.heavy
@pytest.mark.parametrize("order", ["oldest first", "newest first", "any"])
def test_a_rate_limiter_takes_back_more_places_than_it_remembers(order: str) -> None:
    """Reproduces a limiter that let nobody pass for 18 hours, though nobody waited."""
    log = Log(LimitsConfig(), Registry.of(BUILTIN_MACHINES))
    client, it = log.client(), ["it", "rate_limiter", 1, {"rate": 7, "per_ms": 60_000, "burst": 1}]
    limiter = client.do(it, "acquire", 1, None)[0]
    places = [client.do(limiter, "acquire", 1, None)[1] for _ in range(RETURNED_MAX + 100)]
    if order == "any":
        Random(1).shuffle(places)
    for place in reversed(places[1:]) if order == "newest first" else places[1:]:
        client.do(limiter, "refund", 1, place)
    log.restart()
    behind = client.do(limiter, "acquire", 1, 0)
    assert behind == pytest.approx(places[0] / 1000 - log.time, abs=2), "the one that still waits"
    client.do(limiter, "refund", 1, places[0])
    assert client.do(limiter, "acquire", 1, 0) <= 60_000 / 7 + 1


async def test_durations_of_nothing(cluster) -> None:
    with pytest.raises(folkmoot.WouldBlock):
        await cluster.queue("jobs").get(timeout=timedelta(0))
    with pytest.raises(folkmoot.UsageError, match="per=0: the period must be at least"):
        cluster.rate_limiter("mails", rate=1, per=0)


@pytest.mark.real_time
async def test_grants_of_a_killed_embedded_server_are_free_at_the_next_start(
    tmp_path: Path,
) -> None:
    """Reproduces a script for cron that found the lock held, at each of its short runs."""
    async with folkmoot.open(tmp_path / "data") as cluster:
        await cluster.queue("jobs").put("job")
        async with cluster.lock("nightly"), cluster.queue("jobs").take():
            shutil.copytree(tmp_path / "data", tmp_path / "killed")
    async with (
        folkmoot.open(tmp_path / "killed") as cluster,
        cluster.lock("nightly").hold(timeout=0),
    ):
        with anyio.fail_after(4):  # less than a session's timeout
            assert await cluster.queue("jobs").get() == "job"


@pytest.mark.real_time
async def test_a_lock_offered_for_hand_over_survives_an_embedded_restart(tmp_path: Path) -> None:
    async with folkmoot.open(tmp_path) as old:
        await old.lock("nightly").acquire()
        async with old.hand_over() as offer:
            pass
    async with folkmoot.open(tmp_path) as new:
        assert (await new.lock("nightly").describe()).holder is not None
        await new.take_over(offer)
