"""Clients that modify the same key, each a few milliseconds from the server. In virtual time."""

from __future__ import annotations

from random import Random

import anyio
import pytest

from tests.support.core.clients import in_virtual_time
from tests.support.primitives.rig import Cluster, rig

CLIENTS, EACH = 20, 10


@pytest.mark.slow
@in_virtual_time
async def test_clients_that_modify_the_same_key_back_off() -> None:
    """All tried again at once, and one of them succeeded: twenty entries for each change."""
    async with rig(CLIENTS) as it:
        for number, client in enumerate(it.clients):
            client.random = Random(number)
            it.network.delay(f"c{number}", "server", 0.002 + number / 10_000)
        index = it.server.multiplexer.index
        async with anyio.create_task_group() as tasks:
            for number in range(CLIENTS):
                tasks.start_soon(count, it, number)
        assert await it.map().get("n") == CLIENTS * EACH
        assert it.server.multiplexer.index - index < 4 * CLIENTS * EACH


async def count(it: Cluster, client: int) -> None:
    for _ in range(EACH):
        await it.map(client).modify("n", lambda n: (n or 0) + 1)
