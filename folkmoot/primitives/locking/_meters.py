"""Counts a rate limiter's permits against each limit that its callers use.

Pure: no I/O, no clock, no randomness.

Callers can carry different limits, as old and new code do during a deployment. Every permit counts
against all limits of its *kind*, and a call is admitted only if its own limit has room. Rates are
one kind, and quotas with windows of one length are another. Below `KINDS_LEVEL`, all limits are of
one kind, which is given as None.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import attrs

from folkmoot.core import lazy_attrs

if TYPE_CHECKING:
    from fractions import Fraction

SCALE = 1000
"""Microseconds per millisecond. Counting in microseconds allows rates above 1,000 per second."""
LONGEST = 1 << 58
"""The longest possible wait in microseconds, about 9,000 years."""
KINDS_LEVEL = 10
"""From this feature level, kinds of limits count apart, and rates share a ceiling."""
RATES = ""
"""The kind of all rates."""


def kind_of(quota: str) -> str:
    """Return the kind of a quota's meter, which omits the time zone, or `RATES` for ""."""
    return quota.partition(" ")[0]


@lazy_attrs.frozen
class Moment:
    """The time of a command, in milliseconds."""

    log: int
    unix: int


@lazy_attrs.define
class Rate:
    """A rate, and the permits counted against it. `per` is in microseconds."""

    rate: int
    per: int
    burst: int
    next: int
    """The log time in microseconds by which the permits counted so far will have accrued."""

    @property
    def speed(self) -> Fraction:
        """The permits that accrue in a microsecond."""
        from fractions import Fraction  # would slow down the start of every client

        return Fraction(self.rate, self.per)

    def used(self, now: Moment) -> int:
        """Return the number of permits that have not accrued again."""
        return -(-max(0, self.next - now.log * SCALE) * self.rate // self.per)

    def accrual(self, count: int) -> int:
        """Return the microseconds in which permits accrue."""
        return count * self.per // self.rate

    def due_ms(self, count: int) -> int:
        """Return the log time from which `count` more permits can have been issued."""
        return max(0, -(-(self.next + self.accrual(count) - self.accrual(self.burst)) // SCALE))


@lazy_attrs.define
class Bucket(Rate):
    """A rate that was in effect until another limit replaced it."""

    since: int
    """The Unix time at which it was replaced."""
    until: int
    """The log time at which it is forgotten: its callers have then been away for a whole refill."""

    @classmethod
    def replaced(cls, now: Moment, rate: Rate) -> Bucket:
        """Return the meter of a rate that is no longer in use from now on."""
        until = -(-max(now.log * SCALE + rate.accrual(rate.burst), rate.next) // SCALE)
        return cls(rate.rate, rate.per, rate.burst, rate.next, now.unix, until)

    def charge(self, now: Moment, count: int) -> None:
        """Count permits that another limit has admitted. They can empty the bucket, but no more."""
        start = now.log * SCALE
        charged = max(self.next, start) + self.accrual(count)
        self.next = max(self.next, min(charged, start + self.accrual(self.burst)))

    def remaining_ms(self, now: Moment) -> int:
        """Return how much longer it is needed."""
        return self.until - now.log


@lazy_attrs.define
class Window:
    """The permits issued in one window of a quota. Times are Unix times."""

    start: int
    end: int
    since: int
    """When it began to count."""
    count: int

    def used(self, now: Moment) -> int:
        """Return the number of permits issued, or 0 if the window is over."""
        return self.count if self.remaining_ms(now) > 0 else 0

    def charge(self, now: Moment, count: int) -> None:
        """Count permits."""
        self.count += count

    def remaining_ms(self, now: Moment) -> int:
        """Return the time until the window ends.

        It is also over if the clock has been set back by more than its length, because a window
        that a wrong clock began could otherwise last for years.
        """
        return self.end - now.unix if now.unix >= 2 * self.start - self.end else 0


Meter = Bucket | Window
METERS_MAX = 8
"""The most quotas that count at once, and the most former rates.

A rate can be forgotten, because the ceiling still counts its permits. From `KINDS_LEVEL`, a further
quota is refused instead.
"""


def _kind(name: str, meter: Meter) -> str:
    return RATES if isinstance(meter, Bucket) else kind_of(name)


class Meters(dict[str, Meter]):
    """A limiter's quota windows and former rates, by the name of their limit."""

    __slots__ = ()

    def add(self, now: Moment, name: str, meter: Meter, kind: str | None) -> None:
        """Add a meter. If there are too many, forget the one that has counted least.

        Rates and quotas each have their own room, unless `kind` is None.
        """
        self.pop(name, None)
        rivals = [other for other, one in self.items() if kind is None or type(one) is type(meter)]
        if len(rivals) >= METERS_MAX:
            del self[min(rivals, key=lambda other: self[other].used(now))]
        self[name] = meter

    def has_room_for_quota(self, now: Moment, name: str) -> bool:
        """Return whether a quota can count without the loss of another's count."""
        others = (one for other, one in self.items() if other != name and isinstance(one, Window))
        return sum(one.used(now) > 0 for one in others) < METERS_MAX

    def kinds(self, now: Moment) -> set[str]:
        """Return the kinds of the limits that are still counted."""
        return {_kind(name, one) for name, one in self.items() if one.remaining_ms(now) > 0}

    def of_kind(self, kind: str | None) -> list[Meter]:
        """Return the meters that count the permits of a kind of limit."""
        return [one for name, one in self.items() if kind in (None, _kind(name, one))]

    def used_since(self, now: Moment, kind: str | None, start: int = 0) -> int:
        """Return the highest count among a kind's meters that began at or after a Unix time."""
        return max((one.used(now) for one in self.of_kind(kind) if one.since >= start), default=0)

    def used_of_rates(self, now: Moment) -> Fraction | int:
        """Return the highest count among the rates, including a permit that has partly accrued."""
        buckets = (one for one in self.values() if isinstance(one, Bucket))
        counts = (max(0, one.next - now.log * SCALE) * one.speed for one in buckets)
        return max(counts, default=0)

    def prune(self, now: Moment) -> int | None:
        """Forget the meters that are over. Return the time until the next one is, if any remain."""
        for name in [name for name, one in self.items() if one.remaining_ms(now) <= 0]:
            del self[name]
        return min((one.remaining_ms(now) for one in self.values()), default=None)

    def snapshot(self) -> list[Any]:
        """Return the meters as plain data."""
        return [[name, *attrs.astuple(meter)] for name, meter in self.items()]

    def restore(self, rows: list[Any]) -> None:
        """Load the result of `snapshot()`."""
        for name, *fields in rows:
            self[name] = (Window if len(fields) == len(attrs.fields(Window)) else Bucket)(*fields)
