"""Run a scenario on a simulated cluster, and pause its clients."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import folkmoot
from folkmoot.testing import Simulation, simulate

Program = Callable[[folkmoot.Cluster, folkmoot.Cluster], Awaitable[None]]


def run(program: Program) -> None:
    """Run a program of two clients in virtual time."""

    async def main(simulation: Simulation) -> None:
        async with folkmoot.open(name="a") as a, folkmoot.open(name="b") as b:
            await a.map("warm").set("a", 1)
            await b.map("warm").set("b", 1)
            await program(a, b)

    simulate(main, seed=1)


def pause(cluster):
    """Advance the client's clock past the session timeout, without a turn of its loop."""
    now = cluster.client._now
    cluster.client._now = lambda: now() + 7


def simulate_process(function: Callable[[], Awaitable[None]], **options) -> None:
    """Run `function` as the only process of a simulation."""

    async def main(simulation: Simulation) -> None:
        await simulation.start(function)

    simulate(main, **options)
