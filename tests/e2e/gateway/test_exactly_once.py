"""Every write route, with lost and repeated requests, on two gateways through failovers."""

import asyncio
import random
from contextlib import AsyncExitStack

import pytest

from folkmoot.testing.servers import three_servers
from tests.support.gateway.harness import running
from tests.support.gateway.writes import WRITES, Caller

pytestmark = [pytest.mark.anyio, pytest.mark.real_time, pytest.mark.timeout(180)]


@pytest.fixture
def servers():
    with three_servers() as servers:
        yield servers


async def test_no_write_is_applied_twice(servers):
    attempts = 0

    async def disturb():
        nonlocal attempts
        attempts += 1
        if attempts == 40:
            await asyncio.to_thread(servers.kill_leader)

    async with AsyncExitStack() as stack:
        gateways = [await stack.enter_async_context(running(servers.url)) for _ in range(2)]
        runs = [
            (scenario, Caller(gateways, random.Random(seed), disturb), f"n{seed}")
            for seed, scenario in enumerate(2 * [*WRITES])
        ]
        await asyncio.gather(*(scenario(caller, name) for scenario, caller, name in runs))
        assert attempts > 40
        await asyncio.gather(*(caller.send_late_copies() for _, caller, _ in runs))
