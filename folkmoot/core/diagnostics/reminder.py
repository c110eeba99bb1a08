"""Exponential backoff for repeated warnings about a condition that may last for weeks.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from folkmoot.core import lazy_attrs

FIRST_S = 2.0
LONGEST_S = 600.0


@lazy_attrs.define
class Reminder:
    """A timer that is first due at `at`, and then at intervals that double up to LONGEST_S."""

    at: float
    _interval_s: float = FIRST_S

    @classmethod
    def after_a_while(cls, now: float) -> Reminder:
        """Return a reminder with an initial delay, so that a brief problem is never logged."""
        return cls(now + FIRST_S, 2 * FIRST_S)

    def is_due(self, now: float) -> bool:
        """Return whether to warn now. If so, also schedule the next warning."""
        if now < self.at:
            return False
        self.at = now + self._interval_s
        self._interval_s = min(2 * self._interval_s, LONGEST_S)
        return True
