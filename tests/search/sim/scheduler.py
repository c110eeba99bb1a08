"""Virtual time: a heap of events, timers that can be moved, and clocks that run at their own rate.

Nothing here is random and nothing sleeps. Events of equal time happen in the order in which they
were scheduled.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Generator
from typing import Any, TypeVar

R = TypeVar("R")
NEVER = float("inf")
_SAME_TIME_MAX = 20_000
"""This many events at one instant fail the run as a busy loop."""
_EVENTS_MAX, _EVENTS_PER_S_MAX = 20_000, 5_000
"""The event budget of a run: a base, plus an amount for each simulated second. Exceeding it
indicates a message storm (bug B11). A typical run uses a tenth, and the busiest a quarter.
"""


class Scheduler:
    """The queue of future events. `now` is the true time, which no simulated program can see."""

    def __init__(self) -> None:
        self.now = 0.0
        self.events = 0
        self.after_event: Callable[[], None] | None = None
        self._heap: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self._number = 0
        self._same_time = 0

    def at(self, when: float, act: Callable[..., None], *args: Any) -> None:
        """Call `act(*args)` at a time, or now if that has passed."""
        self._number += 1
        heapq.heappush(self._heap, (when if when > self.now else self.now, self._number, act, args))

    def after(self, delay_s: float, act: Callable[..., None], *args: Any) -> None:
        self._number += 1
        heapq.heappush(self._heap, (self.now + delay_s, self._number, act, args))

    def run(self, until: float, done: Callable[[], bool] | None = None) -> bool:
        """Run events up to time `until`. Return True as soon as `done()` holds after an event."""
        heap = self._heap
        while heap and heap[0][0] <= until:
            when, _, act, args = heapq.heappop(heap)
            if when > self.now:
                self.now, self._same_time = when, 0
            else:
                self._same_time += 1
                assert self._same_time < _SAME_TIME_MAX, f"time stands still at {when}: {act}"
            self.events += 1
            assert self.events <= _EVENTS_MAX + _EVENTS_PER_S_MAX * when, (
                f"{self.events} events in {when:.1f} s: messages beget messages"
            )
            if args:
                act(*args)
            else:
                act()  # much faster than unpacking empty arguments
            if self.after_event is not None:
                self.after_event()
            if done is not None and done():
                return True
        self.now = max(self.now, until)
        return False


class Timer:
    """A one-shot timer that can be reset. Postponing it adds no event to the heap."""

    __slots__ = ("_act", "_due", "_pending", "_scheduler")

    def __init__(self, scheduler: Scheduler, act: Callable[[], None]) -> None:
        self._scheduler = scheduler
        self._act = act
        self._due = NEVER
        self._pending = [NEVER]
        """The times at which the scheduler will call `_fire`, in descending order. Moving the timer
        earlier leaves the later calls scheduled. They are reused when it is postponed again, which
        is far more common than reaching a timeout.
        """

    def set(self, when: float) -> None:
        """Fire at `when`, instead of at any time set before."""
        self._due = when
        if when < self._pending[-1]:
            self._pending.append(when)
            self._scheduler.at(when, self._fire)

    def _fire(self) -> None:
        self._pending.pop()
        if self._due <= self._scheduler.now:
            self._due = NEVER
            self._act()
        elif self._due < NEVER:
            self.set(self._due)


class Clock:
    """A monotonic clock that starts anywhere and runs at `rate` seconds per true second."""

    def __init__(self, scheduler: Scheduler, rate: float, start: float) -> None:
        self.rate = rate
        self._scheduler = scheduler
        self._true, self._local = scheduler.now, start

    def now(self) -> float:
        return self._local + (self._scheduler.now - self._true) * self.rate

    def true(self, local: float) -> float:
        """Convert a time on this clock to scheduler time, rounded up so no timer fires early."""
        if local == NEVER:
            return NEVER
        return self._true + (local - self._local) / self.rate + 1e-9

    def set_rate(self, rate: float) -> None:
        self._local, self._true = self.now(), self._scheduler.now
        self.rate = rate


def end_of(steps: Generator[Any, None, R]) -> R:
    """Run a generator to its end, and return its return value."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            found: R = end.value
            return found
