"""Keeps the different rates of one limiter's callers from adding up.

Pure: no I/O, no clock, no randomness.

The waiters of each rate form a *lane*, and become due at that rate, so a slow one delays no other.
Every permit of every rate must also pass one *ceiling*, a bucket with the highest rate and the
largest burst in use. No period can therefore admit more than those two allow, whatever the lanes
and meters hold.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from fractions import Fraction
from typing import Any

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.primitives.locking._meters import LONGEST, SCALE, Bucket, Moment, Rate
from folkmoot.primitives.locking._permit_queue import PermitQueue

LANES_MAX = 8
"""The most rates that have waiters. Callers with a further one receive the wait, and retry."""


@lazy_attrs.define
class Ceiling(Rate):
    """The bucket that the permits of all rates pass. It never forgives one that has not accrued."""

    def fit(self, now: Moment, rates: Sequence[Rate]) -> None:
        """Take the highest rate and the largest burst of those in use, and keep the count."""
        fastest = max(rates, key=lambda one: Fraction(one.rate, one.per))
        # A burst below the count would stop all callers until the difference had accrued.
        self.burst = max(min(self.used(now), self.burst), *(one.burst for one in rates))
        if (ahead := self.next - now.log * SCALE) > 0:
            scaled = ahead * self.rate * fastest.per // (self.per * fastest.rate)
            self.next = now.log * SCALE + min(scaled, LONGEST)
        self.rate, self.per = fastest.rate, fastest.per


@lazy_attrs.define
class Lane:
    """The waiters of a rate. Other rates' permits do not count here, or they could starve them."""

    bucket: Bucket
    queue: PermitQueue


class Lanes(dict[str, Lane]):
    """The rates that have waiters, by name, except the one that the latest command carried."""

    __slots__ = ()

    def queues(self) -> Iterator[PermitQueue]:
        """Yield the queue of each lane."""
        return (lane.queue for lane in self.values())

    def due_permits(self, now_ms: int) -> int:
        """Return the permits of the lanes' first waiters that wait only for the ceiling."""
        firsts = ((lane.bucket, lane.queue.first()[2]) for lane in self.values())
        return sum(count for bucket, count in firsts if bucket.due_ms(count) <= now_ms)

    def snapshot(self) -> list[Any]:
        """Return the lanes as plain data."""
        return [
            [name, attrs.astuple(one.bucket), one.queue.snapshot()] for name, one in self.items()
        ]

    def restore(self, rows: list[Any]) -> None:
        """Load the result of `snapshot()`."""
        for name, bucket, queue in rows:
            self[name] = Lane(Bucket(*bucket), PermitQueue())
            self[name].queue.restore(queue)
