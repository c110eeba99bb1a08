"""Simulated clusters for tests of leases."""

import functools
import inspect

import anyio

import folkmoot
from folkmoot.testing import simulate


def simulated(test):
    """Run `test(simulation, a, b, **parameters)` in a simulation.

    `a` and `b` are two clients of the same cluster, in one simulated process.
    """

    @functools.wraps(test)
    def run(**parameters):
        async def program(simulation):
            async with folkmoot.open(name="a") as a, folkmoot.open(name="b") as b:
                await test(simulation, a, b, **parameters)

        async def main(simulation):
            await simulation.start(program, simulation, name="app")

        simulate(main, seed=1)

    signature = inspect.signature(test)
    run.__signature__ = signature.replace(parameters=list(signature.parameters.values())[3:])
    del run.__wrapped__
    return run


async def is_free(cluster, name="x"):
    return (await cluster.lock(name).describe()).holder is None


async def lose_session(admin, cluster):
    session = cluster.client.session_id
    await admin.client.directory.command("end_session", session)
    await anyio.sleep(1)
    assert cluster.client.session_id not in (0, session)
