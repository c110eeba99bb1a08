"""Times at which a schedule's job is due: by a cron expression, or every so many seconds."""

from __future__ import annotations

import time
from datetime import UTC, datetime, tzinfo
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import anyio

from folkmoot.api.surroundings import SURROUNDINGS
from folkmoot.core.errors import UsageError
from folkmoot.core.types import Duration, seconds

_MACROS = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}


class _Clock:
    """The time of day; in a simulation, its own."""

    @staticmethod
    def now() -> float:
        """Return seconds of UTC since 1970."""
        wall = time.time  # noqa: TID251 - a schedule is about the time of day
        return wall() if SURROUNDINGS.get() is None else anyio.current_time()


class Every(_Clock):
    """Every so many seconds: all processes mean the same moments."""

    def __init__(self, interval: Duration) -> None:
        self._interval_s = seconds(interval, "every")
        if self._interval_s < 0.001:
            raise UsageError(f"every={interval!r}: a millisecond or more is needed")

    def after(self, moment: float) -> float:
        """Return the first occurrence after a moment."""
        return (moment // self._interval_s + 1) * self._interval_s

    def last(self, moment: float) -> float:
        """Return the last occurrence up to a moment."""
        return moment // self._interval_s * self._interval_s


class Cron(_Clock):
    """By a cron expression, "0 3 * * *", in a time zone."""

    def __init__(self, expression: object, timezone: str | tzinfo = "UTC") -> None:
        from cronsim import CronSim, CronSimError  # lazy: most programs use no cron expression

        if not isinstance(expression, str):
            raise UsageError(f"cron={expression!r} is not a string: for an interval, pass every=")
        expression = _MACROS.get(expression.strip().lower(), expression)
        try:
            timezone = getattr(timezone, "zone", None) or timezone  # pytz's offsets are fixed
            if not isinstance(timezone, tzinfo):
                timezone = UTC if timezone == "UTC" else ZoneInfo(timezone)
            self._zone = timezone
            CronSim(expression, datetime.fromtimestamp(0, self._zone))
        except (ZoneInfoNotFoundError, ValueError, TypeError, OSError) as error:
            raise UsageError(f"timezone={timezone!r} is not known here: {error}") from error
        except CronSimError as error:
            raise UsageError(
                f"{expression!r} is not a cron expression ({error}): use five or six fields, "
                "such as '0 3 * * *'"
            ) from error
        self._expression = expression
        self._make = CronSim
        self.after(0)  # refuse now what is never due, not when the schedule runs

    def after(self, moment: float) -> float:
        """Return the first occurrence after a moment."""
        return self._next(moment, reverse=False)

    def last(self, moment: float) -> float:
        """Return the last occurrence up to a moment."""
        return self._next(moment // 1 + 1, reverse=True)

    def _next(self, moment: float, *, reverse: bool) -> float:
        begin = datetime.fromtimestamp(moment, self._zone)
        if reverse and begin.fold:  # later times of day have been there already
            repeated_s = begin.timestamp() - begin.replace(fold=0).timestamp()
            begin = datetime.fromtimestamp(moment + repeated_s, self._zone)
        for found in self._make(self._expression, begin, reverse=reverse):
            # In the hour that is repeated when clocks are put back, a later time may be past.
            if found.timestamp() < moment if reverse else found.timestamp() > moment:
                return found.timestamp()
        raise UsageError(f"{self._expression!r} is never due: no date fits all of its fields")
