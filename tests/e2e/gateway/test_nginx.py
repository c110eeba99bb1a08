"""The supplied nginx configuration works in front of two gateways."""

import shutil
from contextlib import AsyncExitStack
from types import SimpleNamespace

import pytest

from tests.support.gateway.harness import Api, running
from tests.support.gateway.nginx import nginx
from tests.support.polling import until

pytestmark = pytest.mark.skipif(not shutil.which("nginx"), reason="needs nginx")

HOST = "gateway.example.com"


async def test_documented_configuration(node, tmp_path):
    url = f"folkmoot://{node.client_address}"
    async with AsyncExitStack() as stack, AsyncExitStack() as gateways:
        ports = [
            (await gateways.enter_async_context(running(url, allowed_hosts=(HOST,)))).base_url.port
            for _ in range(2)
        ]
        proxy = SimpleNamespace(
            address=f"https://127.0.0.1:{stack.enter_context(nginx(tmp_path, ports))}"
        )
        await until((tmp_path / "nginx.pid").exists)
        api = await stack.enter_async_context(Api(proxy, headers={"Host": HOST}))

        grant = await api.ok("POST locks/jobs%2F8/acquire")
        for _ in range(2):
            await api.ok(f"POST grants/{grant['id']}/renew", {})
        await api.ok(f"DELETE grants/{grant['id']}")

        key = "maps/m/keys/https%3A%2F%2Fexample.com%2Fa"
        async with api.events("maps/m/events") as read:
            await read()
            await api.ok(f"PUT {key}", "x" * 100)
            assert (await read())[1]["key"] == "https://example.com/a"
        tag = (await api.get(key)).headers["etag"]
        assert tag.startswith("W/"), "compression weakens it"
        await api.ok(f"PUT {key}", 2, headers={"If-Match": tag})

        await gateways.aclose()
        response = await api.get("maps/m/events", headers={"Accept": "text/event-stream"})
        assert (response.status_code, response.text) == (200, "retry: 1000\n\n")
        assert response.headers["content-type"] == "text/event-stream"
        assert (await api.do(f"PUT {key}", 3)).status_code == 502
