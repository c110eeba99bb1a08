"""Keeps the different rates of one limiter's callers from adding up.

Pure: no I/O, no clock, no randomness.

The waiters of each rate form a *lane*, and become due at that rate, so a slow one delays no other.
Every permit of every rate must also pass one *ceiling*, a bucket with the highest rate and the
largest burst in use. No period can therefore admit more than those two allow, whatever the lanes
and meters hold.

When there are too many lanes, the two with the closest rates become one, at the lower rate. Every
waiter thus has a place in a queue, and the rates that differ most stay apart.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Any

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.primitives.locking._meters import LONGEST, SCALE, Bucket, Moment, Rate
from folkmoot.primitives.locking._permit_queue import PermitQueue

LANES_MAX = 8
"""The most lanes, besides the waiters of the present rate."""


@lazy_attrs.define
class Ceiling(Rate):
    """The bucket that the permits of all rates pass. It never forgives one that has not accrued."""

    def fit(self, now: Moment, rates: Sequence[Rate]) -> None:
        """Take the highest rate and the largest burst of those in use, and keep the count."""
        fastest = max(rates, key=lambda one: one.speed)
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

    def closest(self) -> tuple[str, str]:
        """Return the names of the two lanes whose rates have the least ratio, the slower first."""
        names = sorted(self, key=lambda name: (self[name].bucket.speed, self[name].bucket.burst))
        return min(
            pairwise(names),
            key=lambda pair: self[pair[1]].bucket.speed / self[pair[0]].bucket.speed,
        )

    def move_waiters(self, source: str, target: str) -> int:
        """Join the queues of two lanes in `target`, and return how many waiters changed queue."""
        # The oldest waiter stays first, or a series of new rates could keep it at the back.
        older, newer = sorted(
            (self[source].queue, self[target].queue), key=PermitQueue.first_arrival
        )
        older.extend(newer)
        self[source].queue, self[target].queue = PermitQueue(), older
        return len(newer)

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
