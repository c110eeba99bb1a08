"""The waiters of a rate limiter, in order of arrival.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Any

_EMPTY: Any = {}


class PermitQueue:
    """A rate limiter's waiting requests, in order of arrival.

    It also tracks the sessions that have not confirmed receiving permits, and so may be dead.

    Most limiters never have a waiter, so all share their empty tables, to which nothing is added.
    The first waiter gets new ones.
    """

    __slots__ = ("_arrivals", "_counts", "_requests", "permits", "promised_until", "unconfirmed")

    def __init__(self) -> None:
        self._counts: OrderedDict[tuple[int, int], int] = _EMPTY
        self._requests: dict[int, set[int]] = _EMPTY
        self._arrivals: dict[tuple[int, int], int] = _EMPTY
        """The log index of each request that arrived while another rate had waiters."""
        self.permits = 0
        """The total number of permits that the waiters have requested."""
        self.unconfirmed: dict[int, int] = _EMPTY
        """For each session that has waiters, the log time in ms of the oldest grant of permits
        whose receipt its client has not confirmed.
        """
        self.promised_until = 0
        """The latest log time at which a waiter times out, among all waiters that were accepted
        since the queue was last empty.
        """

    def __len__(self) -> int:
        return len(self._counts)

    def first(self) -> tuple[int, int, int]:
        """Return the oldest waiter's session, request number and permit count."""
        (session, request), count = next(iter(self._counts.items()))
        return session, request, count

    def first_arrival(self) -> int:
        """Return a number that orders the oldest waiter among those of the other rates."""
        return self._arrivals.get(next(iter(self._counts)), 0)

    def requests_of(self, session: int) -> set[int]:
        return self._requests.get(session, set())

    def add(self, session: int, request: int, count: int, arrival: int = 0) -> None:
        if self._counts:
            self.remove(session, request)
        else:
            self._counts, self._requests = OrderedDict(), {}
            self._arrivals, self.unconfirmed = {}, {}
        if arrival:
            self._arrivals[session, request] = arrival
        self._counts[session, request] = count
        self._requests.setdefault(session, set()).add(request)
        self.permits += count

    def remove(self, session: int, request: int) -> None:
        self.permits -= self._counts.pop((session, request), 0)
        self._arrivals.pop((session, request), None)
        if not self._counts:
            self.promised_until = 0
        requests = self.requests_of(session)
        requests.discard(request)
        if not requests:
            self._requests.pop(session, None)
            self.unconfirmed.pop(session, None)

    def extend(self, other: PermitQueue) -> None:
        """Append the waiters of another queue."""
        for key, count in other._counts.items():
            self.add(*key, count, other._arrivals.get(key, 0))
        self.unconfirmed = other.unconfirmed | self.unconfirmed
        self.promised_until = max(self.promised_until, other.promised_until)

    def snapshot(self) -> list[Any]:
        """Return fields to append to the limiter's snapshot.

        An empty queue adds none, so that earlier releases can read the snapshot.
        """
        waiters = [
            [*key, count, self._arrivals[key]] if key in self._arrivals else [*key, count]
            for key, count in self._counts.items()
        ]
        promise = [self.promised_until] if self.promised_until else []
        return [waiters, sorted(self.unconfirmed.items()), *promise] if waiters else []

    def restore(self, fields: list[Any]) -> None:
        if not fields:
            return
        waiters, unconfirmed, *promise = fields
        for waiter in waiters:
            self.add(*waiter)
        self.unconfirmed = dict(unconfirmed)
        self.promised_until = promise[0] if promise else 0
