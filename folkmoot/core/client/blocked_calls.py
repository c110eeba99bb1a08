"""Warns of calls that wait for a `shared://` server that cannot start.

A session with the process lifetime never expires, so nothing else ends such a call. It completes if
any process starts a server later.
"""

from __future__ import annotations

from folkmoot.core.diagnostics import loggers
from folkmoot.core.session.session import SessionClient

INTERVAL_S = 10.0
"""The least time between two warnings of one client."""


class BlockedCalls:
    """Logs a warning if calls have begun to wait since the previous warning."""

    def __init__(self) -> None:
        self._issued = 0
        self._quiet_until = 0.0

    def start_failed(self, core: SessionClient, reason: str, now: float) -> None:
        """Handle a connection attempt that failed because no server could be started."""
        if core.heartbeats.can_time_out or now < self._quiet_until:
            return
        issued = core.pipeline.issued + core.reads.issued
        is_waiting = core.pipeline.outbox or core.pipeline.in_flight or core.reads.queued
        if is_waiting and issued != self._issued:
            self._issued, self._quiet_until = issued, now + INTERVAL_S
            loggers.client.warning(
                "a call is waiting for a server (timeout= limits the wait), and this process "
                "cannot start one: %s",
                reason,
                extra={"folkmoot_event": "cannot_restart"},
            )
