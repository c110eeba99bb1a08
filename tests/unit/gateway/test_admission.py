"""Bad requests, limits, and the Host and Origin checks."""

import asyncio
import json
import socket
import subprocess
import sys

import pytest

import folkmoot
from folkmoot.cli import app
from folkmoot.gateway import server
from folkmoot.gateway.settings import Limits, Settings
from folkmoot.gateway.state import Gateway
from tests.support.gateway.harness import problem, running
from tests.support.polling import until

pytestmark = pytest.mark.real_time

OVERLOADED = (503, "overloaded", "no")
PUT = "PUT /v1/values/v HTTP/1.1\nHost: localhost\n"


async def test_bad_requests_change_nothing(api):
    for line, body, status, hint in [
        ("GET nothing", "", 404, "openapi.json"),
        (f"GET {api.gateway.address}/docs", "", 404, "openapi.json"),
        ("POST locks/a/b/acquire", "", 404, "%2F"),
        ("PATCH values/v", "", 405, "no such operation"),
        ("PUT values/v?fense=1.1", "1", 400, "takes ttl, fence"),
        ("PUT values/v?fence=", "1", 400, "fence"),
        ("PUT values/v?ttl=1&ttl=2", "1", 400, "repeated"),
        ("PUT values/v?ttl=nan", "1", 400, "ttl"),
        ("PUT values/%ff", "1", 400, "UTF-8"),
        ("PUT values/v", "", 400, "body"),
        ("PUT values/v", "hello", 400, "quotes"),
        ("PUT values/v", '"\\ud800"', 400, "cannot encode"),
        ("PUT values/v", '{"$bytes": "!"}', 400, "Base64"),
        ("PUT values/v", "[" * 65 + "]" * 65, 400, "64 levels"),
        ("PUT values/v", "[" * 100_000, 400, "nested"),
        ("PUT values/v", json.dumps("x" * 600_000), 413, "value_bytes_max"),
        ("PUT values/v", "1" * 1_100_000, 413, "body"),
        ("PUT counters/c", "true", 400, "body"),
        ("POST locks/l/acquire", '{"ttl": 5}', 400, "query string"),
        ("POST transactions", '[{"op": "counter.add", "name": "c", "n": 2}]', 400, "add.n"),
        ("POST transactions", '[{"op": "map.delete", "name": "m", "key": "\\ud800"}]', 400, ""),
    ]:
        response = await api.request(*line.split(), content=body)
        assert problem(response)[::2] == (status, "no"), response.text
        assert hint in response.json()["detail"]
    assert problem(await api.do("PUT counters/c", 1, headers={"If-Match": '"1"'}))[0] == 400
    assert (await api.patch("values/v")).headers["allow"] == "PUT, GET, HEAD, DELETE"
    assert await api.cluster.resources() == []


async def test_internal_error_has_an_unknown_outcome(api, monkeypatch):
    monkeypatch.setattr(folkmoot.Counter, "add", None)
    assert problem(await api.do("POST counters/c/add")) == (500, "internal", "unknown")


async def test_slow_oversized_and_malformed_http():
    async with running(limits=Limits(transfer_s=0.2, body_bytes=10, pending_body_bytes=15)) as api:
        for request, status in [
            (PUT, 408),
            (PUT + "Content-Length: 5\n\n1", 408),
            (PUT + "Content-Length: 11\n\n", 413),
            (PUT + "Transfer-Encoding: chunked\n\nb\n12345678901\n", 413),
            (PUT + "Transfer-Encoding: chunked\n\n10\n1234567890123456\n", 503),
            (PUT + "X: " + "x" * 33_000, 431),
            ("nonsense\n\n", 400),
            ("CONNECT / HTTP/1.1\nHost: localhost\n\n", 400),
        ]:
            async with api.raw(request) as reader:
                assert int((await reader.readuntil(b'"applied":"no"')).split()[1]) == status
        await until(lambda: api.session.is_idle)
        assert api.session.body_bytes.used == 0
        assert await api.cluster.resources() == []


@pytest.mark.parametrize("connection", ["Upgrade, HTTP2-Settings", "Upgrade, close"])
@pytest.mark.parametrize(
    "body", ["Content-Length: 2\n\n42", "Transfer-Encoding: chunked\n\n2\n42\n0\n\n"]
)
async def test_an_offer_of_http2_is_ignored(connection, body):
    """Java's standard client makes this offer by default."""
    head = f"PUT /v1/values/v HTTP/1.1\nHost: localhost\nConnection: {connection}\nUpgrade: h2c\n"
    async with running() as api:
        async with api.raw(head + body) as reader:
            assert await reader.readline() == b"HTTP/1.1 200 OK\r\n"
        assert await api.cluster.value("v").get() == 42


async def test_limits_refuse_at_once_and_spare_holders():
    async with running(limits=Limits(streams=1, waiters=1)) as api:
        async with api.events("maps/m/events"):
            assert problem(await api.get("maps/m/events")) == OVERLOADED
        grant = await api.ok("POST locks/a/acquire")
        waiter = asyncio.create_task(api.ok("POST locks/a/acquire?wait=20"))
        await until(lambda: api.session.waiters.used)
        assert problem(await api.post("locks/a/acquire?wait=20")) == OVERLOADED
        await api.ok("POST locks/b/acquire")
        await api.ok(f"POST grants/{grant['id']}/renew")
        await api.ok(f"DELETE grants/{grant['id']}")
        await waiter


async def test_connection_limit():
    async with running(limits=Limits(connections=1)) as api:
        await api.ok("GET counters/c")
        async with api.raw("") as reader:
            assert b"limit of 1 connections" in await reader.read()


async def test_host_and_origin():
    origin = "https://app.test"
    async with running(allowed_hosts=("gw.test",), allowed_origins=(origin,)) as api:
        for header, value, status in [
            ("Host", "GW.test:80", 200),
            ("Host", "10.1.2.3:7480", 200),
            ("Host", "[::1]:7480", 200),
            ("Host", "localhost.other.test", 421),
            ("Host", "127.0.0.1.other.test", 421),
            ("Origin", "https://other.test", 403),
            ("Origin", "null", 403),
            ("Sec-Fetch-Site", "cross-site", 403),
            ("Origin", origin, 200),
        ]:
            response = await api.post("counters/c/add", headers={header: value})
            assert response.status_code == status
        assert response.headers["access-control-allow-origin"] == origin
        assert await api.cluster.counter("c").get() == 4
        await api.ok(f"GET {api.gateway.address}/readyz", headers={"Host": "pod.test"})


@pytest.mark.parametrize("insecure", [False, True])
@pytest.mark.parametrize("certificate", [None, "tls.crt"])
@pytest.mark.parametrize("tls", ["", "certs"])
async def test_exposure_needs_https_and_tokens_or_an_opt_out(
    tls, certificate, insecure, monkeypatch
):
    def refuse(*args, **options):
        raise OSError("would bind")

    monkeypatch.setattr(socket, "create_server", refuse)
    client = folkmoot.ClientConfig(tls=folkmoot.TlsConfig(directory=tls))
    settings = Settings(
        url="folkmoot://127.0.0.1:1",
        listen="0.0.0.0:0",
        max_ttl_s=1,
        client=client,
        https_cert=certificate,
        insecure=insecure,
    )
    expected = "would bind" if insecure or (tls and certificate) else "--insecure"
    with pytest.raises(folkmoot.ConfigError, match=expected):
        server._listen(Gateway(settings))


@pytest.mark.parametrize("line", ["gateway --url memory://", "up --gateway --port 0"])
def test_missing_extra_names_the_install_command(line, monkeypatch, capsys):
    monkeypatch.setitem(sys.modules, "fastapi", None)
    assert app.run(line.split()) != 0
    assert "pip install '.[gateway]'` in a Folkmoot checkout" in capsys.readouterr().err


@pytest.mark.heavy
def test_library_and_commands_do_not_import_fastapi():
    program = "import sys, folkmoot.sync, folkmoot.cli.local.up; print('fastapi' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "False\n"
