"""Replacement of servers whose disks are lost.

The replacement starts with an empty disk at a new address. It asks the leader to join, gets an
unused node ID, and receives all its state from the cluster.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import attrs

from folkmoot.core.errors import BadCommand, FolkmootError
from folkmoot.core.raft import Role
from folkmoot.core.raft.membership import MemberInfo
from folkmoot.core.types import NodeId
from folkmoot.server.joining import identity_of
from tests.search.sim.checks import Violation
from tests.search.sim.member import Member
from tests.search.sim.releases import Till
from tests.support.core.known import known_by

if TYPE_CHECKING:
    from tests.search.sim.simulation import Simulation

ASK_S = 0.05


class Newcomers:
    """Replaces lost servers, one at a time."""

    def __init__(self, world: Simulation) -> None:
        self.world = world
        self._lost: NodeId | None = None
        """The member being replaced. No other disk may be lost until its removal commits."""
        self._count = 0
        self._rng = world.random("newcomers")
        self.with_new_release: set[bytes] = set()
        """Directory IDs of joining servers with the new release. Others try the old one first."""
        self.back_with_new_release: set[NodeId] = set()
        """Removed members that have asked to rejoin with the new release."""

    @property
    def is_awaited(self) -> bool:
        """Whether a replacement is in progress."""
        return self._lost is not None

    def replace(self, member: Member) -> None:
        """Retire a server whose disk is lost, and begin to add its replacement."""
        world = self.world
        world.trace.add("disk lost", member.name)
        self._lost = member.node_id
        self._count += 1
        member.retire()
        del world.members[member.node_id]
        for other in world.members.values():
            del other.links[member.node_id]
        number = 100 + self._count
        info = MemberInfo(
            f"peer-{number}:1",
            f"node-{number}:1",
            b"newcomer%8d" % self._count,
            is_new=True,
            will_vote=True,
            replaces=member.node_id,
        )
        if not world.options.upgrade_rate or self._rng.random() < 0.5:
            self.with_new_release.add(info.directory_id)
        # The retired member refuses connections at the new address until its replacement starts.
        world.by_address[info.client_address] = member
        if world.options.greets and member.config.members and world.strangers.present is None:
            world.strangers.come_back_blank(member.node_id, lambda: self._ask(info))
        else:
            world.scheduler.after(ASK_S, self._ask, info)

    def is_old_release_refused(self) -> bool:
        """Try to join with the old release, and return whether that was rejected as too old.

        Returns False until a leader has applied the new state machine version. Raises `Violation`
        if the join is accepted. Upgrade runs make this attempt explicitly, because the random
        replacement of servers reaches the case too rarely.
        """
        world, leader = self.world, self.world.leader()
        if leader is None or Till.type_name not in leader.multiplexer.levels:
            return False
        info = MemberInfo("peer-100:1", "node-100:1", b"with old release", is_new=True)
        try:
            leader.replica.member_changes.join(leader.local_now(), info, *known_by(world.registry))
        except FolkmootError as error:
            is_refused = isinstance(error, BadCommand) and "in force" in str(error)
            world.trace.count("newcomers refused as too old", is_refused)
            return is_refused
        raise Violation("OldNewcomer: a server that lacks the version in force may join")

    def _ask(self, info: MemberInfo) -> None:
        """Send the join request to the leader, and retry until it is accepted."""
        world, answer = self.world, None
        for member in list(world.members.values()):
            if member.is_up and not member.is_paused and member.raft.role is Role.LEADER:
                is_new = info.directory_id in self.with_new_release
                known = known_by(world.newest_registry if is_new else world.registry)
                try:
                    answer = member.replica.member_changes.join(member.local_now(), info, *known)
                except BadCommand as error:
                    if "in force" in str(error) and not is_new:
                        world.trace.count("newcomers refused as too old")
                        self.with_new_release.add(info.directory_id)
                    else:  # the member to replace has already been removed
                        info = attrs.evolve(info, replaces=0)
                    continue
                except FolkmootError:
                    continue
                member.wake()
        if answer is None:
            world.scheduler.after(ASK_S, self._ask, info)
        else:
            self._begin(info, answer)

    def _begin(self, info: MemberInfo, answer: dict[str, Any]) -> None:
        world = self.world
        member = Member(world, NodeId(answer["node_id"]), world.new_clock())
        member.configure(peer_address=info.peer_address, client_address=info.client_address)
        member.identity = identity_of(answer, info.directory_id)
        member.has_new_release = info.directory_id in self.with_new_release or world.is_healing
        world.trace.add("newcomer", member.name)
        world.add(member)
        member.start()
        self._look()

    def _look(self) -> None:
        """Poll until the lost member's removal has committed, and then allow another disk loss."""
        leader = self.world.leader()
        present = None if leader is None else leader.raft.configuration
        if (
            leader is None
            or present is None
            or self._lost in present.members
            or present.is_joint
            or leader.raft.commit_index < present.index
        ):
            self.world.scheduler.after(ASK_S, self._look)
        else:
            self._lost = None
