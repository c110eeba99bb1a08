"""Three schedulers under `only_one()` run the same jobs as one plain APScheduler."""

import tempfile
from contextlib import ExitStack
from datetime import timedelta
from unittest import mock

import time_machine
from apscheduler.executors.debug import DebugExecutor
from apscheduler.jobstores.sqlalchemy import SQLAlchemyJobStore
from apscheduler.schedulers.base import STATE_RUNNING, BaseScheduler

import folkmoot.sync
from folkmoot.integrations import apscheduler
from tests.search.schedulers.clocks import zone_and_start
from tests.support.polling import wait_until

PATIENT = folkmoot.ClientConfig(session_timeout_s=300)
RAN = {"plain": [], "elected": []}
"""The jobs that ran in this step. It is global, because a stored job is pickled."""


class Stepped(BaseScheduler):
    """A scheduler without a thread, which processes its jobs only when the test says so."""

    def wakeup(self):
        pass

    def shutdown(self, wait=True):
        super().shutdown(wait)


def note(side, job):
    RAN[side].append(job)


def generate(random):
    def job():
        interval = {"trigger": "interval", "minutes": random.choice([5, 20, 60])}
        minute, hour = (
            random.choice(["0", "30", "*/15"]),
            random.choice(["*", "*", "1", "2", "0-3"]),
        )
        return {
            **random.choice([interval, {"trigger": "cron", "minute": minute, "hour": hour}]),
            "misfire_grace_time": random.choice([1, 600, 600, None]),
            "coalesce": random.random() < 0.7,
        }

    zone, start = zone_and_start(random)
    actions = ["wait"] * 12 + ["fail_over", "slow_claim", "resume"] * 2
    actions += ["pause", "run_now", "run_once"]
    steps = [
        (random.choice(actions), f"job {random.randrange(2)}", random.choice([5, 5, 10, 15, 30]))
        for _ in range(25)
    ]
    jobs = {"job 0": job(), "job 1": job()}
    return {"zone": zone, "start": start, "jobs": jobs, "is_shared": random.random() < 0.3}, steps


def run(setup, steps, counts):
    with ExitStack() as stack:
        site = Site(stack, **setup)
        for action, job, minutes in steps:
            found, wanted = site.step(action, job, timedelta(minutes=minutes))
            problem = "too few runs" if len(found) < len(wanted) else "other runs"
            assert found == wanted, f"{problem}\n{found} instead of {wanted} at {site.now}"
            counts.update({"runs": len(found), f"steps: {action}": 1})


class Site:
    def __init__(self, stack, zone, start, jobs, is_shared):
        self.now, self._is_shared = start + timedelta(seconds=0.25), is_shared
        cluster = stack.enter_context(folkmoot.sync.open("memory://", config=PATIENT))
        directory = stack.enter_context(tempfile.TemporaryDirectory())
        self._clock = stack.enter_context(time_machine.travel(self.now, tick=False))

        def create(side):
            scheduler = Stepped(timezone=zone, executors={"default": DebugExecutor()})
            if is_shared and side == "elected":
                scheduler.add_jobstore(SQLAlchemyJobStore(f"sqlite:///{directory}/jobs"))
            for name, job in jobs.items():
                scheduler.add_job(
                    note, args=[side, name], id=name, start_date=start, replace_existing=True, **job
                )
            stack.callback(lambda: scheduler.running and scheduler.shutdown())
            return scheduler

        self._plain, self._elected = create("plain"), [create("elected") for _ in range(3)]
        self._plain.start()
        for scheduler in self._elected:
            apscheduler.only_one(scheduler, cluster, "jobs")
        self._wait_for_leader()

    def step(self, action, job, duration):
        """Act, let time pass, and return the jobs that the elected and plain schedulers ran."""
        if action == "fail_over" and len(self._elected) > 1:
            self._elected.pop(0).shutdown()
            self._wait_for_leader()
        self._change(self._plain, "plain", action, job, duration)
        for scheduler in self._elected[-1:] if self._is_shared else self._elected:
            self._change(scheduler, "elected", action, job, duration)
        self.now += duration
        self._clock.move_to(self.now)
        RAN.update(plain=[], elected=[])
        self._plain._process_jobs()
        with self._claims_take(2 if action == "slow_claim" else 0):
            for scheduler in self._elected:
                scheduler._process_jobs()
        return sorted(RAN["elected"]), sorted(RAN["plain"])

    def _change(self, scheduler, side, action, job, duration):
        if action == "pause":
            scheduler.pause_job(job)
        elif action == "resume":
            scheduler.resume_job(job)
        elif action == "run_now" and self._is_shared and scheduler.get_job(job).next_run_time:
            scheduler.modify_job(job, next_run_time=self.now + duration - timedelta(seconds=0.5))
        elif action == "run_once" and self._is_shared:  # a memory store refuses it
            options = {"id": "once", "replace_existing": True, "misfire_grace_time": 600}
            run_date = self.now + timedelta(minutes=15)
            scheduler.add_job(note, "date", [side, "once"], run_date=run_date, **options)

    def _claims_take(self, seconds):
        claim = apscheduler._Runs._claim

        def slowly(*arguments):
            self._clock.shift(seconds)
            return claim(*arguments)

        return mock.patch.object(apscheduler._Runs, "_claim", slowly)

    def _wait_for_leader(self):
        wait_until(lambda: any(one.state == STATE_RUNNING for one in self._elected))
        self._elected.sort(key=lambda one: one.state != STATE_RUNNING)
