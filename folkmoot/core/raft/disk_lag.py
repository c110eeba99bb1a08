"""Detects when the leader's disk lags so far that another member should lead.

Pure: no I/O, no clock, no randomness. The leader (leader.py) checks at each heartbeat.

Disk writes do not block heartbeats, so no election replaces a leader whose disk hangs (bug F8):

    1. The leader's disk stalls. Its followers form a majority, so entries still commit.
    2. The leader applies only entries that are durable locally (bug B9), so its state stalls too.
    3. Session expiry and deadlines depend on that state, so a dead client's lock is never released.

Lag is measured only from the time when an entry commits without the leader's disk. A majority that
stored the entry can also elect a leader and serve. Without such a majority, a transfer would not
help.
"""

from __future__ import annotations

from folkmoot.core.raft.state import State

LAG_TIMEOUTS_MAX = 2
"""The lag to tolerate, in election timeouts. One slow sync is not worth a leader change."""


class DiskLag:
    """Tracks one entry at a time until it is durable locally. Times are log time, in ms."""

    __slots__ = ("_appended_at", "_index", "_lag_from", "_state")

    def __init__(self, state: State) -> None:
        self._state = state
        self._index = self._appended_at = self._lag_from = 0

    def overdue_ms(self, now: int) -> int:
        """Return how long the local disk has lacked a committed entry, or 0 if that is tolerable.

        Each report restarts the measurement, so reports about one entry come at growing intervals.
        """
        state = self._state
        if state.effects.durable_index >= self._index:
            self._index, self._appended_at = state.log.last_index, state.log.last_log_time
            self._lag_from = now
        elif state.commit_index < self._index:
            self._lag_from = now
        # If all disks are equally slow, any of them may trail by a whole sync. The tolerance
        # therefore grows with the time that the other members took.
        others_ms = self._lag_from - self._appended_at
        lag_ms = now - self._lag_from
        if lag_ms <= LAG_TIMEOUTS_MAX * state.config.election_timeout_s * 1000 + 2 * others_ms:
            return 0
        self._lag_from = now
        return lag_ms
