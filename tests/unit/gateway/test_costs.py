"""Work that a request avoids."""

import gc

import pytest

from folkmoot.gateway.connection import Connection

pytestmark = pytest.mark.real_time


async def test_a_limiter_stays_open_between_requests(api):
    await api.ok("POST rate-limiters/r/acquire?rate=100&per=3600")
    gc.collect()
    assert api.cluster.client.core.targets.handle("r", "rate_limiter") is not None


async def test_a_response_is_one_write(api, monkeypatch):
    written, connection_made = [], Connection.connection_made

    class Recording:
        def __init__(self, transport):
            self.transport = transport

        def write(self, data):
            written.append(data)
            self.transport.write(data)

        def __getattr__(self, name):
            return getattr(self.transport, name)

    monkeypatch.setattr(
        Connection, "connection_made", lambda one, link: connection_made(one, Recording(link))
    )
    response = await api.do("PUT values/v", 1)
    [data] = written
    assert data.endswith(b"\r\n\r\n" + response.content)
