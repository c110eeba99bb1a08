"""What the tests with real processes share."""

from collections.abc import Iterator

import pytest

from tests.support.servers import ready_cluster


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    """One server for all tests of a module."""
    with ready_cluster(nodes=1) as servers:
        yield servers.url
