"""Linearizable reads with the ReadIndex protocol (§6.4), on the leader and on followers.

Pure: no I/O, no clock, no randomness. The caller identifies each read by a token. The token comes
back either with the index to apply before serving the read, or as lost.

On the leader, all reads that are waiting at `ready()` share one new heartbeat round, and use the
commit index of that moment. A quorum's acknowledgement proves that no later leader had committed
anything when the round started. Reads wait until an entry of the leader's term has committed,
because its commit index may be stale before that (bug C1).

A follower sends the leader one request for all its waiting reads. A request is valid only for that
leader and term (bug C3):

    1. Follower F requests a read index from A, the leader of term 5.
    2. A is deposed. B leads term 6, and commits and acknowledges a write.
    3. A's delayed reply arrives, with an index from before that write.

F fails the read when it learns of term 6, and the term check drops the reply. Terms do not protect
against a restart, so request IDs start at a random number:

    1. F sends request 1 in term 5 and crashes. A's reply, index 10, is delayed.
    2. Entry 11 is committed and acknowledged. F restarts in term 5, and receives a new read.
    3. If F used ID 1 again, it would accept the old reply and miss entry 11.

A server that is not the leader rejects a request instead of forwarding it again (bug K5).
"""

from __future__ import annotations

import math
from collections import deque

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import Overloaded
from folkmoot.core.raft.effects import ReadState
from folkmoot.core.raft.messages import ReadIndexReply, ReadIndexRequest
from folkmoot.core.raft.state import State
from folkmoot.core.raft.trace import ReadsLost
from folkmoot.core.types import NodeId


@lazy_attrs.define
class _Round:
    number: int
    index: int
    reads: list[tuple[NodeId | None, int]]
    """(None, token) for a local read, or (follower, request ID) for a forwarded one."""


class LeaderReads:
    """Reads that are waiting for a heartbeat round to start, or to be acknowledged.

    - A read's round starts after the read arrives. Its index is the commit index at that start.
    - Confirming a round also confirms all earlier rounds.
    """

    __slots__ = ("_state", "count", "rounds", "waiting")

    def __init__(self, state: State) -> None:
        self._state = state
        self.waiting: list[tuple[NodeId | None, int]] = []
        """Reads that have not been assigned to a round yet."""
        self.rounds: deque[_Round] = deque()
        """Rounds that a quorum has yet to acknowledge, oldest first."""
        self.count = 0
        """The total number of unconfirmed reads."""

    def add(self, requester: NodeId | None, number: int) -> None:
        """Queue a follower's request ID, or a local read's token if `requester` is None.

        Raises Overloaded at `pending_reads_max`, without queuing the read.
        """
        limit = self._state.config.pending_reads_max
        if self.count >= limit:
            raise Overloaded(f"pending_reads_max: {self.count} reads wait, the limit is {limit}")
        self.count += 1
        self.waiting.append((requester, number))

    def begin(self, number: int) -> None:
        """Assign all waiting reads to round `number`, which starts now."""
        self.rounds.append(_Round(number, self._state.commit_index, self.waiting))
        self.waiting = []

    def confirm(self, acknowledged: int) -> list[tuple[NodeId, int]]:
        """Confirm the reads of all rounds up to `acknowledged`.

        Returns (follower, index) for each forwarded read. The caller must make sure that those
        followers learn that the index is committed.
        """
        forwarded: list[tuple[NodeId, int]] = []
        while self.rounds and self.rounds[0].number <= acknowledged:
            confirmed = self.rounds.popleft()
            self.count -= len(confirmed.reads)
            for requester, number in confirmed.reads:
                if requester is None:
                    self._state.effects.reads.append(ReadState(number, confirmed.index))
                else:
                    reply = ReadIndexReply(self._state.term, number, confirmed.index)
                    self._state.effects.send(requester, reply)
                    forwarded.append((requester, confirmed.index))
        return forwarded

    def lose(self) -> None:
        """Fail all reads when the leader steps down. Followers fail their own forwarded reads."""
        everything = [*self.waiting, *[read for r in self.rounds for read in r.reads]]
        own = [token for requester, token in everything if requester is None]
        if own:
            self._state.effects.reads_lost.extend(own)
            self._state.effects.trace.append(ReadsLost(len(own), "leadership lost"))
        self.waiting, self.count = [], 0
        self.rounds.clear()


class ForwardedReads:
    """A follower's reads that are waiting for a read index from the leader.

    - All reads fail when the leader or the term changes (bug C3).
    - A request fails after an election timeout without a reply, because messages can be lost.
    - After a rejection, no request is sent for one heartbeat interval. The other server is
      overloaded or has restarted as a follower, and immediate retries would be a busy loop.
    - Request IDs are not reused, even after a restart.
    """

    __slots__ = ("_backoff_until", "_count", "_in_flight", "_request_id", "_state", "_waiting")

    def __init__(self, state: State) -> None:
        self._state = state
        self._waiting: list[int] = []
        """Tokens of the reads that the next request will cover."""
        self._in_flight: dict[int, tuple[float, list[int]]] = {}
        """(time sent, read tokens) by request ID, oldest first."""
        self._request_id = state.rng.getrandbits(60)
        self._backoff_until: float | None = None
        self._count = 0

    def add(self, token: int) -> None:
        """Queue a read, or fail it if no leader is known. Raises Overloaded at the limit."""
        limit = self._state.config.pending_reads_max
        if self._state.leader is None:
            self._lost([token], "no leader is known")
        elif self._count >= limit:
            raise Overloaded(f"pending_reads_max: {self._count} reads wait, the limit is {limit}")
        else:
            self._count += 1
            self._waiting.append(token)

    @property
    def deadline(self) -> float:
        """When the oldest request times out or the backoff ends, whichever is earlier."""
        due = math.inf if self._backoff_until is None else self._backoff_until
        for sent_at, _ in self._in_flight.values():
            return min(due, sent_at + self._state.config.election_timeout_s)
        return due

    def flush(self) -> None:
        """Send the leader one request for all waiting reads, unless backing off."""
        if not self._waiting or self._backoff_until is not None:
            return
        state = self._state
        assert state.leader is not None, "reads wait for a leader, and none is known"
        self._request_id += 1
        self._in_flight[self._request_id] = (state.now, self._waiting)
        self._waiting = []
        state.effects.send(state.leader, ReadIndexRequest(state.term, self._request_id))

    def handle_reply(self, reply: ReadIndexReply) -> None:
        """Handle the current leader's reply. A reply with an unknown request ID is ignored."""
        _, tokens = self._in_flight.pop(reply.question, (0.0, []))
        self._count -= len(tokens)
        if reply.index > 0:
            reads = [ReadState(token, reply.index) for token in tokens]
            self._state.effects.reads.extend(reads)
        elif tokens:
            self._backoff_until = self._state.now + self._state.config.heartbeat_s
            self._lost(tokens, "refused by the leader")

    def expire(self) -> None:
        """End an elapsed backoff, and fail requests that have waited for an election timeout."""
        if self._backoff_until is not None and self._state.now >= self._backoff_until:
            self._backoff_until = None
        timeout_s = self._state.config.election_timeout_s
        while self._in_flight:
            question, (sent_at, tokens) = next(iter(self._in_flight.items()))
            if self._state.now < sent_at + timeout_s:
                return
            del self._in_flight[question]
            self._count -= len(tokens)
            self._lost(tokens, "no answer from the leader")

    def lose(self) -> None:
        """Fail all reads, because the leader or the term has changed."""
        tokens = [token for _, pending in self._in_flight.values() for token in pending]
        tokens += self._waiting
        self._in_flight, self._waiting, self._count, self._backoff_until = {}, [], 0, None
        if tokens:
            self._lost(tokens, "leader changed")

    def _lost(self, tokens: list[int], reason: str) -> None:
        self._state.effects.reads_lost.extend(tokens)
        self._state.effects.trace.append(ReadsLost(len(tokens), reason))
