"""Refuses a one-off job that would exist only in one process's memory.

A standby would never run it, and a leader would lose it in a failover. The leader refuses it too,
so that the outcome does not depend on which web worker handles a request.
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

from apscheduler.executors.base import run_job
from apscheduler.triggers.cron import CronTrigger
from apscheduler.triggers.date import DateTrigger

from folkmoot import UsageError
from folkmoot.integrations._run_requests import may_be_shared
from folkmoot.runtime.stacks import local_of, own_stack

_LONG_AGO = datetime(2000, 1, 1, tzinfo=UTC)


def refuse_one_off_jobs(scheduler: Any) -> None:
    """Check each job that is added or gets another trigger after the scheduler has started."""
    add, modify = scheduler._real_add_job, scheduler.modify_job  # noqa: SLF001

    def checked_add(job: Any, alias: str, replace_existing: bool) -> None:
        _check(scheduler, job, alias, job.trigger)
        add(job, alias, replace_existing)

    def checked_modify(job_id: str, jobstore: str | None = None, **changes: Any) -> Any:
        if "trigger" in changes:
            with scheduler._jobstores_lock:  # noqa: SLF001
                job, alias = scheduler._lookup_job(job_id, jobstore)  # noqa: SLF001
            _check(scheduler, job, alias, changes["trigger"])
        return modify(job_id, jobstore, **changes)

    scheduler._real_add_job, scheduler.modify_job = checked_add, checked_modify  # noqa: SLF001


def _check(scheduler: Any, job: Any, alias: str, trigger: object) -> None:
    is_private = not may_be_shared(scheduler._jobstores.get(alias))  # noqa: SLF001
    is_late_one_off = scheduler.running and _fires_once(trigger)
    if is_late_one_off and is_private and not _is_in_job_of(scheduler):
        raise UsageError(
            f"the one-off job {job.name!r} would exist only in this process, and never run "
            "unless it leads: use a queue's put(delay=), or a shared job store such as "
            "SQLAlchemyJobStore. If every process adds it at startup, add it before only_one()"
        )


def _fires_once(trigger: object) -> bool:
    """Return whether a trigger names one instant, which the last run of a series does not."""
    if not isinstance(trigger, CronTrigger):
        return isinstance(trigger, DateTrigger)
    first = trigger.get_next_fire_time(None, _LONG_AGO)
    return first is not None and trigger.get_next_fire_time(first, first) is None


def _is_in_job_of(scheduler: Any) -> bool:
    """Return whether the caller is one of the scheduler's running jobs."""
    jobs = (local_of(frame, "job") for frame in own_stack() if frame.f_code is run_job.__code__)
    return any(job._scheduler is scheduler for job in jobs)  # noqa: SLF001
