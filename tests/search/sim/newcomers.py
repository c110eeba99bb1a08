"""Servers that take the place of those whose disks are lost.

The machine is new, so nothing of the old one is left but its address in the configuration: the
newcomer asks the leader to be taken in, gets an id that nobody had, and what it knows is what the
others send.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import attrs

from folkmoot.core.errors import BadCommand, FolkmootError
from folkmoot.core.raft import Role
from folkmoot.core.raft.membership import MemberInfo
from folkmoot.core.server.joining import identity_of
from folkmoot.core.types import NodeId
from tests.search.sim.checks import Violation
from tests.search.sim.member import Member
from tests.search.sim.releases import Till
from tests.support.core.known import known_by

if TYPE_CHECKING:
    from tests.search.sim.simulation import Simulation

ASK_S = 0.05


class Newcomers:
    """The one that is awaited, if there is one."""

    def __init__(self, world: Simulation) -> None:
        self.world = world
        self._lost: NodeId | None = None
        """Whose place is to be taken; until that is done no other copy may get lost."""
        self._count = 0
        self._rng = world.random("newcomers")
        self.with_new_release: set[bytes] = set()
        """The directories of those who have it. The others try with the old one first."""
        self.back_with_new_release: set[NodeId] = set()
        """Those that had left, and have asked with it to be taken in again."""

    @property
    def is_awaited(self) -> bool:
        """Whether a place is still to be taken."""
        return self._lost is not None

    def replace(self, member: Member) -> None:
        """The disk of a server is lost."""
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
        world.by_address[info.client_address] = member  # nobody is there until it starts
        if world.options.greets and member.config.members and world.strangers.present is None:
            world.strangers.come_back_blank(member.node_id, lambda: self._ask(info))
        else:
            world.scheduler.after(ASK_S, self._ask, info)

    def is_old_release_refused(self) -> bool:
        """Ask to join with the old release, once the leader has applied the new version.

        Lost disks alone lead there too rarely. Returns False if there is no such leader yet.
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
        """Ask who leads, as often as it takes."""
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
                    else:  # whose place it was to take has left meanwhile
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
        """Another disk may get lost once the place is taken."""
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
