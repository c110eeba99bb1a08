"""Checks the preconditions of votes, leader leases and reads, from when servers heard a leader.

Breaking one of these rules causes a stale read or a lost entry only under a rare schedule. Checking
the rules directly exposes the bug in the first run that breaks one.
"""

from __future__ import annotations

from collections.abc import Set
from typing import TYPE_CHECKING

import attrs

from folkmoot.core.protocol.batch import Batch
from folkmoot.core.raft import Append, Configuration, Message, Ready, Role, TimeoutNow, VoteRequest
from folkmoot.core.raft.trace import RoleChanged, VoteAnswered
from folkmoot.core.types import NodeId
from tests.search.sim.checks import Checker

if TYPE_CHECKING:
    from tests.search.sim.application import Ask
    from tests.search.sim.client import SimClient
    from tests.search.sim.member import Member

ROUNDING_S = 1e-6


@attrs.define(eq=False, slots=False)
class VotesAreEarned(Checker):
    rule = (
        "§3.6.1, §4.2.3, C7: no vote for a log that is behind, nor, but in a transfer, within an "
        "election timeout of hearing a leader, restart or not, unless that leader asks for it"
    )
    led: dict[Member, tuple[int, float]] = attrs.field(factory=dict)
    """Member -> the term of the last `Append` that it handled, and the time on its own clock."""
    leaders: dict[int, NodeId | None] = attrs.field(factory=dict)
    """The leader of each term."""

    def heard(self, member: Member, message: Message, now: float) -> None:
        state = member.raft.state
        if type(message) is Append and message.term == state.term:
            self.led[member] = message.term, now
            self.leaders[message.term] = state.leader
        elif type(message) is VoteRequest:
            answer = state.effects.trace[-1]
            # After answering a pre-vote, the member may have ended its own campaign in favour of
            # the sender. The answer is then the second-to-last trace event.
            if isinstance(answer, RoleChanged) and message.pre:
                answer = state.effects.trace[-2]
            assert isinstance(answer, VoteAnswered), f"{message} is answered by {answer}"
            if answer.granted:
                self._check(member, answer.candidate, message, now)

    def booted(self, member: Member, batches: list[Batch]) -> None:
        # A restarted member must normally withhold its vote, to protect the leader's lease. It need
        # not if it is the only member, or crashed before it synced the leader's term.
        term, _ = self.led.get(member, (0, 0.0))
        if member.raft.term < term or member.raft.configuration.is_alone(member.node_id):
            self.led.pop(member, None)

    def _check(self, member: Member, candidate: NodeId, request: VoteRequest, now: float) -> None:
        log = member.raft.log
        if (request.last_term, request.last_index) < (log.last_term, log.last_index):
            own = f"{log.last_index} of term {log.last_term}"
            self.fail(f"server {member.name} grants {request}; its log ends with {own}")
        if member in self.led and not request.transfer:
            term, heard_at = self.led[member]
            silent_s = now - heard_at
            if silent_s >= member.config.raft.election_timeout_s - ROUNDING_S:
                return
            still_leads = any(
                one.raft.role is Role.LEADER and one.raft.term == term for one in self.world.up
            )
            if still_leads or candidate != self.leaders[term]:
                self.fail(f"server {member.name} grants {request} {silent_s:.3f} s after an append")
            self.world.trace.count("early votes for a resigned leader")


@attrs.define(eq=False, slots=False)
class LeasesArePromised(Checker):
    rule = (
        "§6.4.1, A14, C4, C5: a lease ends before a majority may vote again, however clocks drift "
        "within their bounds from now on; and for good once a successor is told to campaign"
    )
    heard_at: dict[tuple[int, Member], float] = attrs.field(factory=dict)
    """(term, member) -> the time on the member's clock when it last received an `Append`, minus the
    amount by which simulated reboots had advanced that clock.
    """
    handed_over: set[int] = attrs.field(factory=set)
    """The terms in which the leader has sent `TimeoutNow`."""

    def heard(self, member: Member, message: Message, now: float) -> None:
        if type(message) is Append and message.term == member.raft.state.term:
            self.heard_at[message.term, member] = now - member.jumped_s

    def ready(self, member: Member, ready: Ready) -> None:
        for _, message in ready.messages:
            if type(message) is TimeoutNow:
                self.handed_over.add(message.term)
                self._check(member)

    def asked(self, client: SimClient, ask: Ask) -> None:
        for member in self.world.up:
            self._check(member)

    def _check(self, member: Member) -> None:
        leader, config = member.raft._leader, member.config.raft
        if leader is None or not self.world.options.uses_leases:
            return
        term, left_s = member.raft.term, leader.lease_until() - member.clock.now()
        if left_s <= 0:
            return
        if term in self.handed_over:
            self.fail(f"leader {member.name} has a lease in term {term}, which it has handed over")
        needed_s = left_s * (1 + config.clock_drift) / (1 - config.clock_drift) - ROUNDING_S
        bound = {
            other.node_id
            for (of, other), at in self.heard_at.items()
            if of == term
            and at + other.jumped_s + config.election_timeout_s - other.clock.now() >= needed_s
        }
        if not _decide(bound | {member.node_id}, member.raft.configuration):
            self.fail(
                f"leader {member.name} has a lease for {left_s:.3f} s more; "
                f"only {sorted(bound)} are sure not to vote for so long"
            )


@attrs.frozen
class _Asked:
    event: int
    """The scheduler's event count when the read index was requested."""
    committed: int
    configuration: Configuration


@attrs.define(eq=False, slots=False)
class ReadsAreConfirmed(Checker):
    rule = (
        "§6.4: a read index is at least what was committed anywhere when it was asked for, and a "
        "majority has heard the leader since"
    )
    waiting: dict[tuple[Member, int], _Asked] = attrs.field(factory=dict)
    heard_in: dict[tuple[int, NodeId], int] = attrs.field(factory=dict)
    """(term, node ID) -> the scheduler's event count at that member's last `Append`."""

    def heard(self, member: Member, message: Message, now: float) -> None:
        if type(message) is Append and message.term == member.raft.state.term:
            self.heard_in[message.term, member.node_id] = self.world.scheduler.events

    def confirming(self, member: Member, token: int) -> None:
        world, configuration = self.world, member.raft.configuration
        asked = _Asked(world.scheduler.events, world.safety.index, configuration)
        self.waiting[member, token] = asked

    def ready(self, member: Member, ready: Ready) -> None:
        for read in ready.reads:
            asked, raft = self.waiting.pop((member, read.token)), member.raft
            if read.index < asked.committed:
                self.fail(
                    f"server {member.name} may read at {read.index}; {asked.committed} was "
                    "committed before it asked"
                )
            # The required quorum is known only on the leader, and if the membership is unchanged.
            if raft.role is Role.LEADER and raft.configuration is asked.configuration:
                self._check_round(member, asked)

    def _check_round(self, member: Member, asked: _Asked) -> None:
        term, members = member.raft.term, asked.configuration.members
        reached = {one for one in members if self.heard_in.get((term, one), 0) > asked.event}
        if not _decide(reached | {member.node_id}, asked.configuration):
            self.fail(f"leader {member.name} confirms a read; {sorted(reached)} heard it since")


def _decide(servers: Set[NodeId], configuration: Configuration) -> bool:
    return all(2 * len(voters & servers) > len(voters) for voters in configuration.quorums)
