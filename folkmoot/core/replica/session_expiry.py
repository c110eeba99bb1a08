"""Session expiry: the leader ends sessions that have been silent for their timeout.

Pure: no I/O, no clock, no randomness.

`Router` drives this on the leader. Timeouts are measured in log time, which advances only with
entries. If a state machine's deadline is due and no entry would advance log time past it, the
leader therefore proposes a TICK entry.

A new leader continues log time from the latest entry, so the time since that entry is lost. While
any deadline exists, the leader limits this loss with a TICK after TICK_GAP_MAX_MS without entries.

A TICK also corrects the replicated wall time when the leader's clock jumps. This happens even if no
key has an `expires_at`, or the first such key would be compared with the old time.

After a stall, the leader gives sessions a grace period (bug G4). Their keep-alives may be unread in
its sockets, and disconnected clients need time to reconnect.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable

from folkmoot.core.protocol.batch import Group, Kind
from folkmoot.core.protocol.levels import PROGRAM, level_of
from folkmoot.core.protocol.space_shortage import Shortage, Supply
from folkmoot.core.raft import Raft
from folkmoot.core.state.leases.table import BOOT_TICK
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.core.state.sessions.table import encode_expire

GRACE_MAX_S = 5.0
"""The longest grace period after a stall. Live clients have made contact by then, and a longer
period would delay releasing the locks of dead ones.
"""
TICK_GAP_MAX_MS = 9000
"""The longest gap between entries while a machine has a deadline. The manual promises that a leader
change adds at most 10 seconds to a duration, which leaves a second for the TICK to commit.
"""
WALL_ERROR_MAX_MS = 100
"""If the replicated wall time differs from the leader's clock by more than this, the leader
proposes a TICK entry that corrects it.
"""


class SessionExpiry:
    """Creates the leader's own entries: session expiries and clock ticks.

    - No expiry is proposed while an earlier one is in the log but not yet applied here.
    """

    def __init__(self, raft: Raft, shortage: Callable[[], Shortage | None]) -> None:
        self._raft = raft
        self._shortage = shortage
        self._proposed_to = 0
        """The last log index after the latest expiry or TICK was proposed."""
        self._hold_until = 0
        """Log time before which no session is ended."""
        self._offsets = deque[int](maxlen=3)
        """The latest measurements of Unix time minus log time, in this term."""

    def begin_term(self) -> None:
        """Reset for a new term as leader, since proposals from earlier terms may be lost."""
        self._proposed_to = 0
        self._offsets.clear()

    def grant(self, now: float, lost_s: float) -> None:
        """After this leader stalled for `lost_s`, expire no session for that long again.

        The grace period is at most GRACE_MAX_S.
        """
        hold = self._raft.leader_time(now) + int(min(lost_s, GRACE_MAX_S) * 1000)
        self._hold_until = max(self._hold_until, hold)

    def due(self, state: Multiplexer, now: float, *, has_entries: bool) -> list[Group]:
        """Return the expiries and ticks to propose now.

        `has_entries` means that other entries are being proposed, and will advance log time anyway.
        """
        log_now = self._raft.leader_time(now)
        expiry = self._next_expiry(state)
        groups = []
        if expiry is not None and expiry <= log_now:
            groups = [encode_expire(session_id) for session_id in state.due_sessions(log_now)]
        if unix_ms := self._raft.state.unix_ms():
            groups += self._correct_wall_time(state, unix_ms - log_now)
        deadline = self._next_tick(state)
        if has_entries or deadline is None or deadline > log_now:
            return groups
        if self._needs_tick(state, deadline):
            groups.append(Group(Kind.TICK, 1, b""))
        return groups

    def anchor(self, state: Multiplexer, now: float, boot_id: bytes) -> list[Group]:
        """Return a TICK that ties log time to the host's boot clock, if leases still need one.

        It must come first in this turn's batch, and lets leases account for downtime after a
        restart. Only a sole member can rely on this, because clones of a virtual machine share a
        boot ID.
        """
        raft = self._raft
        if state.sessions.leases.clock.is_anchored or not raft.configuration.is_alone(
            raft.state.node_id
        ):
            return []
        anchor_ms = int(1000 * now) - raft.leader_time(now)
        return [Group(Kind.TICK, 1, BOOT_TICK.pack(boot_id, anchor_ms))]

    def proposed(self) -> None:
        """Record that the entries from `due` have been proposed."""
        self._proposed_to = self._raft.last_index

    def is_in_flight(self, state: Multiplexer) -> bool:
        """Return whether entries from `due` are still unapplied, which blocks further expiries."""
        return state.index < self._proposed_to

    def deadline(self, state: Multiplexer, now: float) -> float:
        """Return when the next expiry or TICK will be due, assuming no further input."""
        if not self._raft.is_leader_ready:
            return math.inf
        times = [self._next_expiry(state), self._next_tick(state)]
        if times[1] is not None and not self._needs_tick(state, times[1]):
            times.pop()
        at = min((time for time in times if time is not None), default=None)
        if at is None:
            return math.inf
        return now + max((at - self._raft.leader_time(now)) / 1000, 0.001)

    def tick_at(self, state: Multiplexer, now: float) -> float:
        """Return the earliest time at which a TICK can be due. An entry may make it unnecessary."""
        at = self._next_tick(state) if self._raft.is_leader_ready else None
        return math.inf if at is None else now + (at - self._raft.leader_time(now)) / 1000

    def is_left_to_log(self, state: Multiplexer) -> bool:
        """Return whether an unapplied entry will trigger the state machines' earliest deadline.

        In that case, `deadline` ignores the state machines.
        """
        first = self._next_tick(state) if self._raft.is_leader_ready else None
        return first is not None and not self._needs_tick(state, first)

    def _correct_wall_time(self, state: Multiplexer, measured: int) -> list[Group]:
        """Return a TICK that corrects the replicated wall time, if that is needed and possible.

        `measured` is the leader's Unix time minus log time, in ms. A correction is needed if the
        smallest of the last three measurements differs from the replicated offset by more than
        WALL_ERROR_MAX_MS.
        """
        offsets = self._offsets
        offsets.append(measured)
        # A pause between reading the two clocks looks like a jump forward, which would expire keys
        # early. The smallest of several measurements ignores it.
        offset = min(offsets)
        if (
            abs(offset - (state.unix_offset or 0)) <= WALL_ERROR_MAX_MS
            or len(offsets) != offsets.maxlen
            or not self._raft.is_leader_ready
            or self.is_in_flight(state)
            or level_of(state.levels, PROGRAM) < 3
        ):
            return []
        return [Group(Kind.TICK, 1, offset.to_bytes(8, signed=True))]

    def _next_expiry(self, state: Multiplexer) -> int | None:
        """Return the log time at which the next session may be ended."""
        expiry = state.next_expiry()
        if expiry is None or self.is_in_flight(state):
            return None
        return max(expiry, self._hold_until)

    def _next_tick(self, state: Multiplexer) -> int | None:
        """Return the log time by which the log needs another entry, if any.

        While disk space is short, only a deadline itself needs one. Regular ticks would use up the
        space that is kept for deletes, and a full server would retry them without end.
        """
        deadline, shortage = state.next_deadline(), self._shortage()
        if deadline is None or (shortage is not None and shortage.supply is Supply.DISK):
            return deadline
        return min(deadline, state.time + TICK_GAP_MAX_MS)

    def _needs_tick(self, state: Multiplexer, deadline: int) -> bool:
        """Return whether a new entry is needed to trigger a state machine's `deadline`.

        None is needed if the log has an unapplied entry whose log time has reached the deadline.
        """
        return deadline > self._raft.log_time or state.index >= self._raft.last_index
