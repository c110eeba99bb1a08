"""Logs the jobs and messages that queues and topics delete or pile up, without flooding the log.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable
from typing import ClassVar

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.trace import TraceEvent
from folkmoot.core.state.journal import BACKLOG, DEAD_PILE, DROPPED, EXPIRED_JOB

INTERVAL_S = 10.0


@lazy_attrs.frozen
class DeadLettersDropped(TraceEvent):
    """A queue has deleted its oldest dead letters."""

    severity: ClassVar[str] = "warning"
    queue: str
    count: int

    def __str__(self) -> str:
        return (
            f"queue {self.queue!r} deleted {self.count} of its oldest dead letters to stay within "
            "its limit: retry or discard the others with `folkmoot queue dead`, or raise the "
            "dead_letters setting with `folkmoot configure`"
        )


@lazy_attrs.frozen
class JobsExpired(TraceEvent):
    """A queue has deleted jobs that did not start in time."""

    severity: ClassVar[str] = "warning"
    queue: str
    count: int

    def __str__(self) -> str:
        return (
            f"queue {self.queue!r} deleted {self.count} job(s) that expired before they started: "
            "`folkmoot queue status` shows why jobs wait"
        )


@lazy_attrs.frozen
class DeadLettersPileUp(TraceEvent):
    """A queue's dead letters approach the number at which it refuses new jobs."""

    severity: ClassVar[str] = "warning"
    queue: str
    count: int

    def __str__(self) -> str:
        return (
            f"queue {self.queue!r} has at least 10,000 dead letters, of which {self.count} are "
            "new, and refuses new jobs at 100,000: retry or discard them with `folkmoot queue dead`"
        )


@lazy_attrs.frozen
class BacklogGrows(TraceEvent):
    """A cursor's backlog approaches the size at which its topic refuses new messages."""

    severity: ClassVar[str] = "warning"
    topic: str

    def __str__(self) -> str:
        return (
            f"a cursor of topic {self.topic!r} is far behind, and publish() will be refused once "
            "its backlog is full: run its consumer, or delete the cursor if it is abandoned; "
            "`folkmoot doctor` names it"
        )


_EVENTS: dict[str, Callable[[str, int], TraceEvent]] = {
    DROPPED: DeadLettersDropped,
    EXPIRED_JOB: JobsExpired,
    DEAD_PILE: DeadLettersPileUp,
    BACKLOG: lambda topic, _: BacklogGrows(topic),
}


class DropLog:
    """Limits the rate of these log messages.

    The first job is logged immediately. Later ones are summed for each queue, and logged at most
    once per INTERVAL_S.
    """

    def __init__(self) -> None:
        self.unreported = Counter[tuple[str, str]]()
        """The number of jobs that have not been logged yet, by kind of note and queue name."""
        self._quiet_until = -math.inf

    def due(self, now: float) -> list[TraceEvent]:
        """Return the events to log now."""
        if not self.unreported or now < self._quiet_until:
            return []
        events = [_EVENTS[kind](name, count) for (kind, name), count in self.unreported.items()]
        self.unreported.clear()
        self._quiet_until = now + INTERVAL_S
        return events
