"""What the page is told and may do, without a browser or a socket."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from typing import Any

import anyio
import attrs
import pytest

import folkmoot
from folkmoot.admin import AdminApp
from folkmoot.core.client.client import Client
from folkmoot.primitives import BUILTIN_MACHINES

pytestmark = pytest.mark.anyio

OWN = {b"x-folkmoot-action": b"1"}
CONFIGS = {
    "rate_limiter": {"rate": 1, "per_ms": 1000, "burst": 1},
    "barrier": {"parties": 2},
    "double_barrier": {"parties": 2},
}


@pytest.fixture
async def node() -> AsyncIterator[folkmoot.Node]:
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
    return json.loads(body) if status == 200 else body


async def test_every_type_is_shown_and_no_value(node: folkmoot.Node, client: Client) -> None:
    kinds = sorted(one.type_name for one in BUILTIN_MACHINES)
    for kind in kinds:
        await client.directory.command("open", kind, kind, 1, CONFIGS.get(kind, {}))
    await client.resource("counter", "counter").command("add", 987_654)
    rows = (await ask(node, "GET /page/resources"))["rows"]
    assert [(one["type"], one["trouble"]) for one in rows] == [(kind, "") for kind in kinds]
    assert "987654" not in str(rows)
    assert (await ask(node, "GET /page/cluster"))["health"] == "healthy"


async def test_much_comes_in_pages(node: folkmoot.Node, client: Client) -> None:
    locks = [client.resource(f"{number:03}", "lock") for number in range(210)]
    for lock in locks:
        await lock.command("acquire", 1, None)
    for request in range(2, 122):
        await locks[0].command("acquire", request, None)
    names, after = [], ""
    while after is not None:
        found = await ask(node, f"GET /page/resources?search=1&after={after}")
        names += [one["name"] for one in found["rows"]]
        after = found["next"]
    assert names == [str(number) for number in range(100, 200)]
    lock_seen = (await ask(node, "GET /page/resource?name=000"))["resource"]
    assert (lock_seen["waiting"], len(lock_seen["waiters"])) == (120, 100)
    session = await ask(node, f"GET /page/session?id={client.session_id}")
    assert (len(session["owns"]), session["is_cut"]) == (200, True)
    assert session["owns"][0]["counts"] == {"holds": 1, "waits": 120}
    assert await ask(node, f"GET /page/session?id={client.session_id - 1}") is None


async def test_an_ended_session_keeps_its_lock_for_its_timeout(
    node: folkmoot.Node, client: Client
) -> None:
    """Its client may be cut off, and at work until then."""
    lock, line = client.resource("x", "lock"), f"POST /do/end_session?id={client.session_id}"
    await lock.command("acquire", 1, None)
    await ask(node, line)
    assert "nothing was changed" in await ask(node, line, 409)
    assert (await ask(node, "GET /page/resource?name=x"))["resource"]["holding"] == 1
    assert not (await ask(node, "GET /page/sessions?search=page"))["rows"]


async def test_actions_that_are_refused(node: folkmoot.Node, client: Client) -> None:
    target = f"/do/end_session?id={(session := client.session_id)}"
    await ask(node, f"GET {target}", 405)
    await ask(node, f"POST {target}", 403, {})
    await ask(node, f"POST {target}", 403, OWN | {b"sec-fetch-site": b"same-site"})
    for given in "", "id=-1", "id=%ff", "id=" + "9" * 5000:
        await ask(node, f"POST /do/end_session?{given}", 400)
    await ask(node, "POST /do/break_lock?id=0&token=1", 409)
    node.config = attrs.evolve(node.config, admin=folkmoot.AdminConfig())
    assert "admin.anonymous_actions" in await ask(node, f"POST {target}", 403)
    assert await ask(node, f"GET /page/session?id={session}")
