"""The gateway runs only on asyncio."""

import pytest

import folkmoot
from folkmoot.cli.local.processes import plan
from tests.gateway.support import running


@pytest.fixture(scope="module")
def anyio_backend():
    return "asyncio"


@pytest.fixture
async def api():
    async with running() as api:
        yield api


@pytest.fixture
async def node():
    """A server on TCP, for tests with several clients."""
    async with folkmoot.Node(folkmoot.NodeConfig(members=tuple(plan(1, 0)))) as node:
        yield node
