"""Runs one test function against a new `Simulation`."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar
from unittest import mock

from folkmoot.core.state.machine import Machine
from folkmoot.testing import virtual_time
from folkmoot.testing.simulation import Simulation

T = TypeVar("T")

LIMIT_S = 3600.0
"""The virtual time after which a simulated test is assumed to hang, and raises TimeoutError."""


def simulate(
    function: Callable[[Simulation], Awaitable[T]],
    *,
    seed: int = 0,
    machines: Sequence[type[Machine]] = (),
) -> T:
    """Run a test against a simulated cluster in virtual time.

    An exception from the test propagates with a note that lists the injected faults.

    Args:
        function: An async function that takes the `Simulation`.
        seed: The seed for scheduling and faults. Reuse it to replay a run.
        machines: Custom state machines for the servers.

    Returns:
        The function's return value.

    Raises:
        TimeoutError: The test ran for more than an hour of virtual time.
    """

    async def run() -> T:
        simulation = Simulation(seed, machines=machines)
        async with simulation:
            with mock.patch.dict(os.environ, {"FOLKMOOT_URL": simulation.url}):
                try:
                    async with asyncio.timeout(LIMIT_S):
                        return await function(simulation)
                except BaseException as error:
                    story = "\n".join(simulation.story) or "nothing"
                    error.add_note(f"What was done to the cluster under seed {seed}:\n{story}")
                    raise

    return virtual_time.run(run)
