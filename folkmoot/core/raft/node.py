"""`Raft`, the entry point of one server's consensus module.

Pure: no I/O, no clock, no randomness of its own, no logging. The driver, which is the server or the
simulator, does the following in each iteration of its loop:

    1. Pass in each input, with `step`, `propose`, `read_index`, `tick` and so on.
    2. Call `ready()`, and send its messages.
    3. Start its writes in order, and call `durable(number)` as they complete.
    4. Apply batches up to its `commit_index`, and call `applied(index)`.
    5. Serve each of its reads once the read's index is applied.

`Raft` dispatches inputs and changes roles. Its read-only methods are in `RaftQueries` (queries.py).
The rest of the work is done by components that share one `State`:

    Elections        runs the election timer, and handles votes
    Follower         handles appends from the leader
    ForwardedReads   requests read indexes from the leader
    LeaderState      replicates and commits; exists only while this server leads

A server adopts a higher term before it acts on the message (§3.3). It rejects appends and vote
requests of a lower term, and drops other stale messages (bugs A5, A6, A9). Vote requests are an
exception: the term is not adopted for a pre-vote, or if leader stickiness rejects the request.

Source: figure 3.1.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence, Set
from random import Random
from typing import Any

from folkmoot.core.config import RaftConfig
from folkmoot.core.errors import NotLeader, Overloaded, RemoteProtocolError
from folkmoot.core.protocol.batch import Batch, Group
from folkmoot.core.protocol.log_write import HardState, LogPoint, Write
from folkmoot.core.raft.effects import Ready
from folkmoot.core.raft.election import Elections
from folkmoot.core.raft.follower import Follower
from folkmoot.core.raft.leader import LeaderState
from folkmoot.core.raft.log import LogView
from folkmoot.core.raft.membership import Configuration
from folkmoot.core.raft.messages import (
    Append,
    AppendReply,
    Message,
    ReadIndexReply,
    ReadIndexRequest,
    TimeoutNow,
    VoteReply,
    VoteRequest,
)
from folkmoot.core.raft.queries import RaftQueries
from folkmoot.core.raft.quorum import VoteResult
from folkmoot.core.raft.reads import ForwardedReads
from folkmoot.core.raft.state import Role, State
from folkmoot.core.raft.trace import MessageIgnored
from folkmoot.core.types import NodeId

TERM_JUMP_MAX = 1 << 30
"""How far a message's term may exceed this server's: three years of ten elections a second.

Without a limit, one message with the largest possible term would prevent all later elections.
"""


class Raft(RaftQueries):
    """One member's consensus module. The module docstring explains how to drive it.

    - Each term has at most one leader (§3.4), which only appends to its log (§3.5).
    - A message is sent only once the term, vote or acknowledgement in it is durable (§3.8).
    - Time is the caller's monotonic clock, in seconds, and never runs backwards.
    """

    def __init__(
        self,
        *,
        node_id: NodeId,
        config: RaftConfig,
        configuration: Configuration,
        hard_state: HardState,
        log: LogView,
        rng: Random,
        now: float,
        committed_index: int = 0,
    ) -> None:
        """Start or restart from the durable state.

        `configuration` comes from the bootstrap list or the snapshot, and any configuration in the
        log overrides it. `committed_index` is the snapshot's last index, which counts as committed
        and applied. The log may start before it. A nonzero term means a restart, after which the
        server grants no votes for one minimum election timeout.
        """
        log.limit_cache(config.cache_bytes)
        self.state = State(
            node_id=node_id,
            config=config,
            configuration=configuration,
            hard_state=hard_state,
            log=log,
            committed_index=committed_index,
            rng=rng,
            now=now,
        )
        self._effects = self.state.effects
        self._election = Elections(self.state)
        self._follower = Follower(self.state)
        self._forwarded = ForwardedReads(self.state)
        self._leader: LeaderState | None = None
        self._newest_round = 0
        self._handlers: dict[type, Callable[[NodeId, Any], None]] = {
            AppendReply: self._on_append_reply,
            TimeoutNow: self._on_timeout_now,
            ReadIndexRequest: self._on_read_request,
            ReadIndexReply: self._on_read_reply,
        }

    # -- queries that depend on the time -------------------------------------------------------

    def is_led(self, now: float) -> bool:
        """Whether this server leads, or has heard a leader within an election timeout."""
        return self._election.is_led(now)

    def leader_time(self, now: float) -> int:
        """Return the log time that an entry proposed now would get, in ms. Raises NotLeader."""
        self._advance(now)
        return self._require_leader().log_time()

    def lease_valid(self, now: float) -> bool:
        """Return whether a read of the applied state is linearizable right now (§6.4.1).

        Call this after reading the state. Otherwise the lease could expire during a pause between
        the check and the read (bug C6).
        """
        self._advance(now)
        return self._leader is not None and self.state.now < self._leader.lease_until()

    # -- inputs --------------------------------------------------------------------------------

    def step(self, sender: NodeId, message: Message, now: float) -> None:
        """Handle a message. An invalid one raises RemoteProtocolError and has no effect."""
        if now > self.state.now:
            self.state.now = now
        if message.term > self.state.term + TERM_JUMP_MAX:
            raise RemoteProtocolError(
                f"{type(message).__name__} from node {sender} has term {message.term}, "
                f"which is implausibly far ahead of the current term {self.state.term}"
            )
        if type(message) is AppendReply and message.term == self.state.term:
            if self._leader is not None:
                self._leader.handle_reply(sender, message)
            return
        if type(message) is Append:
            self._on_append(sender, message)
            return
        if type(message) is VoteRequest:
            self._on_vote_request(sender, message)
            return
        if type(message) is VoteReply:
            self._on_vote_reply(sender, message)
            return
        term = self.state.term
        if message.term > term:
            # Adopt a higher term before handling the message (§3.3).
            self._become_follower(message.term)
        elif message.term < term:
            name, reason = type(message).__name__, f"old term {message.term}"
            self._effects.trace.append(MessageIgnored(sender, name, reason))
            return
        self._handlers[type(message)](sender, message)

    def propose(self, groups: Sequence[Group], now: float, flags: int = 0) -> Batch:
        """Append `groups` as one batch and return it. The batch may or may not commit later.

        Raises NotLeader, Overloaded (at `uncommitted_bytes_max`) or Unavailable (during a
        leadership transfer). In those cases nothing was appended.
        """
        if now > self.state.now:
            self.state.now = now
        return (self._leader or self._require_leader()).propose(groups, flags)

    def begin(self, configuration: Configuration, now: float) -> None:
        """Adopt a newly bootstrapped cluster's configuration, and start the election timer."""
        self._advance(now)
        self.state.begin(configuration)
        self._election.begin()

    def change_members(self, target: Configuration, expected_index: int, now: float) -> Batch:
        """Start changing the configuration of entry `expected_index` to `target`.

        Returns the change's first entry. This leader or its successor completes the change, which
        is done once `configuration` is committed and not joint. Raises NotLeader, or the errors of
        `LeaderState.change_members`.
        """
        self._advance(now)
        return self._require_leader().change_members(target, expected_index)

    def tick(self, now: float) -> None:
        """Handle expired timers. This is cheap if none has expired."""
        self._advance(now)
        if self.state.now < self.deadline():
            return
        self._forwarded.expire()
        if self._leader is not None:
            if self._leader.is_quorum_lost():
                self._become_follower(self.state.term)
            else:
                self._leader.tick()
        elif self.state.now >= self._election.deadline:
            self._become_pre_candidate()

    def deadline(self) -> float:
        """Return when `tick` must next be called, or infinity if no timer is running."""
        if self._leader is not None:
            return self._leader.deadline
        return min(self._election.deadline, self._forwarded.deadline)

    def durable(self, number: int, now: float) -> None:
        """Record that every write up to `number` is on disk."""
        if now > self.state.now:
            self.state.now = now
        if self._leader is not None:  # a leader's term and vote are already durable
            self._effects.durable(number)
            self._leader.advance_commit()
            return
        was_pending = not self._effects.is_term_durable
        self._effects.durable(number)
        if was_pending and self._effects.is_term_durable:
            # Time spent on the disk must not count towards the election timeout (bug A12).
            self._election.reset_timer()
            if self.state.role is Role.CANDIDATE:
                self._continue_election(self._election.own_vote_durable())

    def read_index(self, token: int, now: float) -> None:
        """Request the index that this server must apply before a linearizable read (§6.4).

        `token` later appears in `Ready.reads` or `Ready.reads_lost`. Raises Overloaded at
        `pending_reads_max`.
        """
        if now > self.state.now:
            self.state.now = now
        if self._leader is not None:
            self._leader.reads.add(None, token)
        else:
            self._forwarded.add(token)

    def applied(self, index: int) -> None:
        """Record that the driver has applied all entries up to `index`."""
        state = self.state
        limit = min(state.commit_index, self._effects.durable_index)
        assert state.applied_index <= index <= limit, (
            f"applied {index} after {state.applied_index}, committed and durable is {limit}"
        )
        state.applied_index = index
        state.log.applied(index)

    def compact(self, index: int, now: float) -> None:
        """Discard the log up to `index`, a batch boundary that is applied and in the snapshot.

        Call this before the storage deletes those batches. It does nothing if they are already
        compacted.
        """
        self._advance(now)
        if index > self.state.log.start_index:
            self.state.compact(index)
            if self._leader is not None:
                self._leader.log_compacted()

    def install(
        self, index: int, term: int, log_time: int, configuration: Configuration, now: float
    ) -> None:
        """Replace the log with a snapshot that ends at `index` (figure 5.3).

        `may_install` must be true. The install is queued like any other write. Once it is durable,
        `Ready.commit_index` reaches `index`, and the driver must restore the snapshot. The election
        timer is left alone, because the leader's heartbeats keep resetting it (bug A15).
        """
        self._advance(now)
        assert self.may_install(index, term), (
            f"install of {index} in term {term}, of which {self.status()} has no use"
        )
        self.state.install(LogPoint(index, term, log_time), configuration)

    def transfer_leadership(self, target: NodeId | None, now: float) -> None:
        """Start transferring leadership to `target`, or to the most up-to-date voter (§3.10).

        Proposals are rejected during the transfer, for at most an election timeout. Raises
        NotLeader, UsageError if the target cannot lead, or Unavailable if no voter can take over or
        a transfer to another target is in progress.
        """
        self._advance(now)
        self._require_leader().transfer(target)

    def peer_connected(self, peer: NodeId) -> None:
        """Handle a new connection to or from `peer`. Earlier messages may have been lost."""
        self._election.repeat_pre_vote(peer)

    def set_commit_interest(self, interested: bool) -> None:
        """Set whether local clients are waiting for commits. Append replies report this."""
        self._follower.wants_commit = interested

    def set_may_lead(self, has_log_space: bool) -> None:
        """Set whether the disk has space for a new leader's entries, which a campaign requires."""
        self.state.has_log_space = has_log_space

    def set_full_followers(self, full: Set[NodeId], backlog_bytes: int) -> None:
        """Throttle followers whose disks are full. See `LeaderState.set_full_followers`."""
        if self._leader is not None:
            self._leader.set_full_followers(full, backlog_bytes)

    def log_read(self, peer: NodeId, batches: Sequence[Batch]) -> None:
        """Deliver the result of a `LogRead`. `batches` is empty if the read failed."""
        if self._leader is not None:
            self._leader.log_read(peer, batches)

    def ready(self) -> Ready:
        """Return all effects since the previous call."""
        (self._leader or self._forwarded).flush()
        return self._effects.take(self.state.commit_index)

    def take_writes(self) -> list[Write]:
        """Return only the writes since the previous call. Other effects wait for `ready`."""
        return self._effects.take_writes()

    # -- messages ------------------------------------------------------------------------------

    def _on_append(self, sender: NodeId, message: Append) -> None:
        state = self.state
        if message.term < state.term:
            self._follower.refuse_old_term(sender, message)
            return
        first_new = self._follower.validate(message)
        if message.term > state.term:
            self._become_follower(message.term, sender)
        elif state.role is Role.LEADER or state.leader not in (None, sender):
            # A term has only one leader (§3.2), so the sender cannot have been elected.
            raise RemoteProtocolError(
                f"append from node {sender} in term {state.term}, which node {state.leader} leads"
            )
        elif state.leader is None:
            # The sender won this term, so a candidate must step down (§3.4, bug A5).
            self._become_follower(state.term, sender)
        self._election.heard_leader()
        self._follower.accept(sender, message, first_new)

    def _on_append_reply(self, sender: NodeId, reply: AppendReply) -> None:
        if self._leader is not None:
            self._leader.handle_reply(sender, reply)

    def _on_vote_request(self, sender: NodeId, request: VoteRequest) -> None:
        refusal = self._election.refusal(sender, request)
        if refusal:
            self._election.answer(sender, request, refusal)
            return
        # Adopt the term of a real vote request (§3.3), but not that of a pre-vote (§9.6).
        if request.term > self.state.term and not request.pre:
            self._become_follower(request.term)
        is_granted = self._election.consider(sender, request)
        if is_granted and request.pre and self._election.yield_to(sender, request):
            self._become_follower(self.state.term, self.state.leader)

    def _on_vote_reply(self, sender: NodeId, reply: VoteReply) -> None:
        if reply.term > self.state.term:
            if self._election.is_for_last_campaign(reply):
                self._become_follower(reply.term)
        else:
            self._continue_election(self._election.count(sender, reply))

    def _on_timeout_now(self, sender: NodeId, message: TimeoutNow) -> None:
        state = self.state
        may_lead = state.has_log_space and state.configuration.may_lead(state.node_id)
        if sender == state.leader and may_lead:
            # The leader has verified that this log is complete, so skip the pre-vote (§3.10).
            state.transferred_at = state.now
            self._become_candidate(transfer=True)
        else:
            event = MessageIgnored(sender, "TimeoutNow", "not from the leader, or unable to lead")
            self._effects.trace.append(event)

    def _on_read_request(self, sender: NodeId, request: ReadIndexRequest) -> None:
        if self._leader is not None:
            try:
                self._leader.reads.add(sender, request.question)
            except Overloaded:
                pass
            else:
                return
        self._effects.send(sender, ReadIndexReply(self.state.term, request.question, 0))

    def _on_read_reply(self, sender: NodeId, reply: ReadIndexReply) -> None:
        if sender == self.state.leader and self._leader is None:
            self._forwarded.handle_reply(reply)

    # -- roles ---------------------------------------------------------------------------------

    def _become_follower(self, term: int, leader: NodeId | None = None) -> None:
        """Follow `leader` in `term`, or wait for one. The vote is kept unless the term rises."""
        state = self.state
        self._step_down()
        if term > state.term or leader != state.leader:
            self._forwarded.lose()
        if term > state.term:
            state.raise_term(term)
        state.set_role(Role.FOLLOWER)
        state.set_leader(leader)
        self._election.reset_timer()

    def _become_pre_candidate(self) -> None:
        """Start a pre-vote, which changes no durable state (§9.6)."""
        state = self.state
        self._forwarded.lose()
        state.set_role(Role.PRE_CANDIDATE)
        state.set_leader(None)
        self._continue_election(self._election.campaign(state.term + 1, pre=True))

    def _become_candidate(self, *, transfer: bool = False) -> None:
        """Start an election. Requests wait until the term and vote are durable (§3.4, §3.8)."""
        state = self.state
        self._forwarded.lose()
        state.raise_term(state.term + 1, state.node_id)
        state.set_role(Role.CANDIDATE)
        state.set_leader(None)
        self._continue_election(self._election.campaign(state.term, pre=False, transfer=transfer))

    def _continue_election(self, result: VoteResult) -> None:
        if result is VoteResult.PENDING:
            return
        if result is VoteResult.LOST:
            self._become_follower(self.state.term)
        elif self.state.role is Role.PRE_CANDIDATE:
            self._become_candidate()
        else:
            self._become_leader()

    def _become_leader(self) -> None:
        state = self.state
        assert state.role is Role.CANDIDATE, f"{state.role} won an election"
        state.set_role(Role.LEADER)
        state.set_leader(state.node_id)
        self._leader = LeaderState(state, self._newest_round)

    def _step_down(self) -> None:
        """Discard the leader state. A later leader may still commit its pending proposals."""
        if self._leader is not None:
            self._newest_round = self._leader.newest_round
            self._leader.reads.lose()
            self._leader = None

    # -- helpers -------------------------------------------------------------------------------

    def _advance(self, now: float) -> None:
        if now > self.state.now:
            self.state.now = now

    def _require_leader(self) -> LeaderState:
        if self._leader is None:
            leader = self.state.leader
            raise NotLeader(
                f"node {self.state.node_id} does not lead"
                + (f"; node {leader} does" if leader is not None else "; no leader is known")
            )
        return self._leader
