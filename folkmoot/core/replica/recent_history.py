"""Counts the elections and lost sessions of the last few minutes, for the server's status.

Pure: no I/O, no clock, no randomness.

Each event is counted by one server: the leader, or the one that a client reports its loss to.
"""

from __future__ import annotations

from folkmoot.core.diagnostics.status import RecentSection
from folkmoot.core.raft.state import State
from folkmoot.core.util.recent import RecentValues

_TRANSFER_TIMEOUTS = 2
"""An election that is won within this many election timeouts after a leadership transfer is not
counted as a failover.
"""


class RecentHistory:
    """Recent failovers and lost sessions. Startup and leadership transfers are not counted."""

    def __init__(self) -> None:
        self._elections, self._sessions_lost = RecentValues(sum), RecentValues(sum)
        self._led_term = 0
        """The last term whose leader this server has known."""
        self._lost_before = 0

    def turn(self, state: State, sessions_lost: int, now: float) -> None:
        """Record what has happened since the last call. `sessions_lost` is the running total."""
        if state.leader is not None and state.term != self._led_term:
            transfer_s = _TRANSFER_TIMEOUTS * state.config.election_timeout_s
            is_transfer = now - state.transferred_at <= transfer_s
            if state.leader == state.node_id and self._led_term and not is_transfer:
                self._elections.add(1, now)
            self._led_term = state.term
        if lost := sessions_lost - self._lost_before:
            self._lost_before += lost
            self._sessions_lost.add(lost, now)

    def session_abandoned(self, now: float) -> None:
        """Count a session that its client abandoned in an outage, and closed before it expired."""
        self._sessions_lost.add(1, now)

    def status(self, now: float) -> RecentSection:
        """Return this part of the server's status."""
        return {
            "recent_elections": self._elections.result(now),
            "recent_sessions_lost": self._sessions_lost.result(now),
        }
