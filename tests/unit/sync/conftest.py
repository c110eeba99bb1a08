import pytest

import folkmoot.sync


@pytest.fixture
def cluster():
    with folkmoot.sync.open("memory://") as cluster:
        yield cluster


@pytest.fixture(scope="module")
def shared_url(tmp_path_factory):
    url = f"shared://{tmp_path_factory.mktemp('store')}"
    with folkmoot.sync.open(url) as keeps_the_server:
        keeps_the_server.wait_ready(30)
        yield url
