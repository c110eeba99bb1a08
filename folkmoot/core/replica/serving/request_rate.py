"""Measures how many requests a session has recently sent over its connection.

Pure: no I/O, no clock, no randomness. The counts are local to one server, and need no timer.
"""

from __future__ import annotations

PERIOD_S = 5.0
"""A rate is the average over the previous period and the elapsed part of the current one."""
SPAN_MIN_S = 1.0
"""The shortest time to average over, so that a session's first request is not a huge rate."""


class RequestRate:
    """Counts requests in two consecutive periods."""

    __slots__ = ("_current", "_period_ends_at", "_previous", "_started_at")

    def __init__(self, now: float = 0.0) -> None:
        self._started_at = now
        self._period_ends_at = now + PERIOD_S
        self._current = self._previous = 0

    def add(self, count: int, now: float) -> None:
        """Count requests that have just arrived."""
        if now >= self._period_ends_at:
            skipped = (now - self._period_ends_at) // PERIOD_S
            self._previous, self._current = 0 if skipped else self._current, 0
            self._period_ends_at += (skipped + 1) * PERIOD_S
        self._current += count

    def per_second(self, now: float) -> float:
        """Return the recent number of requests per second."""
        self.add(0, now)
        since = max(self._started_at, self._period_ends_at - 2 * PERIOD_S)
        return (self._previous + self._current) / max(now - since, SPAN_MIN_S)
