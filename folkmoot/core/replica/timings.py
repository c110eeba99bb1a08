"""Measures the latency of this server's client operations, and explains slow ones.

Pure: no I/O, no clock, no randomness.

Tracing each operation would slow all of them down. Instead, the server records *delays*: intervals
in which it could not make progress. A slow operation is attributed to the delays that overlap it.
"""

from __future__ import annotations

import enum
import math
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from itertools import accumulate

BOUNDS_S = tuple(0.0001 * 2 ** (step / 3) for step in range(55))
"""Upper bounds of the histogram buckets for write latency. A final bucket is unbounded."""
SLOT_S, SLOTS = 2, 150
"""The recent latency history consists of SLOTS intervals of SLOT_S seconds each."""
DELAY_MIN_S = 0.005
DELAYS_MAX = 512
REPORT_INTERVAL_S = 5.0
"""At most one slow operation is logged per interval. The others are only counted."""


class Delay(enum.Enum):
    """The cause of a delay. Overlapping time is attributed to the cause that is listed first."""

    HELD_UP = "with this process stopped or its event loop busy"
    NO_LEADER = "without a leader"
    APPLYING = "applying commands"
    ANSWERING = "answering reads"
    DISK = "writing to this server's disk"
    TURN = "in other work of this server"


Slot = tuple[int, float, float]
"""The number of writes in one interval, and their median and 99th percentile latency in ms."""


class Timings:
    """The latency statistics of one server since it started."""

    def __init__(self, slow_s: float = math.inf) -> None:
        self.slow_s = slow_s or math.inf
        self.report: Callable[[str], None] = lambda text: None
        self.writes = [0] * (len(BOUNDS_S) + 1)
        """The histogram of write latencies, with the buckets of BOUNDS_S."""
        self.writes_s = 0.0
        self.slow = 0
        self._delays: deque[tuple[Delay, float, float]] = deque(maxlen=DELAYS_MAX)
        self._slots: deque[Slot] = deque(maxlen=SLOTS)
        self._slot_ends_at = -math.inf
        self._writes_before = list(self.writes)
        self._report_at = self._report_stall_at = -math.inf
        self._reported = 0

    def delayed(self, delay: Delay, began: float, ended: float) -> None:
        """Record an interval in which the server was delayed, unless it is below DELAY_MIN_S.

        If the server took no input for at least `slow_s`, also log that, at most once per
        REPORT_INTERVAL_S.
        """
        if ended - began >= DELAY_MIN_S:
            self._delays.append((delay, began, ended))
        # Log the stall itself: requests that waited in sockets are timed only from when they are
        # read, so they will not appear slow.
        is_stall = delay in (Delay.HELD_UP, Delay.TURN) and ended - began >= self.slow_s
        if is_stall and ended >= self._report_stall_at:
            self._report_stall_at = ended + REPORT_INTERVAL_S
            self.report(f"this server took no input for {self._explained(began, ended)}")

    def written(self, session: int, count: int, arrived: float, now: float) -> None:
        """Record the latency of `count` writes that arrived in one frame and were just applied."""
        if now >= self._slot_ends_at:
            self._end_slots(now)
        took_s = now - arrived
        self.writes[bisect_left(BOUNDS_S, took_s)] += count
        self.writes_s += count * took_s
        if took_s >= self.slow_s:
            self.was_slow("write", session, arrived, now)

    def was_slow(self, what: str, session: int, arrived: float, now: float) -> None:
        """Count a slow operation, and log it unless one was logged within REPORT_INTERVAL_S."""
        self.slow += 1
        if now < self._report_at:
            return
        others = self.slow - self._reported - 1
        self._report_at, self._reported = now + REPORT_INTERVAL_S, self.slow
        whose = f" of session {session}" if session else ""
        more = f" (and {others} more were slow since the last such line)" if others else ""
        self.report(f"slow {what}{whose} took {self._explained(arrived, now)}{more}")

    def history(self, now: float) -> list[Slot]:
        """Return the statistics of the completed intervals, newest first."""
        self._end_slots(now)
        return list(reversed(self._slots))

    def _explained(self, began: float, ended: float) -> str:
        shares = sorted(self._shares(began, ended), reverse=True)
        where = ", ".join(f"{1000 * s:.0f} ms {why}" for s, why in shares if s >= 0.0005)
        return f"{1000 * (ended - began):.0f} ms: {where}"

    def _shares(self, began: float, ended: float) -> Iterable[tuple[float, str]]:
        spans: list[tuple[float, float]] = []
        explained_s = 0.0
        for delay in Delay:
            spans += [(start, end) for kind, start, end in self._delays if kind is delay]
            before_s, explained_s = explained_s, _covered_s(spans, began, ended)
            yield explained_s - before_s, delay.value
        yield ended - began - explained_s, "waiting for other members or behind other operations"

    def _end_slots(self, now: float) -> None:
        if now < self._slot_ends_at:
            return
        if self._slot_ends_at > -math.inf:
            counts = [new - old for new, old in zip(self.writes, self._writes_before, strict=True)]
            self._slots.append((sum(counts), _within_ms(counts, 0.5), _within_ms(counts, 0.99)))
            idle = int(now - self._slot_ends_at) // SLOT_S
            self._slots.extend([(0, 0.0, 0.0)] * min(idle, SLOTS))
        self._writes_before = list(self.writes)
        self._slot_ends_at = (now // SLOT_S + 1) * SLOT_S


def _within_ms(counts: Sequence[int], share: float) -> float:
    at = bisect_left(list(accumulate(counts)), share * sum(counts))
    return round(1000 * BOUNDS_S[min(at, len(BOUNDS_S) - 1)], 2) if any(counts) else 0.0


def _covered_s(spans: Iterable[tuple[float, float]], began: float, ended: float) -> float:
    """Return how many seconds between `began` and `ended` lie in at least one of the spans."""
    covered_s, reached = 0.0, began
    for start, end in sorted(spans):
        covered_s += max(min(end, ended) - max(start, reached), 0)
        reached = max(reached, end)
    return covered_s
