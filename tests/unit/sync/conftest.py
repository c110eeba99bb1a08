import pytest

import folkmoot.sync


@pytest.fixture
def cluster():
    with folkmoot.sync.open("memory://") as cluster:
        yield cluster
