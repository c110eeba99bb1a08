"""Reports a one-off job that a standby adds to its own memory, where the leader cannot see it.

The standby does not run the job instead, because every process may add the same one at startup.
"""

from __future__ import annotations

import logging
import threading
from typing import Any

from apscheduler.triggers.date import DateTrigger

from folkmoot.integrations._run_requests import may_be_shared

logger = logging.getLogger("folkmoot.apscheduler")


class StrandedJobs:
    """Logs one warning for each scheduler, about the first such job.

    A job that is added before the election's first result is reported when that result arrives.
    """

    def __init__(self, scheduler: Any) -> None:
        self._scheduler = scheduler
        self._lock = threading.Lock()
        self._leads: bool | None = None
        """Whether this process leads, or None before the election's first result."""
        self._job: str | None = None
        """The name and ID of the job to report, if this process turns out to be a standby."""
        self._has_reported = False

    def job_added(self, event: Any) -> None:
        """Handle APScheduler's EVENT_JOB_ADDED."""
        store = self._scheduler._jobstores[event.jobstore]  # noqa: SLF001
        job = None if may_be_shared(store) else store.lookup_job(event.job_id)
        if job is not None and isinstance(job.trigger, DateTrigger):
            with self._lock:
                self._job = self._job or f"{job.name!r} (id {job.id!r})"
                self._judge()

    def set_role(self, *, leads: bool) -> None:
        """Record whether this process leads."""
        with self._lock:
            self._leads = leads
            self._judge()

    def _judge(self) -> None:
        if self._leads is None or self._job is None:
            return
        if not (self._leads or self._has_reported):
            self._has_reported = True
            logger.warning(
                "the one-off job %s may never run, because it is only in the memory of this "
                "process, which does not lead. Use a shared job store, such as SQLAlchemyJobStore, "
                "or a Folkmoot queue. If every process adds the job at startup, add it before "
                "only_one(). Further such jobs are not reported",
                self._job,
            )
        self._job = None
