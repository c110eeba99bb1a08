"""The findings of `folkmoot doctor` about queues and schedules, for one viewer of the console.

The rules are in `server/reports/queues.py`. They need an administrator's requests, so this module
runs them with the server's own rights, and returns only the findings that the viewer may read.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import Any

import anyio

from folkmoot.core.state.access.policy import LOCAL
from folkmoot.server.admin.questions import Caller, Conversation
from folkmoot.server.reports.problems import Finding
from folkmoot.server.reports.queues import job_findings, judge_jobs, queue_summary, shortlist

TIMEOUT_S = 2.0
REST_FACTOR, REST_MAX_S = 20, 30.0
"""A survey is reused for this many times its own duration, up to the maximum. Many queues thus make
the overview older, instead of making the server busier.
"""


class JobSurvey:
    """The findings about all queues and schedules, cached and shared between viewers."""

    def __init__(self) -> None:
        self._found: list[Finding] = []
        self._due_at = -math.inf
        self._surveying = anyio.Lock()

    async def look(self, viewer: Conversation) -> list[Finding]:
        """Return the worst findings about the resources that the viewer may read."""
        async with self._surveying:
            if (started_at := anyio.current_time()) >= self._due_at:
                with Conversation(viewer.server, Caller(LOCAL), TIMEOUT_S) as own:
                    self._found = await job_findings(own.ask, await queue_summary(own.ask))
                now = anyio.current_time()
                self._due_at = now + min(REST_FACTOR * (now - started_at), REST_MAX_S)
        return shortlist(_readable(viewer, self._found))


async def add_findings(viewer: Conversation, rows: Sequence[dict[str, Any]]) -> None:
    """Give each row of a list the findings about the resource that it names."""
    replica, names = viewer.server.replica, {row["name"] for row in rows}
    with Conversation(viewer.server, Caller(LOCAL), TIMEOUT_S) as own:
        await own.ask("count_queues")
        census, now_ms = replica.multiplexer.queues, replica.local.estimated_log_time()
        queues = {name: census.figures_of(name, now_ms) for name in names}
        flagged = {
            flag: {name: found[name] for name in names if name in found}
            for flag, found in census.flagged.items()
        }
        findings = _readable(viewer, await judge_jobs(own.ask, queues, flagged))
    for row in rows:
        row["findings"] = [as_row(one) for one in findings if row["name"] in one.resources]


def as_row(finding: Finding) -> dict[str, object]:
    """Return a finding as the page expects it."""
    return finding._asdict() | {"state": finding.state.name}


def _readable(viewer: Conversation, findings: Iterable[Finding]) -> list[Finding]:
    return [one for one in findings if all(viewer.may("read", name) for name in one.resources)]
