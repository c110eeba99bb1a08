"""Test that the control plane converges through pauses, partitions, outages and a crash.

pytest examples/test_control_plane.py
"""

import asyncio

import pytest
from control_plane import control_plane

import folkmoot
from folkmoot.testing import Simulation


async def serve(name: str) -> None:
    async with control_plane(name):
        await asyncio.Event().wait()


async def scale(service: str, replicas: int) -> None:
    async with folkmoot.open() as cluster:
        await cluster.map("desired", int).set(service, replicas)


async def running_replicas() -> dict[str, str]:
    async with folkmoot.open() as cluster, cluster.map("running", str).cached() as running:
        return dict(running)


@pytest.mark.folkmoot(seeds=5)
async def test_the_desired_replicas_run_on_living_workers(folkmoot_simulation: Simulation) -> None:
    simulation = folkmoot_simulation
    for name in ("a", "b", "c"):
        simulation.start(serve, name, name=name)
    await scale("web", 6)
    await scale("mail", 1)
    await simulation.sleep(5)

    simulation.disturb(60)
    await simulation.sleep(30)
    simulation.kill("a")
    await simulation.sleep(60)
    await scale("web", 3)
    await simulation.sleep(30)

    running = await running_replicas()
    assert sorted(running) == ["east/mail-0", "east/web-0", "north/web-1", "south/web-2"]
    assert set(running.values()) == {"b", "c"}
