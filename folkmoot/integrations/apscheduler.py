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
from datetime import datetime
from functools import partial
from typing import Any

import folkmoot.sync
from folkmoot.core.errors import PASSING, ClosedError, FolkmootError, NotHeld

logger = logging.getLogger("folkmoot.apscheduler")

LOOK_S = 0.5
"""So often a scheduler is looked at: once it is shut down, another process leads."""
RETRY_S = 1.0
"""Pause before the cluster is asked again for what it could not do."""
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
    runs = _Runs(cluster.map(f"{name}/runs", float))
    _come_before_jobs(scheduler, runs)
    scheduler.start(paused=True)

    def lead(term: folkmoot.sync.Term[Any]) -> None:
        runs.take_over(term)
        if scheduler.running:
            scheduler.resume()
        try:
            while scheduler.running and not term.lost.wait(LOOK_S):
                pass
        finally:
            if scheduler.running:
                scheduler.pause()

    def campaign() -> None:
        with suppress(ClosedError):
            while scheduler.running:
                try:
                    cluster.election(name).run(lead)  # until the scheduler was shut down
                except PASSING:  # from `take_over`
                    time.sleep(RETRY_S)

    threading.Thread(target=campaign, name=f"folkmoot {name}", daemon=True).start()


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


class _Runs:
    """When each job was due last, of the times for which it was begun."""

    def __init__(self, last: folkmoot.sync.Map[float]) -> None:
        self._last = last
        self._reign: tuple[folkmoot.sync.Term[Any], dict[str, float]] | None = None
        """With what the leaders before it wrote. Not this one: two jobs may have one key."""
        self.claimed: list[datetime] = []
        """The times of the job that `claim_each` has yielded last."""
        self.was_refused = False

    def take_over(self, term: folkmoot.sync.Term[Any]) -> None:
        """This process leads from now on."""
        self._reign = term, dict(self._last.items())

    def claim_each(self, jobs: list[Any], now: datetime) -> Iterator[Any]:
        """Yield the jobs, each claimed just before, up to the first that cannot be."""
        for job in jobs:
            times = job._get_run_times(now)  # noqa: SLF001
            try:
                self.claimed = self._claim(job, times[-1:] if job.coalesce else times)
            except FolkmootError as error:
                logger.warning("job %s is not begun now, and stays due: %s", job, error)
                self.was_refused = True
                return
            yield job

    def _claim(self, job: Any, times: list[datetime]) -> list[datetime]:
        """Return the times for which nobody has run a job, and note that this process does.

        Raises where this process does not lead.
        """
        if self._reign is None:
            raise NotHeld("this scheduler was resumed, and its process does not lead")
        (term, before), key = self._reign, _key(job)
        # Each process counts an interval from its own start, and draws a jitter of its own.
        interval_s, jitter_s = (
            getattr(job.trigger, name, None) or 0 for name in ("interval_length", "jitter")
        )
        done = before.get(key, -math.inf) + max(interval_s / 2, jitter_s)
        times = [one for one in times if one.timestamp() > done]
        if times:
            ttl = min(job.misfire_grace_time or KEPT_S, KEPT_S) + CLOCKS_S
            self._last.set(key, times[-1].timestamp(), ttl=ttl, fence=term)
        return times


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


def _key(job: Any) -> str:
    """Return what all processes know a job by: an `id` that was not given is random."""
    is_random = re.fullmatch("[0-9a-f]{12}4[0-9a-f]{19}", job.id)
    known_by = f"{job.name} {job.trigger}" if is_random else job.id
    return hashlib.sha256(known_by.encode()).hexdigest()[:32]  # a key's length is limited
