"""Operator mistakes and moves that test how members identify each other.

* A stranger belongs to another cluster with the same configuration. For a while, it takes over one
  member's peer address and dials the others. It must be rejected.
* A blank server is a member that restarts on an empty disk. It must be rejected too.
* A moved server keeps its disk, but gets new addresses or swaps them with another member. It must
  remain a member.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING

import attrs

from folkmoot.core.protocol.identity import Identity
from folkmoot.core.replica.membership.founding import Founding, Introduction, new_identity
from folkmoot.core.types import NodeId
from tests.search.sim.member import Member

if TYPE_CHECKING:
    from tests.search.sim.simulation import Simulation


GIVE_UP_S = 5.0
HEARD_S = 1.0


class Strangers:
    """Changes members' addresses, and starts servers that wrongly claim to be members.

    Such a server belongs to another cluster (a stranger), or has an empty disk (a blank server). At
    most one runs at a time, and `present` holds it.
    """

    def __init__(self, world: Simulation, rng: Random) -> None:
        self.world = world
        self.rng = rng
        self.present: Member | None = None
        self._left_at = -math.inf
        self._then: Callable[[], None] | None = None
        self._moves = 0

    # -- servers of another cluster ------------------------------------------------------------

    def come(self) -> None:
        """Run a server of another cluster at a member's address for a while.

        Does nothing if a server that poses as a member is already running.
        """
        if self.present is None:
            node_id = NodeId(self.rng.randint(1, self.world.options.nodes))
            self._start(node_id, "stranger", lambda member: _founded_elsewhere(self.world, member))
            self.world.scheduler.after(self.rng.uniform(0.1, 3.0), self.leave, self.present)

    def end(self) -> None:
        """Remove the server of another cluster, if any, because the fault phase has ended.

        A member that restarted on an empty disk stays until it is rejected or times out.
        """
        if self._then is None:
            self.leave(self.present)

    def leave(self, member: Member | None) -> None:
        """Stop a server that poses as a member, and reconnect its peers to the real one, if any."""
        if member is None or member is not self.present:
            return
        self.present, self._left_at = None, self.world.scheduler.now
        member.retire()
        for other in self.world.members.values():
            link = other.links.get(member.node_id)
            if link is not None and link.target is member:
                link.breaks()
                own = self.world.members.get(member.node_id)
                if own is None:
                    del other.links[member.node_id]
                else:
                    link.target = own
        if self._then is not None:
            self._then()

    @property
    def may_be_heard(self) -> bool:
        """Whether members may still act on messages from a server that posed as a member."""
        return self.present is not None or self.world.scheduler.now < self._left_at + HEARD_S

    def resumed(self, paused_at: float) -> None:
        """Extend `may_be_heard` when a server resumes after a pause that began at `paused_at`.

        It may only now handle queued messages from a server that posed as a member.
        """
        if paused_at < self._left_at + HEARD_S:
            self._left_at = self.world.scheduler.now

    # -- members that have lost their disk -----------------------------------------------------

    def come_back_blank(self, node_id: NodeId, then: Callable[[], None]) -> None:
        """Start a member on an empty disk, and call `then` once it has been rejected.

        It may never reach the others if they have moved, so it is also removed after `GIVE_UP_S`.
        """
        self._start(node_id, "blank", lambda member: _blank(self.world, member))
        self._then = then
        self.world.scheduler.after(GIVE_UP_S, self.leave, self.present)

    def _start(self, node_id: NodeId, kind: str, identity_of: Callable[[Member], Identity]) -> None:
        world = self.world
        member = self.present = Member(world, node_id, world.new_clock())
        self._then = None
        member.become_stranger(kind)
        member.configure(members=world.first_members)
        member.identity = identity_of(member)
        world.trace.add(kind, member.name)
        world.trace.count(f"{kind} servers")
        for other in world.members.values():
            if other.node_id != node_id:
                member.connect_to(other)
                link = other.links.get(node_id)
                if link is None:
                    other.connect_to(member)
                else:
                    link.breaks()
                    link.target = member
        member.start()

    # -- moved ---------------------------------------------------------------------------------

    def move(self, member: Member) -> None:
        """Restart a server at other addresses, if all running members know of all earlier moves.

        Nothing moves during bootstrapping, which needs identical member lists on all servers.
        """
        world = self.world
        up = world.up
        if any(one.replica.lifecycle.founding is not None for one in up) or not all(
            one.is_known_to(other) for one in world.members.values() for other in up
        ):
            return
        self._moves += 1
        world.trace.count("servers moved")
        world.trace.add("move", member.name, self._moves)
        others = [one for one in world.members.values() if one is not member]
        if self.rng.random() < 0.4:
            self._exchange(member, self.rng.choice(others))
        else:
            member.crash(power_cut=False)
            member.move_to(f"moved-peer-{self._moves}:1", f"moved-node-{self._moves}:1")

    def _exchange(self, one: Member, other: Member) -> None:
        """Swap the addresses of two servers, as if their disks had been swapped."""
        self.world.trace.count("disks exchanged")
        places = [
            (member, where.peer_address, where.client_address)
            for member, where in ((one, other.config.member()), (other, one.config.member()))
        ]
        for member, peer_address, client_address in places:
            member.crash(power_cut=False)
            member.move_to(peer_address, client_address)


def _blank(world: Simulation, member: Member) -> Identity:
    return new_identity(member.config, member.disk.rng.randbytes(16), world.registry.levels)


def _founded_elsewhere(world: Simulation, member: Member) -> Identity:
    """Return the identity of a member of another cluster, with the same configuration."""
    all_of_them = [
        new_identity(
            attrs.evolve(member.config, node_id=one.node_id),
            member.disk.rng.randbytes(16),
            world.registry.levels,
        )
        for one in world.first_members
    ]
    founding = Founding(all_of_them[member.node_id - 1])
    for one in all_of_them:
        founding.on_received(Introduction.of(one))
    agreed = founding.next()
    assert agreed is not None, founding.waiting()
    return attrs.evolve(agreed, is_founded=True)
