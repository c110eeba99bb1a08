"""Decides when to probe the link to another member, and when to dial a new one.

Pure: no I/O, no clock; randomness is injected. Driven by `server/peer.py`.

TCP does not show that a link works: a proxy may acknowledge bytes that it never forwards, and after
an outage the kernel waits out its retransmission backoff. The receiving member therefore confirms
arriving bytes with a RECEIPT on the same connection. Part of a frame counts too, so a slow link is
not mistaken for a dead one. An idle link carries a PING, to give the receiver something to confirm.

    DOWN --connected--> GREETING --WELCOME--> WORKING <--RECEIPT-- SILENT
                           ^                     '--no RECEIPT-------^ |
                           '----------a replacement answered-----------'

A closed link is DOWN, whatever its state was. Dials run while it is DOWN or SILENT. They overlap,
because the kernel repeats a lost SYN only after a second.
"""

from __future__ import annotations

import enum
import math
from random import Random

from folkmoot.core.protocol.frame import encode_frame

PING, RECEIPT = 96, 97
"""Frame types for checking that a link works. They have no body."""
PING_FRAME, RECEIPT_FRAME = encode_frame(PING, b""), encode_frame(RECEIPT, b"")

PROBE_MIN_S = 0.5
"""A link is probed after an election timeout without a receipt, but no sooner than this."""
RECEIPT_S = PROBE_MIN_S / 2
"""The minimum time between two receipts for ordinary traffic. It is less than PROBE_MIN_S, so a
receipt is always due by the time that the sender probes the link with a PING.
"""
STEP_PROBES = 4
"""The time limit for connecting, and separately for the HELLO/WELCOME exchange, as a multiple of
the interval after which a silent link is probed.
"""
DIAL_MIN_S, DIAL_MAX_S = 0.2, 1.0
DIAL_SHARE = 0.04
"""The interval between connection attempts, as a fraction of the time since the link last worked.
The interval is kept between DIAL_MIN_S and DIAL_MAX_S.
"""
RETRY_MIN_S = 0.02
"""The first delay after a connection fails or closes. It doubles up to DIAL_MAX_S."""


class LinkState(enum.Enum):
    """What is known about the link to a member."""

    DOWN = enum.auto()
    GREETING = enum.auto()
    WORKING = enum.auto()
    SILENT = enum.auto()


class Action(enum.Enum):
    """What the driver of a `LinkMonitor` must do."""

    PROBE = enum.auto()
    DIAL = enum.auto()
    ABORT = enum.auto()
    """The greeting has timed out: close the connection, and call `closed`."""


class LinkMonitor:
    """The state and the timer of the link to one member."""

    def __init__(self, election_timeout_s: float, rng: Random, now: float) -> None:
        self._probe_s = max(election_timeout_s, PROBE_MIN_S)
        self.step_timeout_s = STEP_PROBES * self._probe_s
        self.state = LinkState.DOWN
        self.due_at = now
        """When to call `poll`."""
        self._rng = rng
        self._worked_at = now
        self._is_probing = False
        self._retry_s = RETRY_MIN_S

    @property
    def needs_connection(self) -> bool:
        """Whether the link is down or silent, so that a new connection should replace it."""
        return self.state in (LinkState.DOWN, LinkState.SILENT)

    def dead_s(self, now: float) -> float | None:
        """Return how long ago the link last worked, or None if it works."""
        return None if self.state is LinkState.WORKING else now - self._worked_at

    def poll(self, now: float) -> Action | None:
        """Return the action that is due, if any."""
        if now < self.due_at:
            return None
        if self.state is LinkState.GREETING:
            return Action.ABORT
        if self.state is LinkState.WORKING:
            # The probe's timeout starts now instead of at `due_at`, so that a stall of this server
            # cannot make the link appear silent.
            if not self._is_probing:
                self._is_probing, self.due_at = True, now + self._probe_s
                return Action.PROBE
            self.state = LinkState.SILENT
        self.due_at = now + min(max(DIAL_SHARE * (now - self._worked_at), DIAL_MIN_S), DIAL_MAX_S)
        return Action.DIAL

    def connected(self, now: float) -> None:
        """Record that a new connection has become the link, and carries a HELLO."""
        self.state, self.due_at = LinkState.GREETING, now + self.step_timeout_s

    def on_received(self, now: float) -> None:
        """Record that a WELCOME or a RECEIPT has arrived, which shows that the link works."""
        self.state, self._worked_at, self._is_probing = LinkState.WORKING, now, False
        self.due_at = now + self._probe_s

    def closed(self, now: float, *, is_refused: bool = False) -> None:
        """Record the end of the link."""
        if self.state is LinkState.WORKING:
            self._worked_at = now
            if not is_refused:
                self._retry_s = RETRY_MIN_S
        if not self.needs_connection:
            self.due_at = math.inf
        self.state = LinkState.DOWN
        self.dial_failed(now)

    def dial_failed(self, now: float) -> None:
        """Record a failed dial."""
        self.dial_by(now + self._retry_s * self._rng.uniform(0.5, 1.0))
        self._retry_s = min(2 * self._retry_s, DIAL_MAX_S)

    def dial_by(self, at: float) -> None:
        """Start the next dial no later than `at`, if one is needed."""
        if self.needs_connection:
            self.due_at = min(self.due_at, at)
