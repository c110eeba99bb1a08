"""No response may be cached."""

import pytest

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


async def test_every_response_forbids_caching(api):
    for path in ("v1/values/v", "v1/counters/c", "v1/counters/c/events", "readyz", "unknown"):
        async with api.stream("GET", f"{api.gateway.address}/{path}") as response:
            assert response.headers.get_list("cache-control") == ["no-store"], path
    async with api.raw("not HTTP\n\n") as reader:
        assert b"cache-control: no-store" in await reader.read()
