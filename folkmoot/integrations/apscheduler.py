"""APScheduler in every process, where only one of them runs the jobs.

    scheduler = BackgroundScheduler()
    scheduler.add_job(send_report, "cron", hour=2)
    only_one(scheduler, cluster, "reports")

A scheduler that is started in each worker of a web application runs each job once per worker. With
`only_one` they elect one of them; the others stand by, and one goes on when it ends.

One that stands by does not see what the leader runs, and takes it for missed. So when each job ran
last is in the cluster, written under the leader's fencing token BEFORE the job is begun.
"""

from __future__ import annotations

import hashlib
import logging
import math
import re
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from typing import Any

from apscheduler.events import EVENT_JOB_MODIFIED
from apscheduler.jobstores.memory import MemoryJobStore
from apscheduler.schedulers.background import BackgroundScheduler
from apscheduler.schedulers.base import STATE_PAUSED
from apscheduler.schedulers.blocking import BlockingScheduler
from apscheduler.util import convert_to_datetime

import folkmoot.sync
from folkmoot.core.errors import (
    PASSING,
    ClosedError,
    FolkmootError,
    NotHeld,
    SessionClosed,
    UsageError,
)

logger = logging.getLogger("folkmoot.apscheduler")

LOOK_S = 0.5
"""So often a scheduler is looked at: once it is shut down, another process leads."""
RETRY_S = 1.0
"""Pause before the cluster is asked again for what it could not do."""
ASK_S = 5.0
"""So long the cluster is waited for about a "run now"."""
CLAIMED_MAX = 1000
"""So many jobs that are due together are claimed by one write."""
SLOW_S = 0.25
"""Where that takes longer, they count as due so much later."""
KEPT_S = 400 * 24 * 3600.0
"""So long the last run is known of a job that may be late without a limit: a yearly one, too."""
CLOCKS_S = 3600.0
"""And so much longer than a job may be late: clocks differ."""


def only_one(scheduler: Any, cluster: folkmoot.sync.Cluster, name: str) -> None:
    """Start a scheduler of APScheduler 3, which runs its jobs only while this process leads.

    `name` is that of the election: another one for each application. The next leader does not
    repeat a run, and makes up for one that nobody began, within its `misfire_grace_time`. It knows
    a job by its `id`, or else by its name and trigger. A job that runs while the leadership is lost
    is not stopped: where that matters, it takes a lock of its own, and passes on its fencing token.
    """
    if isinstance(scheduler, BlockingScheduler) and not isinstance(scheduler, BackgroundScheduler):
        raise UsageError(
            f"{scheduler!r} would never return from its start: take a BackgroundScheduler"
        )
    runs = _Runs(cluster.map(f"{name}/runs", float))
    _come_before_jobs(scheduler, runs)
    _come_before_changes(scheduler, runs)
    scheduler.add_listener(lambda event: runs.modified.add(event.job_id), EVENT_JOB_MODIFIED)
    scheduler.start(paused=True)

    def goes_on() -> bool:
        return scheduler.running and not _is_exiting()

    def lead(term: folkmoot.sync.Term[Any]) -> None:
        runs.take_over(term)
        if scheduler.running:
            scheduler.resume()
        try:
            while goes_on() and not term.lost.wait(LOOK_S):
                if _has_shared_store(scheduler):  # another process may have added a job
                    scheduler.wakeup()
        finally:
            if scheduler.running:
                scheduler.pause()

    def campaign() -> None:
        with suppress(ClosedError, SessionClosed):
            while goes_on():
                try:
                    cluster.election(name).run(lead)  # until the scheduler was shut down
                except PASSING:  # from `take_over`
                    time.sleep(RETRY_S)

    threading.Thread(target=campaign, name=f"folkmoot {name}", daemon=True).start()


def _has_shared_store(scheduler: Any) -> bool:
    stores = [*scheduler._jobstores.values()]  # noqa: SLF001
    return not all(isinstance(one, MemoryJobStore) for one in stores)


def _come_before_jobs(scheduler: Any, runs: _Runs) -> None:
    """Have each job claimed as the scheduler takes it from its store.

    APScheduler's events come after a job was begun: there is no public way to come before. And it
    counts a run as made, or deletes the job, whatever its executor raises. So a job that cannot be
    claimed is kept from it, and stays due.
    """
    process_jobs, lookup = scheduler._process_jobs, scheduler._lookup_executor  # noqa: SLF001

    def due_jobs(store: Any, now: datetime) -> Iterator[Any]:
        return runs.claim_each(type(store).get_due_jobs(store, now), now)

    def process_claimed_jobs() -> float | None:
        with scheduler._jobstores_lock:  # noqa: SLF001
            for store in scheduler._jobstores.values():  # noqa: SLF001
                store.get_due_jobs = partial(due_jobs, store)
        runs.was_refused = False
        wait_s: float | None = process_jobs()
        return RETRY_S if runs.was_refused else wait_s

    scheduler._process_jobs = process_claimed_jobs  # noqa: SLF001
    scheduler._lookup_executor = lambda alias: _Executor(lookup(alias), runs)  # noqa: SLF001


def _come_before_changes(scheduler: Any, runs: _Runs) -> None:
    """Have a "run now" announced before it is in a shared store: the leader gets no event of it."""
    modify_job = scheduler.modify_job

    def announce_and_modify(job_id: str, jobstore: str | None = None, **changes: Any) -> Any:
        when = changes.get("next_run_time")
        if when is not None and scheduler.state == STATE_PAUSED and _has_shared_store(scheduler):
            job = scheduler.get_job(job_id, jobstore)
            if job is not None:
                runs.announce(job, convert_to_datetime(when, scheduler.timezone, "next_run_time"))
        return modify_job(job_id, jobstore, **changes)

    scheduler.modify_job = announce_and_modify


class _Runs:
    """When each job was due last, of the times for which it was begun."""

    def __init__(self, last: folkmoot.sync.Map[float]) -> None:
        self._last = last
        self._reign: tuple[folkmoot.sync.Term[Any], dict[str, float]] | None = None
        """With what the leaders before it wrote. Not this one: two jobs may have one key."""
        self.modified: set[str] = set()
        """The ids of the jobs that the application has changed under this leadership."""
        self.claimed: list[datetime] = []
        """The times of the job that `claim_each` has yielded last."""
        self.was_refused = False

    def take_over(self, term: folkmoot.sync.Term[Any]) -> None:
        """This process leads from now on."""
        self._reign, self.modified = (term, dict(self._last.items())), set()

    def announce(self, job: Any, when: datetime) -> None:
        """Say that this time is meant, if it is so soon that it could pass for the last run's."""
        spread_s, now = _spread_s(job), datetime.now(when.tzinfo)  # noqa: TID251 - as APScheduler
        if spread_s and (when - now).total_seconds() < spread_s:
            ttl = min((job.misfire_grace_time or KEPT_S) + spread_s, KEPT_S) + CLOCKS_S
            self._last.set(f"{_key(job)} meant", when.timestamp(), ttl=ttl, timeout=ASK_S)

    def claim_each(self, jobs: list[Any], now: datetime) -> Iterator[Any]:
        """Yield the jobs, each claimed before, up to the first that cannot be."""
        for start in range(0, len(jobs), CLAIMED_MAX):
            try:
                claimed = self._claim(jobs[start : start + CLAIMED_MAX], now)
            except FolkmootError as error:
                logger.warning("job %s is not begun now, and stays due: %s", jobs[start], error)
                self.was_refused = True
                return
            # The executor would take a job that has waited for a slow claim for one that is missed.
            waited = datetime.now(now.tzinfo) - now  # noqa: TID251 - APScheduler goes by it
            late = waited if waited.total_seconds() > SLOW_S else timedelta()
            for job, times in claimed:
                self.claimed = [one + late for one in times]
                yield job

    def _claim(self, jobs: list[Any], now: datetime) -> list[tuple[Any, list[datetime]]]:
        """Return each job with the times for which nobody has run it; note that this process does.

        Raises where this process does not lead.
        """
        if self._reign is None:
            raise NotHeld("this scheduler was resumed, and its process does not lead")
        if _is_exiting():
            raise NotHeld("this process is exiting, and leaves it to the next leader")
        term, before = self._reign
        claimed = [(job, self._times(job, now, before)) for job in jobs]
        if last := {_key(job): times[-1].timestamp() for job, times in claimed if times}:
            late_s = max((job.misfire_grace_time or KEPT_S) + _spread_s(job) for job in jobs)
            ttl = min(late_s, KEPT_S) + CLOCKS_S
            term.check()  # else the write would wait for a new session, through a whole outage
            self._last.set_many(last, ttl=ttl, fence=term)
        return claimed

    def _times(self, job: Any, now: datetime, before: dict[str, float]) -> list[datetime]:
        """Return the times for which a job is due, and no leader before has run it."""
        times, done = job._get_run_times(now), before.get(_key(job), -math.inf)  # noqa: SLF001
        is_close = any(done < one.timestamp() <= done + _spread_s(job) for one in times)
        if is_close and not self._is_meant(job):
            done += _spread_s(job)
        return [one for one in (times[-1:] if job.coalesce else times) if one.timestamp() > done]

    def _is_meant(self, job: Any) -> bool:
        """Whether the application has set the time at which a job is due: "run now"."""
        if job.id in self.modified:
            return True
        meant = self._last.get(f"{_key(job)} meant", timeout=ASK_S)
        return bool(meant == job.next_run_time.timestamp())


class _Executor:
    """Stands for one of the scheduler's, and passes on the runs that are this process's."""

    def __init__(self, executor: Any, runs: _Runs) -> None:
        self._executor = executor
        self._runs = runs

    def submit_job(self, job: Any, run_times: list[datetime]) -> None:
        """Begin a job, unless another process has."""
        if self._runs.claimed:
            self._executor.submit_job(job, self._runs.claimed)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._executor, name)


def _spread_s(job: Any) -> float:
    """Return how much later another process may take the same run to be due: each counts an
    interval from its own start, and draws a jitter of its own.
    """
    interval_s, jitter_s = (
        getattr(job.trigger, name, None) or 0 for name in ("interval_length", "jitter")
    )
    return max(interval_s / 2, jitter_s)


def _is_exiting() -> bool:
    """Whether Python only waits for running jobs to end: its thread pools take no new ones."""
    return bool(getattr(threading, "_SHUTTING_DOWN", False))


def _key(job: Any) -> str:
    """Return what all processes know a job by: an `id` that was not given is random."""
    is_random = re.fullmatch("[0-9a-f]{12}4[0-9a-f]{19}", job.id)
    known_by = f"{job.name} {job.trigger}" if is_random else job.id
    return hashlib.sha256(known_by.encode()).hexdigest()[:32]  # a key's length is limited
