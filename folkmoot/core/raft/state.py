"""The state that all of Raft's components share: term, vote, role, log and commit index.

Pure: no I/O, no clock, no randomness. `State` enforces the invariants that hold in every role, but
makes no protocol decisions. `Raft` (node.py) owns the only instance.

The methods that change the term, the vote or the log's entries also queue the disk write, so memory
and storage cannot diverge.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Callable
from random import Random
from typing import NamedTuple

from folkmoot.core.config import RaftConfig
from folkmoot.core.protocol.batch import FLAG_CONFIGURATION, Batch
from folkmoot.core.protocol.log_write import HardState, LogPoint
from folkmoot.core.raft.effects import Effects
from folkmoot.core.raft.log import LogView
from folkmoot.core.raft.membership import Configuration, as_of, effective, from_batch
from folkmoot.core.raft.trace import (
    Committed,
    Compacted,
    ConfigurationChanged,
    Installed,
    LeaderChanged,
    RoleChanged,
    TermRaised,
    Truncated,
)
from folkmoot.core.types import NodeId


class Role(enum.StrEnum):
    """A server's election role (§3.3, §9.6). Learners and witnesses are followers."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre_candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class TimeOrigin(NamedTuple):
    """The reading of this server's clock that corresponds to log time 0, in a term that it led."""

    term: int
    clock_s: float
    unproved_ms: int = 0
    """The time since that term for which the wall clock is the only evidence."""

    def log_time(self, log: LogView, now: float) -> int:
        """Return the log time at `now`, or the last entry's if the log ends in another term."""
        reached = int(1000 * (now - self.clock_s)) if log.last_term == self.term else 0
        return max(log.last_log_time, reached)


class State:
    """The Raft state of one server.

    - The term never decreases. The vote is cleared only when the term rises (bugs A1, A6).
    - commit_index is a batch boundary and never decreases. Committed entries are never truncated.
    - applied_index <= min(commit_index, durable index) (bug B9).
    - The log starts at or below applied_index, except between installing and restoring a snapshot.
    - The active configuration is the last in the log, committed or not (§4.1). If the log has none,
      it is `base`, the last one before the log's start.
    - `now` is the latest time that the driver has supplied, and never decreases.
    """

    __slots__ = (
        "applied_index",
        "base",
        "commit_index",
        "config",
        "configuration",
        "effects",
        "has_log_space",
        "leader",
        "log",
        "node_id",
        "now",
        "rng",
        "role",
        "term",
        "time_origin",
        "timeouts",
        "transferred_at",
        "unix_ms",
        "voted_for",
    )

    def __init__(
        self,
        *,
        node_id: NodeId,
        config: RaftConfig,
        configuration: Configuration,
        hard_state: HardState,
        log: LogView,
        committed_index: int,
        rng: Random,
        now: float,
    ) -> None:
        assert hard_state.term >= log.last_term, (
            f"term {hard_state.term} with a log that ends in term {log.last_term} (bug A2)"
        )
        known = max(committed_index, log.start_index)
        assert log.is_boundary(known), (
            f"committed up to {known}, no boundary of a log {log.start_index}..{log.last_index}"
        )
        self.node_id = node_id
        self.config = config
        self.base = configuration
        self.configuration = effective(configuration, log.configuration_batches)
        self.log = log
        self.rng = rng
        self.now = now
        self.term = hard_state.term
        self.voted_for = hard_state.voted_for
        self.role = Role.FOLLOWER
        self.leader: NodeId | None = None
        self.has_log_space = True
        """Whether the disk could store the entries that a new leader appends."""
        self.transferred_at = -math.inf
        """When this server last started a leadership transfer, or campaigned in one (§3.10)."""
        self.unix_ms: Callable[[], int] = lambda: 0
        """The wall clock. A new leader records it in its first entry, but Raft never uses it."""
        self.time_origin: TimeOrigin | None = None
        """If set, log time keeps running between the origin's term and the next one led here."""
        self.timeouts: dict[NodeId, float] = {}
        """The election timeouts that other members have reported. They limit the leader lease."""
        self.commit_index = self.applied_index = known
        self.effects = Effects(log.last_index)
        self.effects.reported_commit = known
        log.applied(known)

    # -- term, vote, role ----------------------------------------------------------------------

    def raise_term(self, term: int, voted_for: NodeId | None = None) -> None:
        """Enter a higher term, with or without a vote in it."""
        assert term > self.term, f"term {term} after {self.term}"
        self.term = term
        self.voted_for = voted_for
        self.effects.write_hard_state(HardState(term, voted_for))
        self.effects.trace.append(TermRaised(term))

    def vote_for(self, candidate: NodeId) -> None:
        """Vote for `candidate`. A server votes for only one candidate per term (§3.4)."""
        assert self.voted_for in (None, candidate), (
            f"a vote for {candidate} in term {self.term} after one for {self.voted_for}"
        )
        if self.voted_for is None:
            self.voted_for = candidate
            self.effects.write_hard_state(HardState(self.term, candidate))

    def set_role(self, role: Role) -> None:
        """Set the role, and trace the change if there is one."""
        if role is not self.role:
            self.role = role
            self.effects.trace.append(RoleChanged(role, self.term))

    def set_leader(self, leader: NodeId | None) -> None:
        """Set or clear the known leader, without changing the vote."""
        if leader != self.leader:
            self.leader = leader
            self.effects.trace.append(LeaderChanged(leader, self.term))

    # -- log -----------------------------------------------------------------------------------

    def append(self, batch: Batch) -> None:
        """Append to the log and to the pending write."""
        assert batch.term <= self.term, f"batch of term {batch.term} in term {self.term}"
        self.log.append(batch)
        self.effects.write_batch(batch)
        if batch.flags & FLAG_CONFIGURATION:
            self._refresh_configuration()

    def truncate_after(self, index: int) -> None:
        """Remove the entries after `index`, which conflict with the leader's log (§3.5)."""
        if index < self.commit_index:
            # Continuing would lose committed data, so raise even if assertions are off (bug B5).
            raise AssertionError(
                f"cut after {index} would lose committed entries up to {self.commit_index}"
            )
        last = self.log.last_index
        self.log.truncate_after(index)
        self.effects.write_truncation(index)
        self.effects.trace.append(Truncated(index, last))
        self._refresh_configuration()

    def commit_to(self, index: int) -> None:
        """Raise the known commit index."""
        assert self.commit_index < index <= self.log.last_index, (
            f"commit of {index} after {self.commit_index} in a log up to {self.log.last_index}"
        )
        self.commit_index = index
        if self.effects.traces_commits:
            self.effects.trace.append(Committed(index))

    def compact(self, index: int) -> None:
        """Discard the log up to the batch boundary `index`, which the snapshot covers."""
        # A snapshot is taken from the applied state, so it cannot cover unapplied entries.
        assert index <= self.applied_index, f"start at {index}, applied is {self.applied_index}"
        self.base = as_of(index, self.base, self.log.configuration_batches)
        self.log.compact_to(index)
        self.effects.trace.append(Compacted(index, self.log.start_term))

    def begin(self, configuration: Configuration) -> None:
        """Set the initial configuration of a server that had no cluster yet."""
        assert not self.configuration.everyone, f"{self.configuration} is known already"
        self.base = configuration
        self._refresh_configuration()

    def install(self, point: LogPoint, configuration: Configuration) -> None:
        """Replace the log with a snapshot that ends at `point` and has `configuration` (§5.1)."""
        # An older snapshot must never replace committed entries (figure 5.3, bug E3).
        assert self.commit_index < point.index, (
            f"install of {point.index}, committed is {self.commit_index}"
        )
        assert point.term <= self.term, f"install of term {point.term} in term {self.term}"
        last = self.log.last_index
        self.log.reset(point.index, point.term, point.log_time)
        self.base, self.commit_index = configuration, point.index
        self.effects.write_install(point)
        self.effects.trace.append(Installed(point.index, point.term, last))
        self._refresh_configuration()

    def is_up_to_date(self, last_index: int, last_term: int) -> bool:
        """Return whether a candidate's log is at least as up to date as ours (§3.6.1, bug A4)."""
        return (last_term, last_index) >= (self.log.last_term, self.log.last_index)

    def may_campaign(self) -> bool:
        """Return whether this server may campaign.

        A removed voter may still campaign until it knows that its removal has committed (§4.2.2):

            1. S1, the only voter, replaces itself with S2. Both store the joint entry, which
               commits.
            2. S1 appends the final configuration, but loses contact with S2 before sending it.
            3. S2 needs S1's vote, but S1's log is longer. Only S1 can win the next election.
        """
        if self.configuration.may_lead(self.node_id):
            return True
        if self.configuration.index <= self.commit_index:
            return False
        batches = self.log.configuration_batches
        later = [from_batch(one) for one in batches if one.last_index > self.commit_index]
        chain = [as_of(self.commit_index, self.base, batches), *later]
        return any(one.may_lead(self.node_id) for one in chain)

    def _refresh_configuration(self) -> None:
        configuration = effective(self.base, self.log.configuration_batches)
        if configuration != self.configuration:
            self.configuration = configuration
            self.effects.trace.append(
                ConfigurationChanged(
                    configuration.index,
                    tuple(sorted(configuration.voters)),
                    tuple(sorted(configuration.outgoing)),
                    tuple(sorted(configuration.learners)),
                )
            )
