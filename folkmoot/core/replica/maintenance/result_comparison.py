"""Stops serving a custom resource whose results or events differ between members.

Pure: no I/O, no clock, no randomness. Driven by `state_comparison.py`.

At the end of each round, a member sends the others the checksums of that round
(core/state/resources/result_checksums.py). Only checksums of the same range of entries are
compared, so a member that began a round from a snapshot takes no part in it. Neither does a member
that replayed some of the results after a restart, because its code may have changed meanwhile.

- If a majority of the voters agrees, each member that differs from it stops. The majority must
  agree on all resources of the round. Otherwise each of several resources could stop another
  member, and with them the whole cluster.
- If no majority agrees, the leader names the resources that differ in a FINDINGS entry, which
  breaks them on every member. It first gives missing voters `PATIENCE` rounds to decide the vote.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.damage_advice import REJOIN
from folkmoot.core.errors import ConfigError
from folkmoot.core.protocol.levels import PROGRAM, level_of
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.member_frames import Checksums, Span, encode_checksums
from folkmoot.core.replica.ports import Post
from folkmoot.core.state.machine_faults.votes import DIVERGED_LEVEL, Findings, Quorums, is_majority
from folkmoot.core.state.resources.result_checksums import RESOURCES_MAX
from folkmoot.core.types import NodeId

PATIENCE = 2
"""How many later rounds must end before a vote is decided without the missing voters.

One is too few, because a round can end just after the previous one did.
"""
SPANS_KEPT = 8
"""For how many ranges of entries the members' checksums are kept."""
EXEMPT = 0
"""Sent instead of a checksum, so that no member compares the resource in this round.

A broken resource is exempt, because faults are compared through the log. So is one whose checksum
would differ from that of 0.10.0.
"""


@lazy_attrs.define
class _Round:
    """The checksums that members have sent for one range of entries."""

    quorums: Quorums
    """The voters when the first checksums arrived. A later change must not undo a majority."""
    votes: dict[NodeId, Checksums] = attrs.field(factory=dict)


class ResultComparison:
    """Exchanges the checksums of custom resources, and acts on a difference."""

    def __init__(self, local: LocalMember, post: Post, findings: Findings) -> None:
        self._member = local
        self._post = post
        self._findings = findings
        self._startup_index = local.raft.last_index
        self._rounds: dict[Span, _Round] = {}
        self._ends: deque[int] = deque([0] * PATIENCE, maxlen=PATIENCE)
        """The log indexes at which the latest rounds ended here."""
        self._begin()

    def take_round(self, *, is_behind: bool) -> None:
        """End the round, and begin the next. Raises ConfigError if this member must stop."""
        state, own_id = self._member.multiplexer, self._member.node_id
        checksums = state.directory.types.checksums
        is_replayed = 0 < (checksums.first_index or 0) <= self._startup_index
        is_understood = level_of(state.levels, PROGRAM) >= DIVERGED_LEVEL
        if checksums.since is not None and is_understood and not (is_replayed or is_behind):
            span = checksums.since, state.index
            exempt = [*state.directory.broken, *sorted(checksums.incomparable)]
            own = checksums.sums | dict.fromkeys(exempt, EXEMPT)
            frame = encode_checksums(span, own)
            for node_id in sorted(self._member.raft.configuration.members.keys() - {own_id}):
                self._post(node_id, frame)
            self._keep(own_id, span, own)
        self._begin()
        self._ends.append(state.index)
        for span in self._rounds:
            self._judge(span)

    def on_received(self, sender: NodeId, span: Span, theirs: Checksums) -> None:
        """Count a voter's checksums. Raises ConfigError if this member must stop."""
        if any(sender in voters for voters in self._member.raft.configuration.quorums):
            self._keep(sender, span, theirs)
            if span in self._rounds:
                self._judge(span)

    def _begin(self) -> None:
        state = self._member.multiplexer
        checksums = state.directory.types.checksums
        checksums.begin(state.index if checksums.types and not self._member.is_alone else None)

    def _keep(self, node_id: NodeId, span: Span, checksums: Checksums) -> None:
        quorums = self._member.raft.configuration.quorums
        self._rounds.setdefault(span, _Round(quorums)).votes[node_id] = checksums
        if len(self._rounds) > SPANS_KEPT:
            del self._rounds[min(self._rounds)]

    def _judge(self, span: Span) -> None:
        raft, own_id = self._member.raft, self._member.node_id
        quorums, votes = self._rounds[span].quorums, self._rounds[span].votes
        if span[1] > self._member.multiplexer.index or not (differing := self._differing(votes)):
            return
        sides: dict[tuple[int | None, ...], set[NodeId]] = {}
        for node_id, checksums in votes.items():
            sides.setdefault(tuple(map(checksums.get, differing)), set()).add(node_id)
        for side in sides.values():
            if is_majority(side, quorums):
                if own_id in votes and own_id not in side:
                    own, theirs = votes[own_id], votes[min(side)]
                    first = next(i for i in differing if own.get(i) != theirs.get(i))
                    raise self._outvoted(first, span, side)
                return
        missing = {voter for voters in quorums for voter in voters} - votes.keys()
        is_open = any(is_majority(side | missing, quorums) for side in sides.values())
        if raft.leader == own_id and (span[1] < self._ends[0] or not is_open):
            self._findings.results_differ(differing)

    def _differing(self, votes: Mapping[NodeId, Checksums]) -> list[int]:
        """Return the IDs of the intact resources whose checksums are not all equal.

        A resource without a checksum had no results or events, unless the member had no room.
        """
        first, *others = votes.values()
        suspects = {i for other in others for i, _ in first.items() ^ other.items()}
        for checksums in votes.values():
            suspects = {i for i in suspects if checksums.get(i) != EXEMPT}
            if len(checksums) >= RESOURCES_MAX:
                suspects &= checksums.keys()
        resources = self._member.multiplexer.directory.resources
        return sorted(i for i in suspects if i in resources and resources[i].fault is None)

    def _outvoted(self, resource_id: int, span: Span, majority: set[NodeId]) -> ConfigError:
        # Not MachineFault, after which a service manager restarts the server with the same state.
        resource = self._member.multiplexer.directory.resources[resource_id]
        return ConfigError(
            f"{resource.describe()} gave other results or events here than on members "
            f"{', '.join(map(str, sorted(majority)))}, in entries {span[0] + 1} to {span[1]}, so "
            "this server stops. Its machine is not deterministic, the members run different code, "
            f"or memory is faulty. Correct that, and rebuild this server. {REJOIN}"
        )
