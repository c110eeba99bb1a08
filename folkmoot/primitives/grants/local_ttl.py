"""A grant's TTL, as its holder sees it.

The cluster normally asks a holder to release when its TTL ends. If the holder is silent, the
cluster ends the grant itself (`core/state/sessions/silence.py`). A process that resumes from a
stall must know that before it reads the event, so it applies the same rule to its own clock.
"""

from __future__ import annotations

import math
from typing import Any

from folkmoot.client.driver import SessionDriver
from folkmoot.core.types import Duration
from folkmoot.primitives.base.options import time_to_live

TTL = "ttl"
"""The cause with which a grant ends for its TTL."""


class LocalTtl:
    """The earliest time at which the cluster may find that a grant's TTL has passed."""

    __slots__ = ("_ends_at", "_has_lapsed", "ms")

    def __init__(self, ms: int) -> None:
        self.ms = ms
        self._ends_at = math.inf
        self._has_lapsed = False

    @classmethod
    def of(cls, ttl: Duration) -> LocalTtl:
        """Return a TTL that has not started."""
        return cls(time_to_live(ttl))

    def start(self, client: SessionDriver[Any]) -> None:
        """Start the TTL, on receiving the entry that starts it in the cluster.

        That entry is not older than the last heartbeat that was acknowledged before it arrived.
        """
        self._ends_at = client.core.heartbeats.alive_at
        self.add(client, self.ms)

    def add(self, client: SessionDriver[Any], ms: int) -> None:
        """Move the end later, as the cluster has done."""
        self._ends_at += ms / 1000 * (1 - client.config.drift_margin)

    def remaining_s(self, client: SessionDriver[Any]) -> float:
        """Return the time until the end, or 0 if that has passed."""
        return max(self._ends_at - client.now(), 0.0)

    def has_lapsed(self, client: SessionDriver[Any]) -> bool:
        """Whether the cluster may have ended the grant. Safe from any thread, and stays true."""
        if client.now() >= self._ends_at and client.may_seem_silent():
            self._has_lapsed = True
        return self._has_lapsed
