"""This server's membership, from founding or joining a cluster to leaving it.

Pure: no I/O, no clock, no randomness.

    founding   `founding` is set until all initial members agree to form a cluster
    member     `founding` is None
    stopped    `not_a_member` gives the reason: the member was removed, its data directory is not
               the registered one, or its join was abandoned
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from typing import ClassVar

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.damage_advice import REJOIN
from folkmoot.core.diagnostics.reminder import Reminder
from folkmoot.core.diagnostics.trace import TraceEvent
from folkmoot.core.errors import NotAMember, RemoteProtocolError
from folkmoot.core.protocol.identity import NEVER_RESTORED, Identity
from folkmoot.core.protocol.levels import Levels
from folkmoot.core.raft import Configuration
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.membership.founding import Founding, Introduction
from folkmoot.core.replica.ports import PeerPort, StoragePort
from folkmoot.core.snapshot.bootstrap import Bootstrap
from folkmoot.core.snapshot.jobs import Adopt
from folkmoot.core.types import NodeId

ALONE_S = 1.2
"""How long a new server without peers waits before it forms its own cluster. If it is really a
member that has lost its data directory, the other members will contact it within this time.
"""
JOIN_SILENCE_MAX_S = 120.0
"""A joining server stops after this long without hearing from a leader, because its join must have
been abandoned (see CATCH_UP_TIMEOUT_S in changes.py).
"""
CLAIM_S = 5.0
"""How long a new server delays bootstrapping after an existing cluster contacts it, expecting to
find one of its own members at this address.
"""


@lazy_attrs.frozen
class WaitingForMembers(TraceEvent):
    """The cluster cannot form yet, because some initial members are not ready."""

    severity: ClassVar[str] = "warning"
    members: Mapping[NodeId, str]

    def __str__(self) -> str:
        reasons = "; ".join(f"member {node_id}: {why}" for node_id, why in self.members.items())
        return f"the cluster forms once all initial members have started. Waiting for {reasons}"


@lazy_attrs.frozen
class ClusterFounded(TraceEvent):
    """All initial members have agreed to form the cluster."""

    severity: ClassVar[str] = "info"
    cluster_id: bytes

    def __str__(self) -> str:
        return f"all initial members have started: this is cluster {self.cluster_id.hex()}"


def abandoned(reason: str, peer_address: str) -> NotAMember:
    """Return the error that stops a server whose join was abandoned."""
    return NotAMember(
        f"the join was abandoned: {reason}. Check that the members can reach {peer_address}, then "
        "restart this server with --join. Below feature level 4, first move its data directory "
        "away, which is safe because it has never voted"
    )


class MemberLifecycle:
    """Tracks whether this server is bootstrapping, joining, a member, or no longer one.

    - `identity` is always durable, so other members never learn of a state that could be lost.
    """

    def __init__(
        self,
        local: LocalMember,
        identity: Identity,
        storage: StoragePort,
        peers: PeerPort,
        on_founded: Callable[[], None],
    ) -> None:
        self._member = local
        self._storage = storage
        self._peers = peers
        self._on_founded = on_founded
        self.identity = identity
        has_keyring = bool(local.config.storage.keyring)
        self.founding = None if identity.is_founded else Founding(identity, has_keyring=has_keyring)
        """The state of the bootstrap protocol, or None once the cluster has formed."""
        self.succeeds = Bootstrap.decode(identity.bootstrap).succeeds
        """The IDs of earlier clusters that lost their majority and were recovered as this one."""
        self.not_a_member: NotAMember | None = None
        """The error with which this server must stop because it is not a valid member, or None."""
        self._is_storing = False
        self._reminder: Reminder | None = None
        self._begins_at: float | None = None
        """The earliest time at which bootstrapping may proceed. See ALONE_S and CLAIM_S."""
        has_members = identity.node_id in self._member.raft.configuration.members
        self._joined_at = None if self.founding or has_members else math.inf
        """When this joining server last had a leader, or started waiting for one. It is infinite
        before the first turn, and None if the server already knows the members.
        """
        self.claim = ""
        """Why bootstrapping is delayed, if another cluster lists this server as a member."""

    @property
    def cluster_id(self) -> bytes:
        """The cluster ID, which handshakes verify. Empty until the cluster has formed."""
        return self.identity.cluster_id if self.founding is None else b""

    # -- input from other members ------------------------------------------------------------------

    def record_introduction(self, theirs: Introduction) -> None:
        """Record the introduction of another initial member, which may have finished bootstrapping.

        Raises RemoteProtocolError if that member belongs to another cluster.
        """
        assert self.founding is not None, "the cluster has already formed"
        if theirs.is_founded and theirs.cluster_id != self.identity.cluster_id:
            self.claimed(theirs, self.identity.node_id)
            raise RemoteProtocolError(
                f"member {theirs.node_id} belongs to cluster {theirs.cluster_id.hex()}, and this "
                "server has not formed a cluster yet"
            )
        self.founding.on_received(theirs)

    def claimed(self, theirs: Introduction, member: object) -> None:
        """Delay bootstrapping if another cluster has contacted this server as one of its members.

        This server may have lost its data directory, so it must not form a second cluster while
        such contacts continue. It stops only if one of its own configured peers refuses it: see
        `refused`.
        """
        if theirs.is_founded and theirs.cluster_id != self.identity.cluster_id:
            self._begins_at = self._member.clock() + CLAIM_S
            if not self.claim:
                self._set_claim(
                    f"cluster {theirs.cluster_id.hex()} still lists it as member {member!r:.20}. "
                    "If its data directory was lost, restart it with --join. Otherwise stop that "
                    f"cluster, or run `folkmoot member remove {member!r:.20}` there"
                )

    def _set_claim(self, claim: str) -> None:
        self.claim = claim
        self._peers.greet()

    def silent(self, node_id: NodeId, directory_id: bytes) -> None:
        """Handle a member's disconnection.

        If this makes the bootstrap protocol forget the member's introduction, the handshakes are
        repeated to request a new one.
        """
        if self.founding is not None and self.founding.silent(node_id, directory_id):
            self._peers.greet()

    def refused(self, node_id: NodeId, code: str, message: str) -> None:
        """Handle a member's refusal of this server's handshake. NotAMember stops this server.

        If the voters are known, refusals from others are ignored, since any client can add a
        learner. A server that is bootstrapping from a backup waits instead of stopping, because the
        old cluster may still run for a while.
        """
        voters = self._member.raft.configuration.voters
        if voters and node_id not in voters:
            return
        is_restored = self.identity.restore_id != NEVER_RESTORED
        if self.founding is not None and is_restored and code == NotAMember.code:
            message = (
                "it still belongs to an older cluster. To join that cluster if it has a leader, "
                "move this restored directory away and use --join. To create a new one, stop all "
                "old members and restore each from this backup, which discards later writes"
            )
        elif code == NotAMember.code:
            self.not_a_member = NotAMember(message)
        if self.founding is not None:
            self.founding.refusals[node_id] = message

    def has_left(self, present: Configuration) -> None:
        """Stop this server, because a committed configuration has removed it."""
        own = self.identity.node_id
        if own in present.abandoned:
            self.join_abandoned(f"member {own} did not catch up")
            return
        self.not_a_member = NotAMember(
            f"member {own} was removed from the cluster by entry {present.index}: its data "
            "directory is not needed any more"
        )

    def stop_as_stale(self, node_id: NodeId) -> None:
        """Stop this server, because an unknown member shows that its data directory is stale.

        This server is the only voter in its configuration, so no member could have joined without
        it. Its log must therefore lack entries that it once acknowledged.
        """
        self.not_a_member = NotAMember(
            f"this data directory is an old copy: it predates member {node_id}. {REJOIN}. If you "
            f"never added a member {node_id}, keep this directory: something is impersonating a "
            "member"
        )

    # -- bootstrapping and joining -----------------------------------------------------------------

    def turn(self, now: float) -> None:
        """Advance bootstrapping, and periodically log which initial members it is waiting for.

        On a server that is joining an existing cluster, check whether the join has timed out.
        """
        founding = self.founding
        if founding is None and self._joined_at is not None:
            self._notice_silence(now)
        if founding is None or self._is_storing:
            return
        if self._reminder is None:
            self._reminder = Reminder.after_a_while(now)
        if self._begins_at is None:
            self._begins_at = now + (ALONE_S if founding.is_alone else 0.0)
        if self.claim and now >= self._begins_at:
            self._set_claim("")
        wanted = founding.next()
        if wanted is not None and now >= self._begins_at:
            self._is_storing = True
            self._storage.post(Adopt(wanted), lambda _: self._stored(wanted))
        elif self._reminder.is_due(now):
            self._member.trace(WaitingForMembers(self.waiting()))

    def _notice_silence(self, now: float) -> None:
        """Stop a joining server that has not heard from a leader for JOIN_SILENCE_MAX_S.

        It cannot ask the members instead: it knows none until it has the snapshot, which can take
        hours.
        """
        assert self._joined_at is not None, "this server is not joining"
        if self._member.raft.configuration.everyone:
            self._joined_at = None
        elif self._joined_at == math.inf or self._member.raft.is_led(now):
            self._joined_at = now
        elif now >= self._joined_at + JOIN_SILENCE_MAX_S:
            self.join_abandoned(f"no member has contacted this server for {JOIN_SILENCE_MAX_S:g} s")

    @property
    def is_joining(self) -> bool:
        """Whether this server was admitted, but has not received the member list yet."""
        return self._joined_at is not None

    def join_abandoned(self, reason: str) -> None:
        """Make this joining server stop, because the cluster no longer expects it."""
        self.not_a_member = abandoned(reason, self._member.config.member().peer_address)

    def first_levels(self) -> Levels:
        """Return the feature level and machine versions that were active before the first entry.

        A new member needs them to apply the log from its start.
        """
        return Bootstrap.decode(self.identity.bootstrap).configuration.levels

    def waiting(self) -> Mapping[NodeId, str]:
        """Return the members that bootstrapping is waiting for, each with the reason."""
        if self.founding is None:
            return {}
        own = {self.identity.node_id: self.claim} if self.claim else {}
        return {**own, **self.founding.waiting()}

    def deadline(self) -> float:
        """Return when `turn` is next due."""
        if self._joined_at is not None:
            return self._joined_at + JOIN_SILENCE_MAX_S
        if self.founding is None or self._is_storing:
            return math.inf
        if self._reminder is None or self._begins_at is None:
            return -math.inf
        remind_at = self._reminder.at
        return min(remind_at, self._begins_at) if self.founding.is_alone else remind_at

    def _stored(self, identity: Identity) -> None:
        """Adopt an identity that has become durable, and announce it to the other members."""
        founding = self.founding
        assert founding is not None, "an identity was stored after the cluster formed"
        self._is_storing = False
        self.identity = founding.identity = identity
        if identity.is_founded:
            self.founding, self.claim = None, ""
            self._member.trace(ClusterFounded(identity.cluster_id))
            configuration = Bootstrap.decode(identity.bootstrap).configuration
            self._member.raft.begin(configuration, self._member.clock())
            self._on_founded()
        self._peers.greet()
