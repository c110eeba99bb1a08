"""Over HTTPS, the gateway's limits also cover connections that have not finished a handshake."""

import asyncio
import ssl
from contextlib import suppress

import pytest

from folkmoot.gateway import connection
from folkmoot.gateway.settings import Limits
from folkmoot.settings import certificates
from tests.support.gateway.harness import problem, running
from tests.support.polling import until


@pytest.fixture(params=["asyncio", "uvloop"])
def anyio_backend(request):
    pytest.importorskip(request.param)
    return "asyncio", {"use_uvloop": request.param == "uvloop"}


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    root = tmp_path_factory.mktemp("https")
    certificates.make_authority(root, "ours")
    return certificates.issue(root, "node", "1", hosts=["127.0.0.1"])[0]


def https(files, **limits):
    pem = {"https_cert": f"{files}/tls.crt", "https_key": f"{files}/tls.key"}
    return running(limits=Limits(**limits), **pem)


async def received(reader):
    """Wait until the gateway closes the connection, and return what it has sent."""
    with suppress(ConnectionError):
        return await asyncio.wait_for(reader.read(), 10)
    return b""


@pytest.mark.parametrize("sent", ["", "\x16\x03\x01\x02\x00\x01"], ids=["nothing", "a part"])
async def test_an_unfinished_handshake_times_out(files, sent):
    async with https(files, transfer_s=0.2) as api, api.raw(sent) as reader:
        assert await received(reader) == b""


async def test_handshakes_count_towards_the_connection_limit(files, monkeypatch):
    async def is_served():
        return (await api.get("counters/c")).is_success

    monkeypatch.setattr(connection, "_EXCESS_S", 60)
    monkeypatch.setattr(connection, "_EXCESS_MAX", 1)
    async with https(files, connections=1, transfer_s=60) as api:
        async with api.raw("") as first, api.raw("") as excess:
            assert problem(await api.get("counters/c")) == (503, "overloaded", "no")
            assert await received(excess) == b""
            await api.ok(f"GET {api.gateway.address}/healthz")
            assert not first.at_eof(), "nobody below the limit is evicted"
        await until(is_served)


async def test_a_failed_handshake_frees_its_place(files):
    async with https(files, connections=1) as api:
        async with api.raw("GET / HTTP/1.1\n\n") as reader:
            await received(reader)
        await api.ok("GET counters/c")


async def test_clients_that_connect_at_once_are_all_answered(files):
    context = ssl.create_default_context(cafile=files / "ca.crt")  # noqa: TID251

    async def status():
        reader, writer = await asyncio.open_connection("127.0.0.1", api.base_url.port, ssl=context)
        writer.write(b"GET /v1/counters/c HTTP/1.0\r\nHost: localhost\r\n\r\n")
        try:
            return (await reader.read()).split()[1]
        finally:
            writer.transport.abort()

    async with https(files, connections=150, transfer_s=60) as api:
        assert await asyncio.gather(*(status() for _ in range(150))) == [b"200"] * 150


async def test_shutdown_closes_unfinished_handshakes(files):
    async with https(files, transfer_s=60) as api:
        reader, writer = await asyncio.open_connection("127.0.0.1", api.base_url.port)
        await api.ok("GET counters/c")
    try:
        assert await received(reader) == b""
    finally:
        writer.transport.abort()
