"""When to say again what goes on: ever more seldom, as it may go on for weeks.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from folkmoot.core import lazy_attrs

FIRST_S = 2.0
LONGEST_S = 600.0


@lazy_attrs.define
class Reminder:
    """Due at `at` for the first time, then at intervals that double."""

    at: float
    _interval_s: float = FIRST_S

    @classmethod
    def after_a_while(cls, now: float) -> Reminder:
        """Return one for what is not worth a word if it is over soon."""
        return cls(now + FIRST_S, 2 * FIRST_S)

    def is_due(self, now: float) -> bool:
        """Whether to say it now. If so, the next time is later."""
        if now < self.at:
            return False
        self.at = now + self._interval_s
        self._interval_s = min(2 * self._interval_s, LONGEST_S)
        return True
