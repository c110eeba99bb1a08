"""Totals and maxima over the last few minutes.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable

RECENT_S = 300
"""The length of the window that a server's status calls "recent"."""
_SLOT_S = 10


class RecentValues:
    """Combines the values of the last RECENT_S seconds, to within one slot, in bounded memory.

    One thread may add values while another reads the result.
    """

    def __init__(self, combine: Callable[[Iterable[float]], float]) -> None:
        """`combine` is `sum` or `max`."""
        self._combine = combine
        self._slots = deque[tuple[float, float]](maxlen=RECENT_S // _SLOT_S + 1)
        """The time of each slot's first value, and its combined values."""

    def add(self, value: float, now: float) -> None:
        """Record a value, which must not be negative."""
        if self._slots and now - self._slots[-1][0] < _SLOT_S:
            began, earlier = self._slots[-1]
            self._slots[-1] = began, self._combine((earlier, value))
        else:
            self._slots.append((now, value))

    def result(self, now: float) -> float:
        """Return the combination of the recent values, or 0 if there are none."""
        slots = tuple(self._slots)
        return self._combine([0, *(value for began, value in slots if now - began < RECENT_S)])
