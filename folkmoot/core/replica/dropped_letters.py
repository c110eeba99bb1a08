"""Logs the dead letters that queues delete, without flooding the log.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

import math
from collections import Counter
from typing import ClassVar

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.trace import TraceEvent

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


class DropLog:
    """Limits the rate of log messages about dead letters that queues have deleted.

    The first deletion is logged immediately. Later ones are summed for each queue, and logged at
    most once per INTERVAL_S.
    """

    def __init__(self) -> None:
        self.unreported = Counter[str]()
        """The number of deletions that have not been logged yet, by queue name."""
        self._quiet_until = -math.inf

    def due(self, now: float) -> list[DeadLettersDropped]:
        """Return the events to log now."""
        if not self.unreported or now < self._quiet_until:
            return []
        events = [DeadLettersDropped(*item) for item in self.unreported.items()]
        self.unreported.clear()
        self._quiet_until = now + INTERVAL_S
        return events
