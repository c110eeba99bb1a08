"""Tells a new APScheduler leader which of its overdue runs an earlier leader has started.

A job in a standby's own store stays due, but the claim of a run expires soon after its grace time.
This second record lasts until the job's next run. It suppresses only reports of missed runs.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from datetime import datetime
from typing import Any
from zlib import crc32

from folkmoot.integrations._run_requests import spread_s

CLOCKS_S = 3600.0
"""Extra seconds to keep each record, to allow for clock skew."""


class StartedRuns:
    """The first and last due time of each job's latest unbroken series of runs, during one term.

    They are stored negated among the claims, so that no release reports them as future claims.
    """

    def __init__(self, stored: dict[str, float], now: float, key: Callable[[Any], str]) -> None:
        self._stored, self._elected_at, self._key = stored, now, key
        self.series: dict[str, tuple[float, float]] = {}
        """The series that this leader has begun or continued, by job ID."""
        self.unsaved: deque[tuple[dict[str, float], float]] = deque()
        """The records that have yet to be written, with the seconds that they are needed for."""

    def remove_from(self, job: Any, times: list[datetime], now: datetime) -> list[datetime]:
        """Return the times, without those that were started earlier and are too late to run now."""
        first, last = self._stored_series(job)
        overdue = min(self._elected_at, now.timestamp()) - (job.misfire_grace_time or math.inf)
        start, end = first - spread_s(job), last + spread_s(job)
        return [
            one for one in times if not start <= (due := one.timestamp()) <= end or due >= overdue
        ]

    def add(self, job: Any, times: list[datetime], now: datetime) -> None:
        """Note that the executor has accepted these runs. Does no I/O."""
        first, last = self.series.get(job.id) or self._stored_series(job)
        previous, due = datetime.fromtimestamp(last, times[0].tzinfo), times[0].timestamp()
        expected = job.trigger.get_next_fire_time(previous, now) if last else None
        if not (expected and last < due <= expected.timestamp() + spread_s(job)):
            first = due
        last = times[-1].timestamp()
        self.series[job.id] = first, last
        following = job.trigger.get_next_fire_time(times[-1], now)
        gap_s = following.timestamp() - now.timestamp() if following else 0
        if job.misfire_grace_time and gap_s > CLOCKS_S:  # otherwise the claim lasts long enough
            records = dict(zip(self._keys(job), (-first, -last), strict=True))
            self.unsaved.append((records, gap_s + spread_s(job)))

    def _stored_series(self, job: Any) -> tuple[float, float]:
        """Return the series of earlier leaders, or zeros if it is missing or in the future."""
        first, last = (-self._stored.get(key, 0) for key in self._keys(job))
        return (first, last) if first and last <= self._elected_at else (0, 0)

    def _keys(self, job: Any) -> tuple[str, str]:
        prefix = f"{self._key(job)}/{crc32(str(job.trigger).encode()):x}"
        return f"{prefix}/first", f"{prefix}/last"
