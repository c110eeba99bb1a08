"""Congestion control for a client that issues commands faster than the cluster applies them.

Pure: no I/O, no clock, no randomness. Used by `Pipeline`.

A window limits the bytes in flight to what the cluster can answer soon. Other commands wait in the
client, where they can still be withdrawn. If that queue keeps growing, the client is overloaded.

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
"""The target latency for commands in flight. It is well below the usual timeouts."""
BASE_LATENCY_FACTOR = 3
"""The target latency for commands is at least this multiple of the connection's base latency, which
is its round-trip time without a backlog.
"""
WINDOW_BYTES = 32 << 10
"""The initial congestion window, which limits the bytes of commands in flight. It is also the
minimum window while responses take less than SLOW_S.
"""
SLOW_S = 0.5
"""If a round trip takes longer than both this and the target latency, the minimum congestion window
shrinks in inverse proportion to the round-trip time.

It shrinks no faster because the cause may be a slow disk, where sending less does not help.
"""
COMMAND_BYTES = 128
"""Added to each command's size in the window, because even a tiny command takes time."""
GROWTH = 4
"""The window grows to at most this multiple of the bytes that were in flight.

An idle client has not measured the cluster's capacity, and many clients may become busy at once.
"""

PROBE_INTERVAL_S = 0.5
BASE_SHARE_MAX = 0.1
"""A probe can raise the base latency to at most this fraction of the session timeout.

A saturated disk or link also delays probes. Without this cap, the window would grow and lengthen
the queue that heartbeats must pass through.
"""

PERIOD_S = 1.0
PERIODS = 2
EXCESS = 1.1
"""A client is overloaded if it issues over EXCESS times as many commands as are answered, for
PERIODS periods in a row. Neither one burst nor a fixed number of waiting tasks can cause that.
"""


def window_after(flight_bytes: int, round_trip_s: float, fastest_s: float) -> float:
    """Return the new window in bytes, after `flight_bytes` were answered in `round_trip_s`."""
    if GROWTH * round_trip_s <= ROUND_TRIP_S:  # a shortcut: the code below gives the same result
        return max(flight_bytes * GROWTH, WINDOW_BYTES)
    wanted_s = max(BASE_LATENCY_FACTOR * fastest_s, ROUND_TRIP_S)
    factor = GROWTH if GROWTH * round_trip_s <= wanted_s else wanted_s / round_trip_s
    slow_s = max(wanted_s, SLOW_S)
    return max(flight_bytes * factor, WINDOW_BYTES * slow_s / max(round_trip_s, slow_s))


def is_worth_probing(flight_bytes: int, round_trip_s: float, fastest_s: float) -> bool:
    """Whether to measure the connection's base latency again with a keep-alive probe.

    True if round trips take over half the target latency, which keeps the window from growing
    quickly, and so few bytes are in flight that this client's commands would not delay the probe.
    """
    is_slow = 2 * round_trip_s > max(BASE_LATENCY_FACTOR * fastest_s, ROUND_TRIP_S)
    return is_slow and flight_bytes <= WINDOW_BYTES


def fastest_at_first(greeting_s: float) -> float:
    """Return a connection's initial base latency, given how long the session request took.

    That request does not queue behind commands, so it measures the latency even under a backlog.
    """
    return max(greeting_s, SLOW_S / BASE_LATENCY_FACTOR)


class Congestion:
    """Detects overload while commands wait in the outbox and the cluster keeps responding.

    - Once `is_overload` is true, it stays true. The pipeline discards this object when the outbox
      is empty.
    """

    def __init__(self, now: float, issued: int, answered: int) -> None:
        self._began = now, issued, answered
        """The start of the current period, and the command counts at that time."""
        self._periods = 0

    @property
    def is_overload(self) -> bool:
        """Whether commands have kept coming faster than they were answered."""
        return self._periods >= PERIODS

    def count(self, now: float, issued: int, answered: int) -> None:
        """Record the total numbers of commands issued and answered so far."""
        began_at, issued_then, answered_then = self._began
        if now - began_at >= PERIOD_S and not self.is_overload:
            is_growing = issued - issued_then > EXCESS * (answered - answered_then)
            self._periods = self._periods + 1 if is_growing else 0
            self._began = now, issued, answered
