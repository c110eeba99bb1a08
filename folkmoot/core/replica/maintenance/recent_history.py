"""Counts the elections and lost sessions of the last few minutes, for the server's status.

Pure: no I/O, no clock, no randomness.

Only a leader counts, so the sum over all members counts each event once.
"""

from __future__ import annotations

from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.routing import Counts
from folkmoot.core.util.recent import RecentValues

_TRANSFER_TIMEOUTS = 2
"""An election that is won within this many election timeouts of a transfer was caused by it."""


class RecentHistory:
    """Recent failovers and session expiries. Startup and leadership transfers are not counted."""

    def __init__(self, local: LocalMember, counts: Counts) -> None:
        self._local = local
        self._counts = counts
        self._elections, self._sessions_lost = RecentValues(sum), RecentValues(sum)
        self._led_term = 0
        """The last term whose leader this server has known."""
        self._lost_before = 0

    def turn(self, now: float) -> None:
        """Record what has happened since the last call."""
        state = self._local.raft.state
        if state.leader is not None and state.term != self._led_term:
            transfer_s = _TRANSFER_TIMEOUTS * state.config.election_timeout_s
            is_transfer = now - state.transferred_at <= transfer_s
            if state.leader == state.node_id and self._led_term and not is_transfer:
                self._elections.add(1, now)
            self._led_term = state.term
        if lost := self._counts.sessions_lost - self._lost_before:
            self._lost_before += lost
            self._sessions_lost.add(lost, now)

    def status(self) -> dict[str, object]:
        """Return this part of the server's status."""
        now = self._local.clock()
        return {
            "recent_elections": self._elections.result(now),
            "recent_sessions_lost": self._sessions_lost.result(now),
        }
