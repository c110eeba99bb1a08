"""Whether a leader's own disk is so far behind the others that another member should lead.

Pure: no I/O, no clock, no randomness. The leader (leader.py) asks at each heartbeat.

Writes go on beside the heartbeats, so no election removes a leader whose disk hangs (bug F8):

    1. the leader's disk stops; its followers are a majority, and entries are still committed
    2. the leader applies only what its own disk has (bug B9), so its state stands still
    3. it ends sessions and fires deadlines by that state: the lock of a dead client is never freed

Only the time after an entry was committed without this disk counts. A majority that has stored the
entry by itself can also elect and serve by itself; without one, handing over would not help.
"""

from __future__ import annotations

from folkmoot.core.raft.state import State

PATIENCE_TIMEOUTS = 2
"""So many election timeouts of lag are borne: one slow sync is not worth a change of leader."""


class DiskLag:
    """Follows one entry at a time to the own disk. All times are log time, in ms."""

    __slots__ = ("_appended_at", "_index", "_lag_from", "_state")

    def __init__(self, state: State) -> None:
        self._state = state
        self._index = self._appended_at = self._lag_from = 0

    def overdue_ms(self, now: int) -> int:
        """Return for how long the own disk has lacked a committed entry, if too long; else 0.

        While the entry stays missing this is repeated at growing intervals.
        """
        state = self._state
        if state.effects.durable_index >= self._index:
            self._index, self._appended_at = state.log.last_index, state.log.last_log_time
            self._lag_from = now
        elif state.commit_index < self._index:
            self._lag_from = now
        # Where all disks are equally slow, any of them may be one whole sync behind the others.
        others_ms = self._lag_from - self._appended_at
        lag_ms = now - self._lag_from
        if lag_ms <= PATIENCE_TIMEOUTS * state.config.election_timeout_s * 1000 + 2 * others_ms:
            return 0
        self._lag_from = now
        return lag_ms
