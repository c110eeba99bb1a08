"""The calendar days and months of a time zone, for quotas.

Servers have no time zone database in common, so the client sends the boundaries around its own
time, and the servers pick the window that contains theirs.
"""

from __future__ import annotations

from datetime import date, datetime, timedelta, tzinfo
from functools import lru_cache

from folkmoot.api.occurrences import Clock, zone_of
from folkmoot.core.errors import UsageError

UNITS = "day", "month"


class Calendar:
    """The days or months of a time zone."""

    def __init__(self, unit: str, timezone: str | tzinfo) -> None:
        if unit not in UNITS:
            raise UsageError(f"window={unit!r}: expected 'day', 'month' or a number of seconds")
        self._unit, self._zone = unit, zone_of(timezone)

    @property
    def name(self) -> str:
        """The value of the limiter's `calendar` setting, such as "day Europe/Berlin"."""
        return f"{self._unit} {self._zone}"

    def boundaries(self) -> list[int]:
        """Return the Unix times in ms that enclose the last, present and next window."""
        today = datetime.fromtimestamp(Clock.now(), self._zone).date()
        days = _first_days(self._unit, today)
        starts = (datetime(day.year, day.month, day.day, tzinfo=self._zone) for day in days)
        # A simulation begins in 1970, and the servers accept no earlier time.
        return [max(0, round(start.timestamp() * 1000)) for start in starts]


@lru_cache(maxsize=8)
def _first_days(unit: str, today: date) -> list[date]:
    if unit == "day":
        return [today + timedelta(days=step) for step in range(-1, 3)]
    months = (divmod(today.year * 12 + today.month - 1 + step, 12) for step in range(-1, 3))
    return [date(year, month + 1, 1) for year, month in months]
