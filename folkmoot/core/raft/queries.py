"""Read-only access to Raft's role, log indexes and follower progress.

Pure: no I/O, no clock, no randomness. `Raft` (node.py) is the only subclass, and adds the methods
that change state.
"""

from __future__ import annotations

from typing import Any

from folkmoot.core.raft.effects import Effects
from folkmoot.core.raft.leader import LeaderState
from folkmoot.core.raft.log import LogView
from folkmoot.core.raft.membership import Configuration, as_of
from folkmoot.core.raft.state import Role, State
from folkmoot.core.types import NodeId


class RaftQueries:
    """The read-only methods of `Raft`."""

    state: State
    """The state that Raft's components share. Hot paths elsewhere read it to save a call."""
    _effects: Effects
    _leader: LeaderState | None
    """Exists exactly while this server leads."""

    @property
    def node_id(self) -> NodeId:
        """This server's member ID."""
        return self.state.node_id

    @property
    def role(self) -> Role:
        """This server's current role."""
        return self.state.role

    @property
    def term(self) -> int:
        """The current term."""
        return self.state.term

    @property
    def leader(self) -> NodeId | None:
        """The leader of the current term, or None if it is unknown."""
        return self.state.leader

    @property
    def transferred_at(self) -> float:
        """When this server last started a leadership transfer, or campaigned because of one."""
        return self.state.transferred_at

    @property
    def log(self) -> LogView:
        """The log, from which the driver reads the batches to apply."""
        return self.state.log

    @property
    def commit_index(self) -> int:
        """The highest index known to be committed. It may exceed `durable_index`."""
        return self.state.commit_index

    @property
    def durable_index(self) -> int:
        """The last index that is durable on this server."""
        return self._effects.durable_index

    @property
    def last_index(self) -> int:
        """The last index in the log, whether durable or not."""
        return self.state.log.last_index

    @property
    def log_time(self) -> int:
        """The log time of the last entry, in milliseconds."""
        return self.state.log.last_log_time

    @property
    def configuration(self) -> Configuration:
        """The active configuration, which is the last in the log, committed or not (§4.1)."""
        return self.state.configuration

    @property
    def committed_configuration(self) -> Configuration:
        """The last configuration that is known to be committed."""
        state = self.state
        return as_of(state.commit_index, state.base, state.log.configuration_batches)

    @property
    def is_leader_ready(self) -> bool:
        """Whether this server leads and has applied the first entry of its term."""
        leader = self._leader
        return leader is not None and self.state.applied_index >= leader.initialize_index

    def configuration_at(self, index: int) -> Configuration:
        """Return the configuration to store in a snapshot that ends at the boundary `index`."""
        log = self.state.log
        assert log.is_boundary(index), (
            f"configuration at {index}, no boundary of a log {log.start_index}..{log.last_index}"
        )
        return as_of(index, self.state.base, log.configuration_batches)

    # -- the snapshot ------------------------------------------------------------------

    def may_install(self, index: int, term: int) -> bool:
        """Return whether to install a snapshot that ends at `index` and `term` (figure 5.3).

        The server must be following a leader, in a term no older than the snapshot's. It needs no
        snapshot if it has committed `index` (bug E3), or if its log has that entry. In the latter
        case all earlier entries match too (§3.5), and appends are enough.
        """
        state = self.state
        if state.leader in (None, state.node_id) or term > state.term:
            return False
        return not self.has_entry(index, term)

    def has_entry(self, index: int, term: int) -> bool:
        """Return whether `index` is committed here, or is in the log with `term`.

        If so, this server has no use for a snapshot that ends there.
        """
        state, log = self.state, self.state.log
        if index <= state.commit_index:
            return True
        return index <= log.last_index and log.term_at(index) == term

    def followers_below_log(self) -> list[NodeId]:
        """Return the followers that need a snapshot and replied within an election timeout."""
        return [] if self._leader is None else self._leader.followers_below_log()

    def followers_awaited(self) -> list[NodeId]:
        """Return the reachable voters that need a snapshot, if there is no quorum without them."""
        return [] if self._leader is None else self._leader.followers_awaited()

    def needs_snapshot(self, peer: NodeId) -> bool:
        """Return whether this server leads, and `peer` needs a snapshot to catch up."""
        return self._leader is not None and self._leader.needs_snapshot(peer)

    def reachable_match(self, now: float) -> int | None:
        """Return the lowest match index among followers that replied within an election timeout.

        Some follower still needs the entries after it. Followers that need a snapshot are excluded.
        Returns None if no follower qualifies or this server does not lead. A new leader returns 0.
        """
        return None if self._leader is None else self._leader.reachable_match(now)

    def reachable_matches(self, now: float) -> dict[NodeId, int]:
        """Return the match index of each reachable follower. Empty unless this server leads."""
        return {} if self._leader is None else self._leader.reachable_matches(now)

    @property
    def uncommitted_bytes(self) -> int:
        """The size of this leader's uncommitted proposals; 0 on a follower."""
        return 0 if self._leader is None else self._leader.uncommitted_bytes

    # -- for operators -------------------------------------------------------------------------

    def status(self) -> dict[str, Any]:
        """Return Raft's part of the status report, as plain data."""
        state = self.state
        status = {
            "node_id": int(state.node_id),
            "role": str(state.role),
            "term": state.term,
            "voted_for": state.voted_for and int(state.voted_for),
            "leader": state.leader and int(state.leader),
            "commit_index": state.commit_index,
            "applied_index": state.applied_index,
            "durable_index": self._effects.durable_index,
            "first_index": state.log.first_index,
            "last_index": state.log.last_index,
            "log_time": state.log.last_log_time,
            "configuration": {"index": state.configuration.index, **state.configuration.encode()},
        }
        if self._leader is not None:
            status.update(self._leader.status())
        return status
