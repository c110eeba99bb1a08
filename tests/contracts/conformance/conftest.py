"""The clusters that the suite runs on: whatever `open` gives keeps the same promises."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import pytest

import folkmoot
import folkmoot.sync
from tests.support.core.lone_node import LoneNode, over_tcp
from tests.support.core.sample_machines import Shop
from tests.support.sync.threads import Join, Threaded, stop_threads


@pytest.fixture(params=["tasks", "threads"])
def api(request: pytest.FixtureRequest, anyio_backend_name: str):
    if request.param == "threads" and anyio_backend_name == "trio":
        pytest.skip("the blocking API does not depend on the test's backend")
    yield request.param
    stop_threads()


@pytest.fixture
async def server() -> AsyncIterator[LoneNode]:
    """What all clients of the test are connected to. Log time passes by its `advance`."""
    async with over_tcp(machines=[Shop]) as server:
        yield server


@pytest.fixture
def join(api: str, server: LoneNode) -> Join:
    """A function that opens a client, which the test then enters."""
    if api == "tasks":
        return lambda: folkmoot.open(server.url)
    return lambda: Threaded(folkmoot.sync.open(server.url))


@pytest.fixture
async def cluster(join: Join) -> AsyncIterator[Any]:
    """A client."""
    async with join() as opened:
        yield opened
