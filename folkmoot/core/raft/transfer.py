"""Leadership transfer (§3.10): pause proposals, let the target catch up, and send TimeoutNow.

Pure: no I/O, no clock, no randomness. leader.py consults this state before it accepts a proposal or
uses its lease.

The target's election bypasses leader stickiness, on which the lease depends. The lease is therefore
suspended during a transfer. Once TimeoutNow is sent, the lease stays void for the rest of the term,
even if the transfer is aborted (bug A14):

    1. A leads term 5, sends TimeoutNow to B, and aborts after an election timeout.
    2. A accepts proposals again, and its heartbeats are acknowledged.
    3. The delayed TimeoutNow reaches B, which wins term 6 and commits a write.
    4. With a lease, A would serve stale reads until it learned of term 6.

Proposals and ReadIndex reads are safe in step 2, because both need a quorum.
"""

from __future__ import annotations

import math

from folkmoot.core.errors import Unavailable, UsageError
from folkmoot.core.raft.follower_progress import FollowerProgress
from folkmoot.core.raft.messages import TimeoutNow
from folkmoot.core.raft.replication import Replication
from folkmoot.core.raft.state import State
from folkmoot.core.raft.trace import TransferChanged
from folkmoot.core.types import NodeId


class Transfer:
    """A leader's attempts to transfer leadership, one at a time.

    - Nothing is proposed during an attempt, which ends within an election timeout.
    - TimeoutNow is sent only once the whole log is durable on the target.
    """

    __slots__ = (
        "_replication",
        "_state",
        "_timeout_now_sent",
        "deadline",
        "lease_is_void",
        "target",
    )

    def __init__(self, state: State, replication: Replication) -> None:
        self._state = state
        self._replication = replication
        self.target: NodeId | None = None
        """The intended successor, or None if no transfer is in progress."""
        self.deadline = math.inf
        self._timeout_now_sent = False
        self.lease_is_void = False
        """Whether TimeoutNow was sent in this term, so an election may bypass stickiness."""

    def start(self, target: NodeId | None) -> None:
        """Start a transfer, unless it is already in progress. Raises UsageError or Unavailable."""
        state = self._state
        if self.target is not None:
            if target in (None, self.target):
                return
            raise Unavailable(f"leadership is being transferred to node {self.target}")
        if target is None:
            target = self._best_target()
        elif target == state.node_id:
            return
        elif target not in self._replication.progress or not state.configuration.may_lead(target):
            raise UsageError(f"node {target} cannot lead: choose a voter that is not a witness")
        self.target = target
        state.transferred_at = state.now
        self.deadline = state.now + state.config.election_timeout_s
        self._timeout_now_sent = False
        state.effects.trace.append(TransferChanged(target, "started"))
        self.advance(self._replication.progress[target])

    def _best_target(self) -> NodeId:
        """Return the reachable voter with the highest match index, excluding witnesses."""
        state = self._state
        silent_since = state.now - state.config.election_timeout_s
        eligible = [
            progress
            for peer, progress in sorted(self._replication.progress.items())
            if state.configuration.may_lead(peer) and progress.contact_at > silent_since
        ]
        if not eligible:
            raise Unavailable("no other voter responded within an election timeout")
        return max(eligible, key=lambda progress: progress.match_index).peer

    def advance(self, progress: FollowerProgress) -> None:
        """Send TimeoutNow if this follower is the target and has stored the whole log."""
        state = self._state
        if progress.peer != self.target or progress.match_index < state.log.last_index:
            return
        if not self._timeout_now_sent:
            self._timeout_now_sent = True
            state.effects.trace.append(TransferChanged(progress.peer, "told"))
        self.lease_is_void = True
        state.effects.send(progress.peer, TimeoutNow(state.term))

    def tick(self) -> None:
        """Abort a transfer that has timed out, so that proposals are accepted again."""
        if self.target is not None and self._state.now >= self.deadline:
            self._state.effects.trace.append(TransferChanged(self.target, "given up"))
            self.target, self.deadline = None, math.inf

    def repeat(self) -> None:
        """Resend TimeoutNow at each heartbeat, in case it was lost."""
        if self.target is not None:
            self.advance(self._replication.progress[self.target])
