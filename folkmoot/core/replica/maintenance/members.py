"""Periodic membership work: bootstrapping, links to new members and pending changes.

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
from folkmoot.core.replica.serving.shared_workers import SharedWorkers


class MemberMaintenance:
    """Updates the components that depend on the Raft configuration."""

    def __init__(
        self,
        local: LocalMember,
        lifecycle: MemberLifecycle,
        member_changes: MemberChanges,
        member_types: MemberTypes,
        peers: PeerPort,
        on_changed: Callable[[], None],
        workers: SharedWorkers,
    ) -> None:
        self._member = local
        self._lifecycle = lifecycle
        self._member_changes = member_changes
        self._member_types = member_types
        self._peers = peers
        self._on_changed = on_changed
        self._workers = workers
        self._followed: Configuration | None = None
        """The configuration that the peer links were last updated for."""
        self._due_at = -math.inf
        """When to run next, even if the configuration does not change."""
        self.is_waiting = True
        """Whether to run in every turn. True while the cluster is forming, the latest configuration
        is uncommitted, or this server is the only member and is still starting.
        """
        self._startup_index = local.raft.last_index
        """The last log index at startup."""

    def turn(self, now: float) -> None:
        """Do the membership work if it is due, `is_waiting` is set or the configuration changed."""
        is_changed = self.is_waiting or self._member.raft.configuration is not self._followed
        # Raise the level as soon as the last older session ends, ahead of the next command.
        if is_changed or now >= self._due_at or self._workers.is_pending:
            self._follow(now)

    def deadline(self) -> float:
        """Return when `turn` is next due.

        On a leader this omits the periodic run, because each heartbeat triggers maintenance anyway.
        """
        due = self._lifecycle.deadline()
        return due if self._member.raft.role is Role.LEADER else min(due, self._due_at)

    def _follow(self, now: float) -> None:
        """Propagate the current configuration, and advance bootstrapping and membership changes."""
        raft, lifecycle, node_id = self._member.raft, self._lifecycle, self._member.node_id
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
        # An embedded server is upgraded with its application, whose first command may need a new
        # feature level. Run in every turn during startup, so that the level rises promptly.
        is_starting = (
            len(present.members) == 1 and self._member.multiplexer.index <= self._startup_index
        )
        self.is_waiting = lifecycle.founding is not None or not is_committed or is_starting
        # On a leader, each heartbeat triggers maintenance, so this work needs no timer of its own.
        # Using half the heartbeat interval ensures that the work is due at the next heartbeat.
        timing, leads = self._member.config.raft, raft.role is Role.LEADER
        self._due_at = now + (timing.heartbeat_s / 2 if leads else timing.election_timeout_s)
