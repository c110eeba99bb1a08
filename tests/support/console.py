"""A node with an admin port, and requests to its console."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from typing import Any

import anyio
import pytest

import folkmoot
from folkmoot.admin import AdminApp
from folkmoot.client.client import Client

OWN = {b"x-folkmoot-action": b"1"}


@pytest.fixture
async def node(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[folkmoot.Node]:
    monkeypatch.setattr("folkmoot.server.admin.app.PAGE_TIMEOUT_S", 1000)
    admin = folkmoot.AdminConfig(anonymous_actions=True)
    async with folkmoot.Node(folkmoot.NodeConfig(admin=admin)) as found:
        yield found


@pytest.fixture
async def client(node: folkmoot.Node) -> AsyncIterator[Client]:
    async with Client(
        [node.client_address],
        node.transport,
        folkmoot.ClientConfig(name="ann", session_timeout_s=600),
    ) as one:
        await one.wait_ready()
        yield one


async def ask(node: folkmoot.Node, line: str, status: int = 200, headers: Any = OWN) -> Any:
    method, target = line.split()
    path, _, query = target.partition("?")
    scope = {"type": "http", "method": method, "path": path, "query_string": query.encode()}
    send, sent = anyio.create_memory_object_stream[Any](2)
    with send, sent:
        await AdminApp(node)(scope | {"headers": headers.items()}, sent.receive, send.send)
        head, body = sent.receive_nowait(), sent.receive_nowait()["body"].decode()
    assert head["status"] == status, body
    assert b"frame-ancestors 'none'" in dict(head["headers"])[b"content-security-policy"]
    return json.loads(body) if status == 200 else body
