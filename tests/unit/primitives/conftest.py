import pytest

import folkmoot
from tests.support.primitives.rig import rig


@pytest.fixture
async def cluster():
    async with folkmoot.open("memory://") as cluster:
        yield cluster


@pytest.fixture
async def rigged():
    """A `rig` without clients: one node, whose sessions and connections the test controls."""
    async with rig() as cluster:
        yield cluster
