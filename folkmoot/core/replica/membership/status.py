"""The membership section of a server's status.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections.abc import Mapping

from folkmoot.core.diagnostics.status import ConfigurationStatus, MemberEntry, MembershipSection
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.membership.changes import MemberChanges
from folkmoot.core.replica.membership.handshake import PeerHandshake
from folkmoot.core.replica.membership.lifecycle import MemberLifecycle
from folkmoot.core.snapshot.sender import SnapshotSender
from folkmoot.core.types import NodeId


class MemberStatus:
    """Describes the cluster and its members as this server sees them."""

    def __init__(
        self,
        local: LocalMember,
        lifecycle: MemberLifecycle,
        peer_handshake: PeerHandshake,
        member_changes: MemberChanges,
        sender: SnapshotSender,
    ) -> None:
        self._member = local
        self._lifecycle = lifecycle
        self._peer_handshake = peer_handshake
        self._member_changes = member_changes
        self._sender = sender

    def status(self) -> MembershipSection:
        """Return this part of the server's status."""
        leader, leader_address = self._peer_handshake.leader_fields()
        return {
            "cluster_id": self._lifecycle.cluster_id.hex(),
            "succeeds": [one.hex() for one in self._lifecycle.succeeds],
            "drained": self._peer_handshake.own.is_drained,
            "leader": leader or None,
            "leader_address": leader_address or None,
            "members": self._members(self._sender.status()),
            "configuration": self._configuration(),
        }

    def _members(self, sending: Mapping[NodeId, dict[str, int]]) -> list[MemberEntry]:
        """Describe each member, with its progress if this server leads.

        `sending` describes the snapshot transfers in progress.
        """
        raft = self._member.raft
        progress = raft.status().get("progress", {})
        members: list[MemberEntry] = []
        reported = self._peer_handshake.members()
        for node_id, info in sorted(raft.configuration.members.items()):
            known = progress.get(node_id, {})
            is_self = node_id == self._member.node_id
            members.append(
                {
                    "node_id": node_id,
                    "peer_address": reported[node_id].peer_address,
                    "client_address": reported[node_id].client_address,
                    "voter": node_id in raft.configuration.voters,
                    "will_vote": info.will_vote,
                    "replaces": info.replaces or None,
                    "priority": info.priority,
                    "zone": info.zone,
                    "certificate": info.certificate,
                    "match_index": raft.last_index if is_self else known.get("match_index"),
                    "state": "self" if is_self else known.get("state"),
                    "last_contact_s": known.get("silent_s"),
                    **self._member_changes.progress.status(node_id),
                    "snapshot": sending.get(node_id),
                }
            )
        return members

    def _configuration(self) -> ConfigurationStatus:
        """Describe the active configuration and the recent membership changes."""
        raft, waiting = self._member.raft, self._lifecycle.waiting()
        present = raft.configuration
        return {
            "index": present.index,
            "last_id": present.last_id,
            "abandoned": list(present.abandoned),
            "joint": present.is_joint,
            "committed": raft.commit_index >= present.index,
            "levels": dict(present.levels),
            "waiting_for": {str(node_id): why for node_id, why in waiting.items()},
            "news": [list(one) for one in self._member_changes.news],
        }
