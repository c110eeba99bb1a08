"""The leader's record of one follower's log, and flow control for that follower.

Pure: no I/O, no clock, no randomness. A follower is in one of three states:

- `PROBE`: the leader is searching for the last matching index. It sends one append with batches for
  each new position, and then only heartbeats. A success leads to `PIPELINE`.
- `PIPELINE`: the logs match up to `match_index`, and appends are sent optimistically within a
  window. A rejection that is not stale, or an election timeout of silence, leads to `PROBE`.
- `SNAPSHOT`: the follower needs batches that were compacted. Heartbeats probe at the start of the
  leader's log, and a success leads to `PIPELINE`. `core/snapshot` transfers the snapshot.

Stale rejections are ignored (bug B10), and a reply by itself never triggers an append (bug B11):

    1. Appends with prev_index 10, 20 and 30 are in flight, and the first is lost.
    2. The follower rejects the other two, and suggests index 11 each time.
    3. The first rejection starts a probe with prev_index 10. The second has prev_index 30, so it is
       ignored. Acting on both would double the traffic after every loss.

Source: §3.5, §10.2.1.
"""

from __future__ import annotations

import enum
import math
from collections import deque
from collections.abc import Sequence

from folkmoot.core.protocol.batch import Batch
from folkmoot.core.raft.messages import AppendReply
from folkmoot.core.types import NodeId


class ProgressState(enum.StrEnum):
    """How the leader currently replicates to a follower."""

    PROBE = "probe"
    PIPELINE = "pipeline"
    SNAPSHOT = "snapshot"


class FollowerProgress:
    """Replication state of one follower, recreated in each term and whenever the follower joins.

    - match_index < next_index, and match_index never decreases (bug B10).
    - Replies to rounds before `first_round` date from the peer's earlier membership, and are
      ignored (bug B14). The caller filters out older terms.
    - Data in flight is limited in batches and bytes, but no batch is too large to send (bug B13).
    """

    __slots__ = (
        "_inflight",
        "acked_round",
        "acked_sent_at",
        "appends_max",
        "contact_at",
        "due",
        "first_round",
        "inflight_batches",
        "inflight_bytes",
        "loaded",
        "match_index",
        "matched_round",
        "next_index",
        "peer",
        "probe_sent",
        "reading",
        "round_trip_s",
        "sent_commit",
        "state",
        "wants_commit",
    )

    def __init__(self, peer: NodeId, next_index: int, first_round: int, now: float) -> None:
        self.peer = peer
        self.state = ProgressState.PROBE
        self.match_index = 0
        self.matched_round = first_round
        """The latest round when `match_index` last rose. A reply to a later round that reports a
        shorter log proves that the follower has lost data.
        """
        self.next_index = next_index
        self.first_round = first_round
        self.acked_round = 0
        """The latest heartbeat round that the follower has acknowledged."""
        self.acked_sent_at = -math.inf
        """When `acked_round` started. The leader lease is measured from this time (bug C4)."""
        self.round_trip_s: float | None = None
        """The latest round-trip time that included no disk sync. Used only in status reports."""
        self.contact_at = now
        """When the latest reply arrived. It starts at `now`, to allow a full timeout."""
        self.due = True
        """An append must go out at the next ready(), whether or not it carries batches."""
        self.probe_sent = False
        self.appends_max: int | None = None
        """The limit on pipelined appends while the follower's disk is full, or None."""
        self.wants_commit = False
        self.sent_commit = 0
        """The highest commit index that the follower can derive from the appends sent so far."""
        self.reading = False
        """Whether the follower's next batches are being read from storage."""
        self.loaded: Sequence[Batch] = ()
        """Batches from `next_index` on that were read from storage but not sent yet."""
        self.inflight_batches = 0
        self.inflight_bytes = 0
        self._inflight: deque[tuple[int, int, int]] = deque()
        """(last index, batches, bytes) of each append that is not yet acknowledged."""

    # -- sending -------------------------------------------------------------------------------

    def may_send_batches(self, window_batches: int, window_bytes: int) -> bool:
        """Return whether an append with batches may go out now."""
        if self.state is ProgressState.PIPELINE:
            if self.appends_max is not None:
                return len(self._inflight) < self.appends_max
            return self.inflight_batches < window_batches and self.inflight_bytes < window_bytes
        return self.state is ProgressState.PROBE and not self.probe_sent

    def sent(self, batches: Sequence[Batch]) -> None:
        """Record that `batches`, which start at `next_index`, were sent."""
        if self.state is not ProgressState.PIPELINE:
            return  # a probe advances `next_index` only when it is acknowledged
        assert batches[0].first_index == self.next_index, (
            f"sent {batches[0].first_index}, next is {self.next_index}"
        )
        last_index, size_bytes = batches[-1].last_index, 0
        for batch in batches:
            size_bytes += len(batch.data)
        self.next_index = last_index + 1
        self._inflight.append((last_index, len(batches), size_bytes))
        self.inflight_batches += len(batches)
        self.inflight_bytes += size_bytes

    # -- replies -------------------------------------------------------------------------------

    def matched(self, index: int, verified: int) -> bool:
        """Record that the follower's log is durable up to `index` and matches up to `verified`.

        Returns whether `match_index` advanced.
        """
        if self.state is not ProgressState.PIPELINE:
            self._become(ProgressState.PIPELINE, max(index, verified, self.match_index) + 1)
        elif index <= self.match_index:
            return False  # a delayed or duplicate reply
        has_advanced = index > self.match_index
        self.match_index = max(index, self.match_index)
        self.next_index = max(self.next_index, self.match_index + 1)
        inflight = self._inflight
        while inflight and inflight[0][0] <= index:
            _, batches, size_bytes = inflight.popleft()
            self.inflight_batches -= batches
            self.inflight_bytes -= size_bytes
        return has_advanced

    def is_current_rejection(self, reply: AppendReply) -> bool:
        """Return whether a rejection refers to an outstanding append, not a stale one (bug B10)."""
        if self.state is ProgressState.PIPELINE:
            return self.match_index < reply.prev_index < self.next_index
        return reply.prev_index == self.next_index - 1

    def become_probe(self, next_index: int, *, paced: bool = False) -> None:
        """Start probing at `next_index`. If `paced`, probe only with heartbeats."""
        self._become(ProgressState.PROBE, next_index)
        self.probe_sent = paced

    def become_snapshot(self, next_index: int) -> None:
        """Record that the follower needs a snapshot, because its next batches were compacted."""
        self._become(ProgressState.SNAPSHOT, next_index)

    def _become(self, state: ProgressState, next_index: int) -> None:
        assert next_index > self.match_index, f"next {next_index}, match is {self.match_index}"
        self.state = state
        self.next_index = next_index
        self.probe_sent = False
        self.sent_commit = 0
        self.reading = False
        self.loaded = ()
        self._inflight.clear()
        self.inflight_batches = self.inflight_bytes = 0
