"""Gateways for tests: in this process on a real socket, or as child processes."""

import asyncio
import json
import subprocess
import sys
from contextlib import asynccontextmanager, contextmanager

import httpx

from folkmoot.gateway.server import serve
from folkmoot.gateway.settings import Settings
from tests.support.polling import until

PROGRAM = sys.executable, "-m", "folkmoot"


class Api(httpx.AsyncClient):
    def __init__(self, gateway, **options):
        super().__init__(
            base_url=f"{gateway.address}/v1",
            trust_env=False,
            timeout=20,
            **{"verify": False, **options},
        )
        self.gateway = gateway

    @property
    def session(self):
        return self.gateway.clients._clients[""]

    @property
    def cluster(self):
        return self.session.cluster

    async def ok(self, line, body=..., **options):
        response = await self.do(line, body, **options)
        assert response.is_success, response.text
        return response.json() if response.content else None

    async def do(self, line, body=..., **options):
        content = None if body is ... else json.dumps(body)
        return await self.request(*line.split(), content=content, **options)

    @asynccontextmanager
    async def events(self, path, after=""):
        """Open a server-sent event stream. Yield a function that reads one (name, data, ID)."""
        async with self.stream("GET", path, headers={"Last-Event-ID": after}) as response:
            assert response.status_code == 200, await response.aread()
            lines = response.aiter_lines()

            async def read():
                fields = {}
                while "data" not in fields:
                    name, _, fields[name] = (await anext(lines)).partition(": ")
                return fields["event"], json.loads(fields["data"]), fields.get("id")

            yield read

    @asynccontextmanager
    async def raw(self, text):
        reader, writer = await asyncio.open_connection("127.0.0.1", self.base_url.port)
        writer.write(text.replace("\n", "\r\n").encode())
        try:
            yield reader
        finally:
            writer.transport.abort()


@asynccontextmanager
async def running(url="memory://", **options):
    settings = Settings(**{"url": url, "listen": "127.0.0.1:0", "max_ttl_s": 30, **options})
    async with serve(settings) as gateway, Api(gateway) as api:
        yield api


@contextmanager
def process(url, *flags):
    """Yield a gateway process and a client for it."""
    command = [*PROGRAM, "gateway", "--json", "--url", url, "--listen", "127.0.0.1:0", *flags]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as child:
        try:
            address = json.loads(child.stdout.readline())["gateway"]
            with httpx.Client(base_url=address, trust_env=False, timeout=30) as http:
                yield child, http
        finally:
            child.kill()


def problem(response):
    assert response.headers["content-type"] == "application/problem+json", response.text
    document = response.json()
    assert document["status"] == response.status_code
    return response.status_code, document["code"], document["applied"]


async def until_waiting(api, path, count):
    async def has_them():
        return (await api.ok(f"GET {path}"))["waiting"] == count

    await until(has_them)
