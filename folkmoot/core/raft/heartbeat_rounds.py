"""Numbered heartbeat rounds, with which a leader confirms that it still leads.

Pure: no I/O, no clock, no randomness.

Every append carries the latest round number, and the reply echoes it. A reply to round r proves
that its sender still followed this leader at some time after r started. Two features rely on this:

- A read that arrived before round r started is confirmed once a quorum acknowledges r (§6.4).
- The leader lease runs from the start of the latest round that a quorum has acknowledged (§6.4.1).

Measuring the lease from the arrival of the replies would be unsafe (bug C4):

    1. At 0.00 the followers receive a heartbeat, and refuse to vote until 0.50.
    2. Their replies arrive at 0.20, so a lease of 0.40 would last until 0.60.
    3. At 0.51 a new leader is elected and writes. At 0.55 the old one would still serve reads.

Numbers increase for the life of the process, and replies carry a term, so rounds are unambiguous.
"""

from __future__ import annotations

import math


class Rounds:
    """The start times of a leader's recent heartbeat rounds.

    - A later round never has an earlier start time.
    - Rounds older than `horizon_s` are discarded, because no lease lasts that long.
    """

    __slots__ = ("_horizon_s", "_started", "newest")

    def __init__(self, newest: int, horizon_s: float) -> None:
        self.newest = newest
        self._horizon_s = horizon_s
        self._started: dict[int, float] = {}

    def start(self, now: float) -> int:
        """Begin the next round and return its number."""
        started = self._started
        while started:
            oldest = next(iter(started))
            if started[oldest] > now - self._horizon_s:
                break
            del started[oldest]
        self.newest += 1
        started[self.newest] = now
        return self.newest

    def sent_at(self, number: int) -> float:
        """Return when round `number` started, or -inf if it was discarded."""
        return self._started.get(number, -math.inf)
