"""The clusters that the suite runs on: whatever `open` gives keeps the same promises."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest

import folkmoot
import folkmoot.sync
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.transport.tcp import TcpTransport
from tests.api.test_cluster import Shop
from tests.conformance.threads import Threaded
from tests.core.standalone import Standalone

Join = Callable[[], Any]
MACHINES = [*BUILTIN_MACHINES, Shop]


@pytest.fixture
async def server() -> AsyncIterator[Standalone]:
    """What all clients of the test are connected to. Log time passes by its `advance`."""
    async with TcpTransport() as transport, Standalone(transport, machines=MACHINES) as server:
        yield server


@pytest.fixture(params=["tasks", "threads"])
def join(request: pytest.FixtureRequest, server: Standalone, anyio_backend_name: str) -> Join:
    """What opens a client, to be entered: one for tasks, or one for threads."""
    url = "folkmoot://" + ",".join(server.addresses)
    if request.param == "tasks":
        return lambda: folkmoot.open(url)
    if anyio_backend_name == "trio":
        pytest.skip("threads are the same under both")
    return lambda: Threaded(folkmoot.sync.open(url))


@pytest.fixture
async def cluster(join: Join) -> AsyncIterator[Any]:
    """A client."""
    async with join() as opened:
        yield opened
