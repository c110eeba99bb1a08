"""Periodic membership work: founding, links to new members and pending changes.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

import math
from collections.abc import Callable

from folkmoot.core.raft import Configuration, Role
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.membership.changes import MemberChanges
from folkmoot.core.replica.membership.lifecycle import MemberLifecycle
from folkmoot.core.replica.membership.machine_versions import MemberTypes
from folkmoot.core.replica.ports import PeerPort


class MemberMaintenance:
    """Keeps the parts that depend on the configuration up to date."""

    def __init__(
        self,
        local: LocalMember,
        lifecycle: MemberLifecycle,
        member_changes: MemberChanges,
        member_types: MemberTypes,
        peers: PeerPort,
        on_changed: Callable[[], None],
    ) -> None:
        self._local = local
        self._lifecycle = lifecycle
        self._member_changes = member_changes
        self._member_types = member_types
        self._peers = peers
        self._on_changed = on_changed
        self._followed: Configuration | None = None
        """The members to whom there are links."""
        self._due_at = -math.inf
        """When to see to them again."""
        self.is_waiting = True
        """For the cluster to begin, a membership change to commit, or a sole member to start."""
        self._begun_with = local.raft.last_index
        """The last log index at startup."""

    def turn(self, now: float) -> None:
        """Run if the configuration has changed or the interval has passed."""
        is_changed = self.is_waiting or self._local.raft.configuration is not self._followed
        if is_changed or now >= self._due_at:
            self._follow(now)

    def deadline(self) -> float:
        """Return when `turn` is next due. A leader runs at each heartbeat anyway."""
        due = self._lifecycle.deadline()
        return due if self._local.raft.role is Role.LEADER else min(due, self._due_at)

    def _follow(self, now: float) -> None:
        """Go on with founding the cluster, or follow its members: they have changed."""
        raft, lifecycle, node_id = self._local.raft, self._lifecycle, self._local.node_id
        present = raft.configuration
        if present is not self._followed or self.is_waiting:
            self._member_types.follow(node_id, present, raft.committed_configuration)
        if present is not self._followed:
            self._followed = present
            self._peers.follow(present)
            if not present.is_joint:
                self._on_changed()
        lifecycle.turn(now)
        self._member_changes.turn(now)
        is_committed = present.index <= raft.commit_index
        if present.has_left(node_id) and is_committed and raft.role is not Role.LEADER:
            lifecycle.has_left(present)
        # An embedded server is upgraded with its program, whose first command may need a new level.
        is_starting = (
            len(present.members) == 1 and self._local.multiplexer.index <= self._begun_with
        )
        self.is_waiting = lifecycle.founding is not None or not is_committed or is_starting
        # A leader is called at each heartbeat anyway, and no turn is to be due just beside that.
        timing, leads = self._local.config.raft, raft.role is Role.LEADER
        self._due_at = now + (timing.heartbeat_s / 2 if leads else timing.election_timeout_s)
