"""The integrations run what the plain schedulers run, and the search notices if they do not."""

from collections import Counter
from datetime import UTC, datetime

import pytest
from celery import beat

from folkmoot.integrations import apscheduler, celery
from tests.search.schedulers import beats, events, jobs
from tests.search.steps import Search
from tests.support.sampling import scaled

pytestmark = pytest.mark.every_run

AUTUMN = datetime(2027, 11, 7, 5, 50, tzinfo=UTC)
"""Ten minutes before the clocks in New York go back."""


@pytest.mark.parametrize("first", range(0, scaled(5, 200), 5))
@pytest.mark.parametrize(
    ("module", "counted"), [(jobs, "runs"), (events, "runs"), (beats, "tasks sent")]
)
def test_random_schedules_run_as_without_an_election(module, counted, first):
    search = Search(module.generate, module.run, range(first, first + 5))
    assert not search.failed, search.report()
    assert search.counts[counted]


def jobs_through(actions):
    job = {"trigger": "interval", "minutes": 5, "misfire_grace_time": 1}
    setup = {"zone": "America/New_York", "start": AUTUMN, "jobs": {"job": job}, "is_shared": False}
    return Search(lambda _: (setup, [(one, "job", 5) for one in actions]), jobs.run, [0])


@pytest.mark.parametrize("action", ["wait", "slow_claim", "fail_over"])
def test_jobs_run_in_the_repeated_hour(action):
    search = jobs_through([action] * 4)
    assert not search.failed, search.report()
    assert search.counts["runs"] == 4


def test_a_run_that_a_slow_claim_drops_is_found_and_shrunk(monkeypatch):
    monkeypatch.setattr(apscheduler, "SLOW_S", 60)
    search = jobs_through(["wait", "fail_over", "slow_claim", "wait"])
    assert search.shrunk("too few runs")[1] == [("slow_claim", "job", 5)]


DAILY = {"trigger": "cron", "hour": 2, "misfire_grace_time": 600, "coalesce": False}


def events_through(*steps, store=None):
    setup = {"zone": "UTC", "start": AUTUMN, "job": DAILY, "old_share": 0, "store": store}
    return Search(lambda _: (setup, steps), events.run, [0])


def test_a_shared_store_keeps_a_former_leaders_runs_from_being_reported_as_missed(tmp_path):
    search = events_through(("run", 3), ("idle", 9), ("fail_over", 0), store=tmp_path)
    assert not search.failed, search.report()
    assert (search.counts["runs"], search.counts["misses"]) == (3, 0)


def test_a_run_that_no_leader_made_is_reported_as_missed():
    search = events_through(("outage", 30), ("fail_over", 0))
    assert not search.failed, search.report()
    assert (search.counts["runs"], search.counts["misses"]) == (0, 1)


def test_a_hidden_miss_is_found(monkeypatch):
    monkeypatch.setattr(apscheduler._Runs, "_times", lambda *_: [])
    assert "a hidden miss" in events_through(("outage", 30), ("fail_over", 0)).failed


def test_a_false_miss_is_found_only_without_the_lasting_record(monkeypatch):
    steps = ("run", 3), ("idle", 9), ("fail_over", 0)
    assert not events_through(*steps).failed
    monkeypatch.setattr(apscheduler._Runs, "_may_stay_due", lambda *_: False)
    # The previous release keeps that record, so the comparison with it finds the miss first.
    assert "a new miss" in events_through(*steps).failed


@pytest.mark.parametrize("grace_s", [600, None])
@pytest.mark.parametrize("outage_h", [0, 9])
def test_no_run_is_skipped_after_a_clock_is_corrected(grace_s, outage_h):
    steps = [("set_clock", 120), ("run", 1), ("set_clock", -120), ("outage", outage_h)]
    steps += [("fail_over", 0)] * 3 + [("run", 2)]
    job = {**DAILY, "misfire_grace_time": grace_s, "coalesce": True}
    site = events.run(
        {"zone": "UTC", "start": AUTUMN, "job": job, "old_share": 0}, steps, Counter()
    )
    days = [(due - AUTUMN.timestamp()) // 86400 for due in site.ran]
    assert days[-2:] == [0, 1]


def test_a_beat_that_records_nothing_is_found(monkeypatch):
    monkeypatch.setattr(celery.Scheduler, "reserve", beat.Scheduler.reserve)
    assert Search(beats.generate, beats.run, range(20), stops_early=True).failed
