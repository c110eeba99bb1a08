"""Rare jobs run as in the previous release, and their real misses are still reported.

Two sites take the same steps. One has workers of both releases, and the control has only old ones.
"""

import math
import subprocess
import sys
import types
from contextlib import ExitStack
from datetime import UTC, timedelta
from functools import cache
from random import Random
from unittest import mock

import pytest
import time_machine
from apscheduler.events import EVENT_JOB_EXECUTED, EVENT_JOB_MISSED
from apscheduler.executors.debug import DebugExecutor
from apscheduler.jobstores.sqlalchemy import SQLAlchemyJobStore
from apscheduler.schedulers.base import STATE_RUNNING

import folkmoot.sync
from folkmoot.integrations import apscheduler
from tests import ROOT
from tests.releases.released import LATEST
from tests.search.schedulers.clocks import zone_and_start
from tests.search.schedulers.jobs import PATIENT, Stepped
from tests.support.polling import wait_until

POLL_S = 0.002
MOVED_PACKAGES = {
    "core.client": "client",
    "core.runtime": "runtime",
    "core.session": "client.session",
}


def _released_module(name):
    command = ["git", "show", f"{LATEST}:folkmoot/integrations/{name}.py"]
    module = types.ModuleType(f"previous_{name}")
    source = subprocess.check_output(command, cwd=ROOT, text=True)
    for old, new in MOVED_PACKAGES.items():
        source = source.replace(f"from folkmoot.{old}.", f"from folkmoot.{new}.")
    exec(source, vars(module))
    return module


@cache
def previous_release():
    """Return the previous release's integration, which runs on today's client."""
    removed = _released_module("_stranded_jobs")
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(sys.modules, "folkmoot.integrations._stranded_jobs", removed)
        module = _released_module("apscheduler")
    module.LOOK_S = POLL_S
    return module


def generate(random):
    triggers = [
        {"trigger": "cron", "hour": 2},
        {"trigger": "cron", "hour": "1-3"},
        {"trigger": "cron", "hour": 2, "day_of_week": "sun"},
        {"trigger": "interval", "hours": random.choice([6, 24, 168])},
    ]
    job = {
        **random.choice(triggers),
        "misfire_grace_time": random.choice([1, 600, 600, 20_000, None]),
        "coalesce": random.random() < 0.5,
    }
    amounts = {
        "run": [1, 1, 2, 3],
        "idle": [0.1, 0.5, 3, 9, 50],
        "outage": [0.5, 9, 30, 200],
        "fail_over": [0],
        "step_down": [0],
        "set_clock": [-120, -2, 2, 120],
    }
    actions = ["run", "idle", "fail_over"] * 5 + ["step_down"] * 2 + ["outage"] * 2 + ["set_clock"]
    steps = [(one, random.choice(amounts[one])) for one in random.choices(actions, k=16)]
    zone, start = zone_and_start(random)
    return {
        "zone": zone,
        "start": start,
        "job": job,
        "old_share": random.choice([0, 0, 0.5]),
    }, steps


def run(setup, steps, counts):
    with ExitStack() as stack:
        stack.enter_context(mock.patch.object(apscheduler, "LOOK_S", POLL_S))
        cluster = stack.enter_context(folkmoot.sync.open("memory://", config=PATIENT))
        clock = Clock(stack, setup["start"])
        site = Site(stack, cluster, "site", setup, setup["old_share"])
        control = Site(stack, cluster, "control", setup, 1)
        for action, amount in steps:
            take_step(clock, [site, control], action, amount)
            counts[f"steps: {action}"] += 1
        was_set_back = any(action == "set_clock" and amount < 0 for action, amount in steps)
        compare(site, control, setup, counts, was_set_back)
        return site


def take_step(clock, sites, action, amount):
    """`amount` is a number of runs for "run", and otherwise a number of hours."""

    def advance(duration):
        clock.advance(duration)
        for site in sites:
            site.expire_records(duration)

    def process_jobs():
        for site in sites:
            site.process_jobs()

    if action == "run":
        for _ in range(amount):
            advance(max(sites[0].next_run() - clock.now, timedelta()))
            process_jobs()
    elif action == "idle":
        end = clock.now + timedelta(hours=amount)
        while clock.now < end:
            advance(max(min(sites[0].next_run(), end) - clock.now, timedelta()))
            process_jobs()
    elif action == "outage":
        advance(timedelta(hours=amount))
    elif action == "set_clock":
        clock.advance(timedelta(hours=amount))  # TTLs do not follow the wall clock
    else:
        for site in sites:
            getattr(site, action)()
        process_jobs()


def compare(site, control, setup, counts, was_set_back):
    if was_set_back:  # the previous release then skips runs, and does not report them
        assert set(site.ran) >= set(control.ran), f"fewer runs\n{site.ran} than {control.ran}"
        return
    assert site.ran == control.ran, f"other runs\n{site.ran} instead of {control.ran}"
    assert set(site.missed) <= set(control.missed), f"a new miss\n{site.missed}"
    spread_s = setup["job"].get("hours", 0) * 3600 / 2
    counts.update({"runs": len(site.ran), "misses": len(site.missed)})

    def is_among(moment, others):
        return any(abs(moment - other) <= spread_s for other in others)

    for due in set(control.missed) - set(site.missed):
        # Each process times intervals from its own start, so runs can be 1.5 intervals apart.
        handled = site.ran + site.missed
        is_between = is_among(due - spread_s / 2, handled) and is_among(due + spread_s / 2, handled)
        assert is_among(due, handled) or is_between, f"a hidden miss\n{due} beside {handled}"
        counts["false misses that only the control reports"] += 1
    false = [due for due, earlier in site.reports if is_among(due, earlier)]
    assert setup["old_share"] or not false, f"a false miss\n{false}"


class Clock:
    def __init__(self, stack, start):
        self.now = start
        self._traveller = stack.enter_context(time_machine.travel(start, tick=False))

    def advance(self, duration):
        self.now += duration
        self._traveller.move_to(self.now)


class Site:
    """Three workers, of which `old_share` is the expected share of the previous release."""

    def __init__(self, stack, cluster, name, setup, old_share):
        self._stack, self._cluster, self._name = stack, cluster, name
        self._setup, self._old_share = setup, old_share
        self._random = Random(str(setup))
        self._election, self._records = cluster.election(name), cluster.map(f"{name}/runs", float)
        self._ages = {}
        """The simulated seconds since each version of a record was written."""
        self._workers = []
        self.ran, self.reports = [], []
        """The due times of the runs, and of each reported miss with the runs before it."""
        for _ in range(3):
            self._start_worker()

    @property
    def missed(self):
        return [due for due, _ in self.reports]

    def next_run(self):
        return self._workers[0].get_job("job").next_run_time.astimezone(UTC)

    def process_jobs(self):
        self._workers[0]._process_jobs()

    def expire_records(self, duration):
        for key, entry in self._records.entries().items():
            age_s = self._ages.get((key, entry.version), 0) + duration.total_seconds()
            self._ages[key, entry.version] = age_s
            if age_s > math.ceil(entry.ttl / 60) * 60:  # real time has shortened the TTL
                self._records.delete(key)

    def fail_over(self):
        """Replace the leader with a new worker, which waits behind the others."""
        self._workers.pop(0).shutdown()
        self._wait_for_election()
        self._start_worker()

    def step_down(self):
        """Have the leader wait behind the others, including workers that started after it."""
        self._workers.append(self._workers.pop(0))
        self._election.evict(self._election.leader())
        self._wait_for_election()

    def _start_worker(self):
        scheduler = Stepped(timezone=self._setup["zone"], executors={"default": DebugExecutor()})
        if store := self._setup.get("store"):
            scheduler.add_jobstore(SQLAlchemyJobStore(f"sqlite:///{store}/{self._name}"))
        scheduler.add_job(int, id="job", replace_existing=True, **self._setup["job"])
        scheduler.add_listener(self._note, EVENT_JOB_EXECUTED | EVENT_JOB_MISSED)
        self._stack.callback(lambda: scheduler.running and scheduler.shutdown())
        release = previous_release() if self._random.random() < self._old_share else apscheduler
        release.only_one(scheduler, self._cluster, self._name)
        self._workers.append(scheduler)
        self._wait_for_election()

    def _wait_for_election(self):
        def is_settled():
            leads = [one.state == STATE_RUNNING for one in self._workers]
            is_queued = len(self._election.candidates()) == len(leads) - 1
            return is_queued and leads[0] and not any(leads[1:])

        wait_until(is_settled, interval_s=POLL_S)

    def _note(self, event):
        due = event.scheduled_run_time.timestamp()
        if event.code == EVENT_JOB_EXECUTED:
            self.ran.append(due)
        else:
            self.reports.append((due, [*self.ran]))
