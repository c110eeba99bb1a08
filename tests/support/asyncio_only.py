"""Import `anyio_backend` from here to run a module's tests on asyncio only."""

import pytest


@pytest.fixture(scope="module")
def anyio_backend():
    return "asyncio"
