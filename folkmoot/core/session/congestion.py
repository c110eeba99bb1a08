"""What a client does when the cluster is slower than the application.

Pure: no I/O, no clock, no randomness. Driven by `core/session/pipeline.py`.

It keeps no more in flight than the cluster answers soon, so that commands wait in the client, where
they can still be withdrawn. And it notices when that queue does not stop growing.

"Soon" is relative to the connection's base latency, which is that of its fastest answer. When
answers become slow, a client cannot see whether it shares a backlog with other clients, where it
must send less, or waits for a slower disk or route, where it must send more. So it asks:

    1. commands wait for the window, and answers are too slow for it to grow
    2. the client sends a keep-alive with the PROBE flag, once few of its own bytes are in flight
    3. a server that has a backlog clears the flag (`core/replica/serving/load_gauge.py`)
    4. if the flag returns, the probe's round trip is the new base latency
"""

from __future__ import annotations

ROUND_TRIP_S = 0.1
"""How long what is in flight should take to be answered: well below the usual timeouts."""
DISTANCES = 3
"""Or so many times as long as the fastest answer took, where that is longer."""
WINDOW_BYTES = 32 << 10
"""The first window, and the least ..."""
SLOW_S = 0.5
"""... until answers take longer than this, too. Then it shrinks only in proportion: they may be
slow for a disk, and then sending less does not help."""
COMMAND_BYTES = 128
"""What a command counts for in the window beside its size: tiny ones take time, too."""
GROWTH = 4
"""The window is at most so many times what was in flight: a client that was quiet knows nothing of
what the cluster can take, and a thousand may begin at once."""

PROBE_INTERVAL_S = 0.5
BASE_SHARE_MAX = 0.1
"""A probe raises the base latency to at most this share of the session timeout. A disk or link that
is short of bandwidth also delays probes, and heartbeats must still get through its queue."""

PERIOD_S = 1.0
PERIODS = 2
EXCESS = 1.1
"""It is overload where in PERIODS periods in a row EXCESS times as many commands were issued as
answered. Neither one burst nor a fixed number of tasks that wait for their answers does that."""


def window_after(flight_bytes: int, round_trip_s: float, fastest_s: float) -> float:
    """Return the bytes that may be in flight, now that so many were answered in that time."""
    if GROWTH * round_trip_s <= ROUND_TRIP_S:  # no congestion: the rest gives the same result
        return max(flight_bytes * GROWTH, WINDOW_BYTES)
    wanted_s = max(DISTANCES * fastest_s, ROUND_TRIP_S)
    factor = GROWTH if GROWTH * round_trip_s <= wanted_s else wanted_s / round_trip_s
    slow_s = max(wanted_s, SLOW_S)
    return max(flight_bytes * factor, WINDOW_BYTES * slow_s / max(round_trip_s, slow_s))


def is_worth_probing(flight_bytes: int, round_trip_s: float, fastest_s: float) -> bool:
    """Whether latency holds the window back, and a probe would not queue behind own commands."""
    is_slow = 2 * round_trip_s > max(DISTANCES * fastest_s, ROUND_TRIP_S)
    return is_slow and flight_bytes <= WINDOW_BYTES


def fastest_at_first(greeting_s: float) -> float:
    """Return what counts as the fastest answer on a connection that gave the session in that time.

    That stood in no queue of commands, so it tells the distance also where there is one already.
    """
    return max(greeting_s, SLOW_S / DISTANCES)


class Congestion:
    """A time in which commands wait in the outbox, while others are answered.

    - Once `is_overload`, it stays so: it is over when the outbox is empty.
    """

    def __init__(self, now: float, issued: int, answered: int) -> None:
        self._began = now, issued, answered
        """The present period, with the counts of commands at its start."""
        self._periods = 0

    @property
    def is_overload(self) -> bool:
        """Whether commands have kept coming faster than they were answered."""
        return self._periods >= PERIODS

    def count(self, now: float, issued: int, answered: int) -> None:
        """Take note of how many commands were issued and answered until now."""
        began_at, issued_then, answered_then = self._began
        if now - began_at >= PERIOD_S and not self.is_overload:
            is_growing = issued - issued_then > EXCESS * (answered - answered_then)
            self._periods = self._periods + 1 if is_growing else 0
            self._began = now, issued, answered
