"""Admin requests that change members, transfer leadership or drain this server.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Annotated

from folkmoot.core.config import NodeConfig
from folkmoot.core.diagnostics.damage_advice import SOLE_REMEDY
from folkmoot.core.errors import BadCommand, FolkmootError, Overloaded, Unavailable
from folkmoot.core.raft.membership import LEVELS_MAX, MemberInfo
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.member_frames import encode_transfer
from folkmoot.core.replica.membership.changes import TRANSFER_COOLDOWN, MemberChanges, MemberNews
from folkmoot.core.replica.membership.handshake import PeerHandshake
from folkmoot.core.replica.ports import Post
from folkmoot.core.replica.serving.connection_table import ConnectionTable
from folkmoot.core.state.contract.signature import INDEX_MAX, Between, Count, Size
from folkmoot.core.state.machine import operates
from folkmoot.core.types import STALL_S, NodeId

Address = Annotated[str, Size(300, 1)]
Entry = Annotated[int, Between(0, INDEX_MAX)]
"""A log index, such as that of the configuration that the operator saw, or a member ID."""
DRAINED_MAX = 100
"""The most clients that one `drain` request disconnects. The limit keeps all of a server's clients
from reconnecting at once.
"""


class MemberRequests:
    """Validates membership and leadership requests, and passes them to `MemberChanges` or Raft."""

    def __init__(
        self,
        local: LocalMember,
        table: ConnectionTable,
        peer_handshake: PeerHandshake,
        member_changes: MemberChanges,
        post: Post,
    ) -> None:
        self._member = local
        self._table = table
        self._peer_handshake = peer_handshake
        self._member_changes = member_changes
        self._post = post

    @operates
    def join(
        self,
        now: float,
        peer_address: Address,
        client_address: Address,
        directory_id: Annotated[bytes, Size(16, 16)],
        replaces: Entry,
        votes: bool,
        levels: Annotated[dict[str, int], Count(LEVELS_MAX)],
        calls: Annotated[dict[str, bytes], Count(LEVELS_MAX)],
        cluster: str,
        certificate: Annotated[str, Size(200)] = "",
    ) -> dict[str, object] | None:
        """Add a joining server, and return the data with which it initializes its directory.

        Returns None until the change has committed. The joining server then repeats its request.

        `AccessControl` has verified that a joining server's `certificate` is its own.
        """
        if cluster not in (NodeConfig().cluster, self._member.config.cluster):
            raise BadCommand(
                f"this is cluster {self._member.config.cluster!r}, and the new server is "
                f"configured for {cluster!r}: correct its `cluster` setting or its --join address"
            )
        local = self._member
        if local.is_alone and (fault := local.log_loss() or "; ".join(local.damage())):
            raise BadCommand(
                f"the cluster's only server cannot send its data: {fault}. {SOLE_REMEDY}"
            )
        info = MemberInfo(
            peer_address,
            client_address,
            directory_id,
            is_new=True,
            will_vote=votes,
            replaces=replaces,
            certificate=certificate,
        )
        return self._member_changes.join(now, info, levels, calls)

    @operates
    def remove_member(
        self,
        now: float,
        node_id: int,
        after: Entry,
        is_forced: bool,
    ) -> int | None:
        """Remove a member. Return the change's log index, or None if the client must retry.

        `after` is the log index of the configuration that the operator saw. `is_forced` skips the
        check that a majority of the remaining voters is working.
        """
        return self._member_changes.remove(now, node_id, after, is_forced=is_forced)

    @operates
    def promote_member(self, now: float, node_id: int, after: Entry, replaces: Entry) -> int | None:
        """Plan to make a learner a voter once it has caught up.

        Returns the log index of the entry that records the plan, or None if the client must retry.
        """
        return self._member_changes.promote(now, node_id, after, replaces)

    @operates
    def demote_member(
        self,
        now: float,
        node_id: int,
        after: Entry,
        is_forced: bool,
    ) -> int | None:
        """Demote a voter. Return the change's log index, or None if the client must retry."""
        return self._member_changes.demote(now, node_id, after, is_forced=is_forced)

    @operates
    def transfer_leader(self, now: float, node_id: int) -> int:
        """Start transferring leadership to `node_id`, or to the best candidate if it is 0.

        Returns the current last log index. Writes wait during a transfer, and without access rules
        any client can request one, so a request soon after a transfer raises Overloaded. A server
        that shuts down does not use this method, and is not limited.
        """
        self._peer_handshake.check_leader()
        voters = self._member.raft.configuration.voters
        if node_id and node_id not in voters:
            raise BadCommand(f"member {node_id} is not a voter; voters are {sorted(voters)}")
        if (stalled_s := self._member_changes.progress.stalled_s(NodeId(node_id))) >= STALL_S:
            raise Unavailable(
                f"member {node_id} has stored nothing for {stalled_s:.0f} s, so it cannot lead: "
                "check its log and its disk, or choose another member"
            )
        cooldown_s = TRANSFER_COOLDOWN * self._member.config.raft.election_timeout_s
        wait_s = self._member.raft.transferred_at + cooldown_s - now
        if wait_s > 0:
            raise Overloaded(
                f"leadership was moved {cooldown_s - wait_s:.1f} s ago, and writes wait whenever "
                f"it moves: ask again in {wait_s:.1f} s"
            )
        self._member.raft.transfer_leadership(NodeId(node_id) if node_id else None, now)
        return self._member.raft.last_index

    @operates
    def request_transfer(self, now: float, node_id: Annotated[int, Between(0, INDEX_MAX)]) -> None:
        """Request a leadership transfer through any server.

        A follower that knows the leader forwards the request, and does not learn the outcome. Any
        other server calls `transfer_leader` itself.
        """
        leader = self._member.raft.leader
        if leader is None or leader == self._member.node_id:
            self.transfer_leader(now, node_id)
        else:
            self._post(leader, encode_transfer(self._member.raft.term, node_id))

    def transfer_requested(self, now: float, term: int, node_id: int) -> None:
        """Handle a follower's forwarded request to transfer leadership, if `term` is current."""
        if term == self._member.raft.term:
            with suppress(FolkmootError):  # the operator will see that the leader is unchanged
                self.transfer_leader(now, node_id)

    @operates
    def drain(
        self,
        now: float,
        is_drained: bool,
    ) -> dict[str, object]:
        """Start, continue or cancel draining this server of its sessions and its leadership.

        Returns the number of sessions that are still connected, and whether this server still
        leads.
        """
        if is_drained and not self._peer_handshake.own.is_drained:
            self._member.trace(
                MemberNews("this server is drained: it takes no sessions, and does not lead")
            )
        if is_drained != self._peer_handshake.own.is_drained:
            self.set_drained(is_drained=is_drained)
        if is_drained:
            self._table.disconnect_sessions(DRAINED_MAX)
        leader, _ = self._peer_handshake.leader_fields()
        return {"sessions": len(self._table.by_session), "leads": leader == self._member.node_id}

    @operates
    def probe(self, now: float) -> int:
        """Append an empty entry and return its index, to test which members can still write."""
        self._peer_handshake.check_leader()
        return self._member_changes.progress.probe(now)

    def set_drained(self, *, is_drained: bool) -> None:
        """Set whether this server is drained, and notify the other members.

        A drained server refuses sessions, and leads only if no other member can.
        """
        frame = self._peer_handshake.change(is_drained=is_drained)
        for node_id in self._member.raft.configuration.members:
            if node_id != self._member.node_id:
                self._post(node_id, frame)
