"""The slow backoff of a client that the cluster refuses a session.

Pure: no I/O, no clock, no randomness. Driven by `client/session/connector.py`.

Each attempt costs the servers a TLS handshake, and often a log entry. A refusal is *definite* if
another server would repeat it: a limit on sessions is reached, or a majority denies access. A
client without a live session then pauses, since it has nothing to lose by waiting.
"""

from __future__ import annotations

import math

from folkmoot.client.session.renewal import Renewal
from folkmoot.client.session.retry import slower
from folkmoot.core.errors import FolkmootError

POLL_S = 0.25
"""How often a paused client looks for a new credential, and fails calls that were denied."""


class RefusalBackoff:
    """The pause that follows a definite refusal."""

    def __init__(self, renewal: Renewal) -> None:
        self.error: FolkmootError | None = None
        """The reason for the pause, or None if the client may connect."""
        self.due_at = math.inf
        """When `tick` must be called next."""
        self._renewal = renewal
        self._credential = renewal.in_use
        self._began_at = self._ends_at = self._delay_s = 0.0

    def begin(self, error: FolkmootError, now: float, jitter: float) -> None:
        """Pause for longer than last time. `jitter`, which is at least 1, divides the delay."""
        self.error, self._credential = error, self._renewal.latest()
        self._delay_s = slower(self._delay_s)
        self._began_at, self._ends_at = now, now + self._delay_s / jitter
        self.due_at = now + POLL_S

    def shorten(self) -> None:
        """Make the current pause no longer than a first one."""
        self._ends_at = min(self._ends_at, self._began_at + slower(0.0))

    def tick(self, now: float) -> None:
        """End the pause if its time is up, or the credential has changed."""
        if self.error is None:
            return
        if self._renewal.latest() != self._credential:
            self.reset()
        elif now >= self._ends_at:
            self.error, self.due_at = None, math.inf
        else:
            self.due_at = min(now + POLL_S, self._ends_at)

    def reset(self) -> None:
        """End the pause, and forget the earlier refusals."""
        self.error, self.due_at, self._delay_s = None, math.inf, 0.0
