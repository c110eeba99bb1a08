import pytest

import folkmoot


@pytest.fixture
async def cluster():
    async with folkmoot.open("memory://") as cluster:
        yield cluster
