"""An index of the requests that wait for a counter's value to enter a range.

Pure: no I/O, no clock, no randomness.

The index is part of the counter's replicated state. It finds the waiters that a new value
satisfies, and the counter notifies them. A change does not scan all waiters, because one client
with many requests could then slow down every server.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heappop, heappush
from operator import attrgetter, itemgetter

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import LimitExceeded
from folkmoot.primitives.base.waiting_machine import WaitList

RANGES_MAX = 100
"""The maximum number of distinct two-sided ranges, each of which is checked at every change.

Waiters with the same range count once. Ranges of a single value, or that reach one of the counter's
bounds, do not count.
"""
_SMALL = 64


@lazy_attrs.define(eq=False)
class RangeWaiter:
    """A session's request to wait until the value is between `at_least` and `at_most`."""

    session: int
    request: int
    at_least: int
    at_most: int
    since: int
    """The log time at which the wait began, in milliseconds."""


_fields = attrgetter(*(field.name for field in attrs.fields(RangeWaiter)))

_Ordered = tuple[int, int, RangeWaiter]
"""An index entry: (sort key derived from a bound, arrival number, waiter)."""


class Waiters(WaitList[RangeWaiter]):
    """A counter's waiting requests, indexed by range. `low` and `high` are the counter's bounds.

    - The current value satisfies none of the requests.
    - Each request is in `all` and in one index: `_exact` if its range is a single value, else the
      heap `_rising` if the range reaches `high`, else the heap `_falling` if it reaches `low`, and
      otherwise `_between`.

    Withdrawn requests stay in the first three indexes. `add` rebuilds the indexes when such entries
    could outnumber the waiting requests by more than `_SMALL`.
    """

    __slots__ = (
        "_between",
        "_exact",
        "_falling",
        "_high",
        "_low",
        "_numbered",
        "_rising",
        "on_change",
    )

    _between: dict[tuple[int, int], dict[tuple[int, int], _Ordered]]
    _exact: dict[int, list[_Ordered]]
    _falling: list[_Ordered]
    _rising: list[_Ordered]

    def __init__(self, low: int, high: int) -> None:
        super().__init__()
        self.on_change: Callable[[int], None] | None = None
        """Called with each session whose number of requests may have changed."""
        self._low, self._high = low, high
        self._reindex()

    def set_bounds(self, low: int, high: int) -> None:
        """Reindex the waiters after the counter's bounds have changed."""
        self._low, self._high = low, high
        self._reindex()

    def snapshot(self) -> list[object]:
        """Return the fields of each request, in order."""
        return list(map(_fields, self.all.values()))

    def check_range(self, waiter: RangeWaiter) -> None:
        """Raise LimitExceeded if the waiter would add a two-sided range beyond `RANGES_MAX`."""
        if (
            len(self._between) >= RANGES_MAX
            and self._has_two_bounds(waiter)
            and (waiter.at_least, waiter.at_most) not in self._between
        ):
            raise LimitExceeded(
                f"{RANGES_MAX} other ranges with two bounds are waited for already: wait for one "
                "bound, or for one value"
            )

    def add(self, session: int, request: int, wanted: RangeWaiter) -> None:
        """Add a request that the present value does not satisfy."""
        if self._numbered > 2 * len(self.all) + _SMALL:
            self._reindex()
        super().add(session, request, wanted)
        self._place(wanted)
        if self.on_change is not None:
            self.on_change(session)

    def remove(self, session: int, request: int) -> RangeWaiter | None:
        """Remove a request and return its waiter, or None if the request is not waiting."""
        waiter = super().remove(session, request)
        if self.on_change is not None:
            self.on_change(session)
        if waiter is not None and self._has_two_bounds(waiter):
            span = waiter.at_least, waiter.at_most
            del self._between[span][session, request]
            if not self._between[span]:
                del self._between[span]
        return waiter

    def take(self, value: int) -> list[RangeWaiter]:
        """Return the waiters that a new value satisfies, in arrival order.

        The caller must then `remove` each of them.
        """
        if not self.all:
            return []
        found: list[_Ordered] = self._exact.pop(value, [])
        while self._rising and self._rising[0][0] <= value:
            found.append(heappop(self._rising))
        while self._falling and -self._falling[0][0] >= value:
            found.append(heappop(self._falling))
        for (low, high), waiting in self._between.items():
            if low <= value <= high:
                found += waiting.values()
        return [one[2] for one in sorted(found, key=itemgetter(1)) if self._waits(one[2])]

    def _waits(self, waiter: RangeWaiter) -> bool:
        return self.all.get((waiter.session, waiter.request)) is waiter

    def _has_two_bounds(self, waiter: RangeWaiter) -> bool:
        return self._low < waiter.at_least < waiter.at_most < self._high

    def _reindex(self) -> None:
        """Rebuild the indexes from the waiting requests, dropping the withdrawn ones."""
        self._numbered = 0
        self._rising = []
        self._falling = []
        self._exact = {}
        self._between = {}
        for waiter in self.all.values():
            self._place(waiter)

    def _place(self, waiter: RangeWaiter) -> None:
        self._numbered += 1
        low, high = waiter.at_least, waiter.at_most
        if low == high:
            self._exact.setdefault(low, []).append((low, self._numbered, waiter))
        elif high >= self._high:
            heappush(self._rising, (low, self._numbered, waiter))
        elif low <= self._low:
            heappush(self._falling, (-high, self._numbered, waiter))
        else:
            waiting = self._between.setdefault((low, high), {})
            waiting[waiter.session, waiter.request] = low, self._numbered, waiter
