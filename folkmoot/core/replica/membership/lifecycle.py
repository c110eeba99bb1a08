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
"""A new server that knows no others waits so long before it begins a cluster by itself. If it was a
member of one, and has lost its data directory, the others try to reach it within that time.
"""
SPOKEN_TO_S = 120.0
"""A newcomer that no member speaks to for so long was given up (see GIVE_UP_S), and stops."""
CLAIM_S = 5.0
"""So long it waits after one of them has."""


@lazy_attrs.frozen
class WaitingForMembers(TraceEvent):
    """The cluster cannot begin yet."""

    severity: ClassVar[str] = "warning"
    members: Mapping[NodeId, str]

    def __str__(self) -> str:
        told = "; ".join(f"member {node_id}: {why}" for node_id, why in self.members.items())
        return f"the cluster forms once all initial members have started. Waiting for {told}"


@lazy_attrs.frozen
class ClusterFounded(TraceEvent):
    """All first members have agreed on being a cluster."""

    severity: ClassVar[str] = "info"
    cluster_id: bytes

    def __str__(self) -> str:
        return f"all initial members have started: this is cluster {self.cluster_id.hex()}"


def abandoned(reason: str, peer_address: str) -> NotAMember:
    """Return the error that stops a server whose join was abandoned."""
    return NotAMember(
        f"the join was abandoned: {reason}. Check that the members can reach {peer_address}, then "
        "restart this server with --join (on an empty directory, below feature level 4)"
    )


class MemberLifecycle:
    """One server's part.

    - `identity` is what is stored; nothing is told of what is not.
    """

    def __init__(
        self,
        local: LocalMember,
        identity: Identity,
        storage: StoragePort,
        peers: PeerPort,
        on_founded: Callable[[], None],
    ) -> None:
        self._local = local
        self._storage = storage
        self._peers = peers
        self._on_founded = on_founded
        self.identity = identity
        self.founding = None if identity.is_founded else Founding(identity)
        """None: the cluster has begun."""
        self.succeeds = Bootstrap.decode(identity.bootstrap).succeeds
        """The ids of clusters that lost their majority, and go on as this one."""
        self.not_a_member: NotAMember | None = None
        """Why this server has to stop."""
        self._is_storing = False
        self._reminder: Reminder | None = None
        self._begins_at: float | None = None
        """A server that knows no others begins a cluster then."""
        has_members = identity.node_id in self._local.raft.configuration.members
        self._joined_at = None if self.founding or has_members else math.inf
        """Since when this server, which has joined, has heard no leader; infinity: not a turn yet.
        None: it knows the members.
        """
        self.claim = ""
        """Why this server holds up the founding: another cluster lists it as a member."""

    @property
    def cluster_id(self) -> bytes:
        """What guards every connection; empty while the cluster has not begun."""
        return self.identity.cluster_id if self.founding is None else b""

    # -- what others say -----------------------------------------------------------------------

    def take_part(self, theirs: Introduction) -> None:
        """Take what another first member says, which may have begun already.

        Raises RemoteProtocolError where it belongs to another cluster.
        """
        assert self.founding is not None, "founded, and not founded"
        if theirs.is_founded and theirs.cluster_id != self.identity.cluster_id:
            self.claimed(theirs, self.identity.node_id)
            raise RemoteProtocolError(
                f"member {theirs.node_id} belongs to cluster {theirs.cluster_id.hex()}, and this "
                "server to none yet"
            )
        self.founding.heard(theirs)

    def claimed(self, theirs: Introduction, member: object) -> None:
        """Note that another cluster has called this server as one of its members.

        This server may have lost its data directory, so it founds no second cluster while the calls
        continue. It stops only if a member of its own list refuses it: see `refused`.
        """
        if theirs.is_founded and theirs.cluster_id != self.identity.cluster_id:
            self._begins_at = self._local.clock() + CLAIM_S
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
        """The link of another member has ended."""
        if self.founding is not None and self.founding.silent(node_id, directory_id):
            self._peers.greet()

    def refused(self, node_id: NodeId, code: str, message: str) -> None:
        """Another member refuses this server; it may be for good.

        Only a voter's word counts, where those are known: any client can have a server join. One
        that was restored from a backup waits: the old cluster may live on for a while.
        """
        voters = self._local.raft.configuration.voters
        if voters and node_id not in voters:
            return
        is_restored = self.identity.restore_id != NEVER_RESTORED
        if self.founding is not None and is_restored and code == NotAMember.code:
            message = (
                "it still belongs to an older cluster. To join that cluster, remove this server's "
                "data directory and use --join. To create a new one, stop all old members and "
                "restore each from this backup, which discards later writes"
            )
        elif code == NotAMember.code:
            self.not_a_member = NotAMember(message)
        if self.founding is not None:
            self.founding.refusals[node_id] = message

    def has_left(self, present: Configuration) -> None:
        """The cluster has agreed on going on without this server."""
        own = self.identity.node_id
        if own in present.abandoned:
            self.join_abandoned(f"member {own} did not catch up")
            return
        self.not_a_member = NotAMember(
            f"member {own} was removed from the cluster by entry {present.index}: its data "
            "directory is not needed any more"
        )

    def outgrown(self, node_id: NodeId) -> None:
        """There is a member that this server has never heard of, though nobody joins without it: it
        is the only one that votes. So its log is older than what it has acknowledged.
        """
        self.not_a_member = NotAMember(
            f"this data directory is an old copy: it predates member {node_id}. Start the server "
            f"on an empty directory, with --join. If you never added a member {node_id}, keep "
            "this directory: something is impersonating a member"
        )

    # -- the beginning -------------------------------------------------------------------------

    def turn(self, now: float) -> None:
        """Go on with founding the cluster, and say who is waited for."""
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
            self._local.trace(WaitingForMembers(self.waiting()))

    def _notice_silence(self, now: float) -> None:
        """A newcomer knows no members before it has the snapshot, which may take hours. Stop where
        no leader speaks to it any more.
        """
        assert self._joined_at is not None, "it has members already"
        if self._local.raft.configuration.everyone:
            self._joined_at = None
        elif self._joined_at == math.inf or self._local.raft.is_led(now):
            self._joined_at = now
        elif now >= self._joined_at + SPOKEN_TO_S:
            self.join_abandoned(f"no member has contacted this server for {SPOKEN_TO_S:g} s")

    @property
    def is_joining(self) -> bool:
        """Whether this server was admitted, but has not received the member list yet."""
        return self._joined_at is not None

    def join_abandoned(self, reason: str) -> None:
        """Stop, because the cluster no longer expects this server."""
        self.not_a_member = abandoned(reason, self._local.config.member().peer_address)

    def first_levels(self) -> Levels:
        """Return what was in force before the first entry: a newcomer begins there."""
        return Bootstrap.decode(self.identity.bootstrap).configuration.levels

    def waiting(self) -> Mapping[NodeId, str]:
        """Return which members are waited for before the cluster begins, and for what."""
        if self.founding is None:
            return {}
        own = {self.identity.node_id: self.claim} if self.claim else {}
        return {**own, **self.founding.waiting()}

    def deadline(self) -> float:
        """When `turn` has something to say."""
        if self._joined_at is not None:
            return self._joined_at + SPOKEN_TO_S
        if self.founding is None or self._is_storing:
            return math.inf
        if self._reminder is None or self._begins_at is None:
            return -math.inf
        say_at = self._reminder.at
        return min(say_at, self._begins_at) if self.founding.is_alone else say_at

    def _stored(self, identity: Identity) -> None:
        """Tell it to the others, now that it is durable."""
        founding = self.founding
        assert founding is not None, "stored when all was done"
        self._is_storing = False
        self.identity = founding.identity = identity
        if identity.is_founded:
            self.founding, self.claim = None, ""
            self._local.trace(ClusterFounded(identity.cluster_id))
            configuration = Bootstrap.decode(identity.bootstrap).configuration
            self._local.raft.begin(configuration, self._local.clock())
            self._on_founded()
        self._peers.greet()
