"""The end of a random run: one lasting fault that leaves a majority, and then no other.

Random faults rarely pause for the seconds that the checks of availability need. This period lets
them apply in nearly every run. The fault is never healed, so the cluster must work around it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from tests.search.sim.checks.serving import ATTEMPT_S, CommitsSoon, ServedSoon
from tests.search.sim.nemesis import both

if TYPE_CHECKING:
    from tests.search.sim.member import Member
    from tests.search.sim.simulation import Simulation

DURATION_MAX_S = 15.0


def silence_everything(world: Simulation, victim: Member) -> None:
    """Make all existing connections silently drop their data. New connections still work."""
    world.nemesis.silence([one for member in world.up for one in member.connections])


def cut_from_members(world: Simulation, victim: Member) -> None:
    """Partition the victim from the other members, but not from clients."""
    world.network.block(way for one in world.up for way in both(victim.name, one.name))


def cut_from_clients(world: Simulation, victim: Member) -> None:
    """Partition the victim from clients, but not from the other members."""
    clients = world.clients.values()
    world.network.block(way for one in clients for way in both(victim.name, one.name))


def pause(world: Simulation, victim: Member) -> None:
    """Suspend the victim. Its host still accepts connections."""
    victim.pause()


def end_quietly(world: Simulation) -> None:
    """Inject one lasting fault, and check that the cluster still commits and serves its clients."""
    rng, scheduler = world.random("quiet ending"), world.scheduler
    victim = rng.choice([world.leader(), None]) or rng.choice(world.up)
    strike = silence_everything
    if len(world.up) >= 3 and rng.random() < 0.6:
        strike = rng.choice((cut_from_members, cut_from_clients, pause))
    world.trace.add("last fault", victim.name, strike.__name__)
    strike(world, victim)
    world.checker(CommitsSoon).expect()
    for client in world.clients.values():
        client.application.probe()
    began, served = scheduler.now, world.checker(ServedSoon)
    scheduler.run(began + DURATION_MAX_S, lambda: served.applied_at > began)
    # `ServedSoon` checks a client only when the client's loop runs. Continue until that has
    # happened for any client that is still looking for a server.
    scheduler.run(scheduler.now + 2 * ATTEMPT_S)
