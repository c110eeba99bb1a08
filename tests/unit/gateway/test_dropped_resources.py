"""The gateway leaves a resource when a request or stream ends, without the cycle collector."""

import pytest

from folkmoot.gateway import feeds
from tests.support.dropped import open_resources, without_collector
from tests.support.polling import until

pytestmark = pytest.mark.real_time


@pytest.fixture(autouse=True)
def _no_collector(monkeypatch):
    monkeypatch.setattr(feeds, "LINGER_S", 0)
    with without_collector():
        yield


async def until_left(api):
    async def is_left():
        api.session.open_resources.clear()  # the gateway does this periodically
        await api.cluster.exists("r")  # gives the client a turn
        return not open_resources(api.cluster)

    await until(is_left, 5)


@pytest.mark.heavy
@pytest.mark.parametrize(
    "path", ["maps/r", "counters/r", "elections/r", "topics/r", "registries/r/services/web"]
)
async def test_closed_stream(api, path):
    async with api.events(f"{path}/events"):
        assert open_resources(api.cluster) == ["r"]
    await until_left(api)


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("line", "status"),
    [
        ("GET maps/s/keys/missing", 404),
        ("GET maps/r/events", 409),
        ("POST locks/r/acquire", 409),
        ("POST locks/r/acquire?wait=0.01", 409),
        ("POST queues/s/take?wait=0.01", 409),
    ],
)
async def test_refused_request(api, line, status):
    await api.ok("POST locks/r/acquire")
    assert (await api.do(line)).status_code == status
    await until_left(api)
