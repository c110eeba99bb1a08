"""The admin port of a node in this process: its paths, and what it does with bad requests."""

from __future__ import annotations

import json
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress

import anyio
import fastapi
import pytest
from anyio.abc import SocketStream

import folkmoot
from folkmoot.admin import AdminApp, HttpServer
from folkmoot.server.admin import http
from folkmoot.server.server import Server
from tests.support.transport.world import expect_closed, pass_turns, raw_connection


def node_at(address: str = "127.0.0.1:0") -> folkmoot.Node:
    return folkmoot.Node(folkmoot.NodeConfig(admin=folkmoot.AdminConfig(listen=address)))


@pytest.fixture
async def node() -> AsyncIterator[folkmoot.Node]:
    async with node_at() as found:
        yield found


async def connect(url: str) -> SocketStream:
    return await anyio.connect_tcp("127.0.0.1", int(url.rpartition(":")[2]))


async def say(url: str, line: str, host: str = "localhost") -> tuple[int, str]:
    answer = b""
    async with await connect(url) as stream:
        await stream.send(f"{line} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
        with suppress(anyio.BrokenResourceError):  # it has not read all
            async for data in stream:
                answer += data
    head, _, body = answer.decode().partition("\r\n\r\n")
    return int(head.split()[1]), body


async def test_the_paths(node: folkmoot.Node) -> None:
    url = node.admin_url
    assert await say(url, "GET /health/ready?x") == (200, "ready\n")
    assert await say(url, "HEAD /health/live") == (200, "")
    assert "\nfolkmoot_is_leader 1.0\n" in (await say(url, "GET /metrics"))[1]
    assert json.loads((await say(url, "GET /status.json"))[1])["role"] == "leader"
    assert not node.server.replica.table.connections
    node.server.replica.member_requests.set_drained(is_drained=True)
    assert await say(url, "GET /health/ready") == (503, "this server is drained\n")
    await node.stop()


async def test_a_blocked_event_loop_is_counted(node: folkmoot.Node) -> None:
    await say(node.admin_url, "GET /health/ready")
    time.sleep(min(node.server.replica.due_at - node.server.clock(), 10) + 0.5)  # noqa: ASYNC251
    assert "\nfolkmoot_late_turns_total 0.0" not in (await say(node.admin_url, "GET /metrics"))[1]


async def test_bad_requests(node: folkmoot.Node) -> None:
    lines = {"GET /%ff": 404, "POST /metrics": 405, "\x16\x03": 400, "GET /" + "x" * 40_000: 431}
    lines |= {"GET / HTTP/1.1\na:" + " " * 99: 400, "GET / HTTP/1.1" + "\na:" * 99: 431, "\n": 400}
    for line, status in lines.items():
        assert (await say(node.admin_url, line))[0] == status
    for host, status in {"evil.example": 421, "[": 421, "[::1]:7": 200, "127.0.0.1:7": 200}.items():
        assert (await say(node.admin_url, "GET /metrics", host))[0] == status


async def test_silent_connections_give_way(
    node: folkmoot.Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(http, "CONNECTIONS_MAX", 3)
    async with AsyncExitStack() as stack:
        silent = [await stack.enter_async_context(await connect(node.admin_url)) for _ in range(3)]
        assert (await say(node.admin_url, "GET /metrics"))[0] == 200
        with anyio.fail_after(5), pytest.raises((anyio.EndOfStream, anyio.BrokenResourceError)):
            await silent[0].receive()


async def test_a_recovering_server_is_live_but_not_ready(monkeypatch: pytest.MonkeyPatch) -> None:
    node = node_at()

    async def recover(*_: object) -> None:
        assert (await say(node.admin_url, "GET /health/live"))[0] == 200
        assert (await say(node.admin_url, "GET /health/ready"))[0] == 503
        raise folkmoot.StorageError("damaged")

    monkeypatch.setattr(Server, "_recover", recover)
    with pytest.raises(folkmoot.StorageError):
        await node.__aenter__()


async def test_addresses_that_will_not_do(node: folkmoot.Node) -> None:
    taken = node.admin_url.removeprefix("http://")
    for address, why in {
        taken: "another admin",
        "0.0.0.0:0": "TLS is not configured",
        "7420": "no port",
    }.items():
        with pytest.raises(folkmoot.ConfigError, match=why):
            await node_at(address).__aenter__()


async def test_mounted_into_fastapi(node: folkmoot.Node) -> None:
    app = fastapi.FastAPI()
    app.mount("/folkmoot", AdminApp(node))
    async with anyio.create_task_group() as tasks:
        url = await tasks.start(HttpServer(app, "127.0.0.1:0", None).run)
        assert await say(url, "GET /folkmoot/health/ready") == (200, "ready\n")
        tasks.cancel_scope.cancel()


@pytest.mark.parametrize("turns", range(6))
async def test_a_connection_that_arrives_during_a_close_is_closed(turns):
    async with anyio.create_task_group() as tasks:
        url = await tasks.start(HttpServer(fastapi.FastAPI(), "127.0.0.1:0", None).run)
        await pass_turns(5)  # until it waits for a connection
        peer = raw_connection(url.removeprefix("http://"))
        await pass_turns(turns)
        tasks.cancel_scope.cancel()
    await expect_closed(peer)


async def test_too_many_requests(node: folkmoot.Node, monkeypatch: pytest.MonkeyPatch) -> None:
    for limit, status in (0, 503), (1, 200), (1, 200):  # each gives its place back
        monkeypatch.setattr("folkmoot.server.admin.app.REQUESTS_MAX", limit)
        assert (await say(node.admin_url, "GET /metrics"))[0] == status


async def test_a_node_that_has_failed_is_not_live(node: folkmoot.Node) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(node, "failed", folkmoot.StorageError("damaged"))
        assert (await say(node.admin_url, "GET /health/live"))[0] == 503


async def test_an_open_port_takes_no_action_under_a_foreign_name(node: folkmoot.Node) -> None:
    """DNS rebinding makes another site's request one of the same origin."""
    server = HttpServer(AdminApp(node), "127.0.0.1:0", None)
    async with anyio.create_task_group() as tasks:
        url = await tasks.start(server.run)
        server._is_for_this_machine = False  # as on 0.0.0.0
        assert (await say(url, "GET /health/live", "evil.example"))[0] == 200
        assert (await say(url, "GET /page/sessions", "evil.example"))[0] == 421
        assert (await say(url, "POST /do/end_session?id=1", "evil.example"))[0] == 421
        tasks.cancel_scope.cancel()
