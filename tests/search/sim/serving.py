"""Scripts in which a server can no longer serve its clients."""

from __future__ import annotations

from tests.search.sim.member import Member
from tests.search.sim.options import Options
from tests.search.sim.scripts import both, parts
from tests.search.sim.simulation import Simulation

CUT_AT_S, LASTS_S = 3.0, 10.0
BUSY = Options(
    duration_s=CUT_AT_S + LASTS_S,
    session_timeout_s=5.0,
    prefer_leader=1.0,
    work_rate=60.0,
    burst=1,
)
"""A workload that is busy enough to reveal even a short gap in service."""


def cut_off_from_the_members(world: Simulation) -> None:
    """Partition the leader from the other servers, but not from the clients."""
    leader, others = parts(world)
    world.network.block(way for one in others for way in both(leader, one))


def vanishes(world: Simulation) -> None:
    """Drop all traffic to and from the leader, without resetting its connections."""
    vanish(world, parts(world)[0])


def vanish(world: Simulation, member: Member) -> None:
    """Drop all traffic to and from a server, without resetting its connections."""
    others = [one.name for one in world.members.values() if one is not member]
    names = [*others, *(client.name for client in world.clients.values())]
    world.network.block(way for name in names for way in ((name, member.name), (member.name, name)))
