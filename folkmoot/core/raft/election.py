"""The election timer, and the rules for requesting, granting and counting votes.

Pure: no I/O, no clock; randomness is the injected generator. This module reports the result of an
election, and node.py changes the role.

Three mechanisms prevent needless elections. All are needed to stay available in a partially
connected network (Cloudflare's outage of 2020; bug A8):

- Pre-vote (§9.6): a server asks whether it would win before it raises its term. No durable state
  changes, so a server that returns from a partition does not disrupt the leader (bug A7).
- Leader stickiness (§4.2.3): a server that has heard from a leader within the minimum election
  timeout rejects votes and pre-votes of any term, unless that leader initiated the election.
- Check quorum (§6.2): a leader steps down when it loses contact with a majority. See leader.py.

Stickiness could shut out a server whose term is higher than the leader's. That server therefore
rejects appends with its own term, which makes the leader adopt the term and step down (bug A9).

The leader lease relies on followers remembering their last heartbeat, which a restart erases. A
restarted server therefore grants no votes for one minimum election timeout (bug C7). Otherwise:

    1. Leader L holds a lease because F acknowledged a heartbeat. The third server is down.
    2. F restarts within 5 ms and forgets the heartbeat. L is partitioned.
    3. The third server returns, wins F's vote and writes, while L still serves reads from its
       lease.

The timer is suspended while a term or vote is being written, and restarts once that is durable.
Otherwise a 200 ms fsync would always outlast a 150 ms timeout (bug A12).

Random timers alone split the vote whenever two fire within one message delay, which is common
between regions. Pre-votes therefore also choose the candidate (`yield_to`):

    1. A and B time out together, with equal logs, and their pre-vote requests cross.
    2. Both grant, but B, which has the higher ID, also withdraws and restarts its timer.
    3. A's grant follows its request on the same link, so B ignores it and only A raises its term.

Source: §3.4, §3.6.1, §3.8, §4.2.3, §9.6; §3.10 for transfers.
"""

from __future__ import annotations

import math

from folkmoot.core.raft.messages import VoteReply, VoteRequest
from folkmoot.core.raft.quorum import VoteResult, vote_result
from folkmoot.core.raft.state import Role, State
from folkmoot.core.raft.trace import VoteAnswered
from folkmoot.core.types import NodeId

_HEAD_START = 0.1
"""The delay of a new cluster's first campaign, in heartbeats. It lets the other servers start."""
_GOLDEN_RATIO = 0.6180339887498949
"""Its multiples spread evenly over [0, 1) when taken modulo 1."""


class Elections:
    """One server's election state, as both candidate and voter.

    - A vote counts only if its term and pre-vote flag match the current election. Each voter of the
      configuration counts once (bug A3), and other servers do not count.
    - A candidate's vote for itself counts only once it is durable, like any other vote.
    - This server votes for at most one candidate per term (§3.4).
    """

    __slots__ = (
        "_deadline",
        "_heard_leader",
        "_last_campaign",
        "_no_votes_until",
        "_state",
        "_votes",
        "_yielded_at",
    )

    def __init__(self, state: State) -> None:
        self._state = state
        self._votes: dict[NodeId, bool] = {}
        self._last_campaign = (0, False)
        """The term and pre-vote flag of this server's latest campaign."""
        self._heard_leader = -math.inf
        self._yielded_at: tuple[int, float] | None = None
        """(term, last leader contact) when this server last yielded to another candidate."""
        self.begin()

    # -- the timer -----------------------------------------------------------------------------

    def begin(self) -> None:
        """Start the election timer. A sole voter campaigns immediately."""
        state = self._state
        voters = state.configuration.voters
        alone = state.configuration.is_alone(state.node_id)
        self._no_votes_until = -math.inf
        if state.term > 0 and not alone:
            self._no_votes_until = state.now + state.config.election_timeout_s
        self._deadline = state.now if alone else state.now + self._random_timeout()
        if state.term == 0 and not alone and state.node_id == min(voters, default=0):
            # In a new cluster, the lowest ID campaigns early so that a leader is elected quickly.
            self._deadline = state.now + state.config.heartbeat_s * _HEAD_START

    @property
    def deadline(self) -> float:
        """When to campaign. Infinite while this server leads, cannot lead or is syncing a term or
        vote.
        """
        state = self._state
        if (
            state.role is Role.LEADER
            or not (state.has_log_space and state.may_campaign())
            or not state.effects.is_term_durable
        ):
            return math.inf
        return self._deadline

    def reset_timer(self) -> None:
        """Restart the timer with a new random timeout, so that split votes do not recur (§3.4)."""
        self._deadline = self._state.now + self._random_timeout()

    def heard_leader(self) -> None:
        """Record contact with the current leader, and restart the election timer."""
        self._heard_leader = self._state.now
        self._deadline = self._state.now + self._random_timeout()

    def is_led(self, now: float) -> bool:
        """Whether this server leads, or has heard a leader within an election timeout."""
        state = self._state
        timeout_s = state.config.election_timeout_s
        return state.role is Role.LEADER or now < self._heard_leader + timeout_s

    def _random_timeout(self) -> float:
        """Return a random timeout. It differs between servers with equal seeds too (bug A12)."""
        state = self._state
        spread = (state.rng.random() + state.node_id * _GOLDEN_RATIO) % 1.0
        if state.term == 0:
            # A new cluster has no leader to wait for, so a short timeout is enough.
            return state.config.heartbeat_s * (0.5 + spread)
        return state.config.election_timeout_s * (1.0 + spread)

    # -- requesting votes ----------------------------------------------------------------------

    def campaign(self, term: int, *, pre: bool, transfer: bool = False) -> VoteResult:
        """Request a vote or pre-vote for `term` from the other voters. Return the result so far."""
        state = self._state
        self._votes = {state.node_id: True} if pre else {}
        self._last_campaign = (term, pre)
        self.reset_timer()
        request = VoteRequest(term, state.log.last_index, state.log.last_term, pre, transfer)
        for voter in sorted(state.configuration.voters | state.configuration.outgoing):
            if voter != state.node_id:
                state.effects.send(voter, request)
        return self.result()

    def repeat_pre_vote(self, voter: NodeId) -> None:
        """Ask a voter again, so that an election after an outage does not wait for the timer."""
        state, log = self._state, self._state.log
        is_voter = voter in state.configuration.voters | state.configuration.outgoing
        if state.role is Role.PRE_CANDIDATE and is_voter and not self._votes.get(voter):
            request = VoteRequest(state.term + 1, log.last_index, log.last_term, True, False)
            state.effects.send(voter, request)

    def is_for_last_campaign(self, reply: VoteReply) -> bool:
        """Return whether `reply` belongs to this server's latest campaign, even a finished one."""
        return self._last_campaign == (reply.election_term, reply.pre)

    def own_vote_durable(self) -> VoteResult:
        """Count this server's vote for itself, now that the vote is durable (§3.8, bug A13)."""
        state = self._state
        assert state.voted_for == state.node_id, f"own vote counted, given to {state.voted_for}"
        self._votes[state.node_id] = True
        return self.result()

    def count(self, sender: NodeId, reply: VoteReply) -> VoteResult:
        """Count a vote, unless its term or pre-vote flag is from another election (bug A3)."""
        state = self._state
        expected = {
            Role.PRE_CANDIDATE: (state.term + 1, True),
            Role.CANDIDATE: (state.term, False),
        }.get(state.role)
        if expected != (reply.election_term, reply.pre):
            return VoteResult.PENDING
        # A delayed rejection of an earlier request must not cancel a granted vote.
        self._votes[sender] = reply.granted or self._votes.get(sender, False)
        return self.result()

    def result(self) -> VoteResult:
        """Return whether the current election is won, lost or pending."""
        return vote_result(self._votes, self._state.configuration.quorums)

    # -- granting votes ------------------------------------------------------------------------

    def refusal(self, sender: NodeId, request: VoteRequest) -> str:
        """Return a reason to reject `request` without adopting its term, or "" if there is none."""
        state = self._state
        if request.term < state.term:
            return "old term"
        if state.now < self._no_votes_until:
            return "restarted"  # bug C7
        # Leader stickiness (§4.2.3) does not apply to a transfer (§3.10). A leader counts itself as
        # alive until check quorum deposes it. A leader that campaigns for a later term has stepped
        # down and holds no lease, so it is exempt too. After an outage, its request arrives right
        # after its last, delayed heartbeats.
        has_resigned = sender == state.leader and request.term > state.term
        if self.is_led(state.now) and not (request.transfer or has_resigned):
            return "leader is alive"
        return ""

    def consider(self, sender: NodeId, request: VoteRequest) -> bool:
        """Reply to a vote request (§3.4, §3.6.1), and return whether the vote was granted.

        Unless this is a pre-vote, the caller has already adopted the request's term.
        """
        state = self._state
        if not state.is_up_to_date(request.last_index, request.last_term):
            reason = "log is behind"
        elif request.pre:
            # A pre-vote is granted only for a term above this server's (§9.6).
            reason = "" if request.term > state.term else "old term"
        elif state.voted_for not in (None, sender):
            reason = f"voted for {state.voted_for}"
        elif state.leader is not None and state.leader != sender:
            reason = f"led by {state.leader}"
        else:
            reason = ""
        if not reason and not request.pre:
            state.vote_for(sender)
            self.reset_timer()
        self.answer(sender, request, reason)
        return not reason

    def yield_to(self, sender: NodeId, request: VoteRequest) -> bool:
        """Return whether to postpone this server's campaign after granting `sender` a pre-vote.

        A server yields only once per term and loss of the leader. Otherwise a sender that can never
        win, for example because it receives nothing, could postpone all others forever.
        """
        state = self._state
        own_log = (state.log.last_term, state.log.last_index)
        ranks_lower = sender < state.node_id or (request.last_term, request.last_index) > own_log
        may_wait = state.role is Role.FOLLOWER or (state.role is Role.PRE_CANDIDATE and ranks_lower)
        vacancy = (state.term, self._heard_leader)
        if not may_wait or self._yielded_at == vacancy:
            return False
        self._yielded_at = vacancy
        return True

    def answer(self, sender: NodeId, request: VoteRequest, reason: str) -> None:
        """Send the vote once it is durable. It is granted if `reason` is empty."""
        state = self._state
        granted = not reason
        state.effects.send(sender, VoteReply(state.term, request.term, request.pre, granted))
        state.effects.trace.append(
            VoteAnswered(sender, request.term, request.pre, granted, reason or "granted")
        )
