"""What the tests with real processes share."""

from collections.abc import Iterator

import anyio
import pytest

from folkmoot.cli.local.processes import local_cluster


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    """One server for all tests of a module."""
    with local_cluster(nodes=1, port=0) as servers:
        servers.start()
        anyio.run(servers.wait_ready, 30.0)
        yield servers.url
