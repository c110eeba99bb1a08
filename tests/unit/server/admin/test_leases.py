"""Leases in the console and in the metrics."""

import anyio

from folkmoot.core.state.access.policy import LOCAL
from folkmoot.primitives.grants.lease import create_lease, state_of
from folkmoot.server.admin import metrics, page_data
from folkmoot.server.admin.questions import Caller, Conversation
from tests.support.console import ask, client, node

__all__ = ["client", "node"]


async def holding(client, name, ttl=600):
    lease = await create_lease(client, ttl, "job", None)
    scope = state_of(lease, client).scope()
    await client.resource(name, "lock").command("acquire", 1, None, fence=scope)
    return lease.number


async def test_leases_are_listed_described_and_revoked(node, client, monkeypatch):
    first, second = await holding(client, "a"), await holding(client, "b")
    monkeypatch.setattr(page_data, "LEASES_MAX", 1)
    page = await ask(node, "GET /page/leases")
    assert ([one["name"] for one in page["rows"]], page["next"]) == (
        [f"lease {first} (job)"],
        first,
    )
    page = await ask(node, f"GET /page/leases?after={first}")
    assert ([one["number"] for one in page["rows"]], page["next"]) == ([second], None)
    assert (await ask(node, f"GET /page/lease?id={first}"))["owns"][0]["name"] == "a"
    assert await ask(node, f"GET /page/lease?id={client.session_id}") is None

    await ask(node, f"POST /do/revoke_lease?id={first}")
    assert await ask(node, f"GET /page/lease?id={first}") is None
    loss = (await ask(node, "GET /page/resource?name=a"))["loss"]
    assert loss["text"].endswith("an operator revoked the lease")

    await ask(node, f"POST /do/end_session?id={second}")
    (holder,) = (await ask(node, "GET /page/resource?name=b"))["resource"]["holders"]
    assert (holder["is_lease"], holder["has_ended"]) == (True, True)
    assert (await ask(node, f"GET /page/lease?id={second}"))["has_ended"]


async def test_metrics_count_live_and_expired_leases(node, client):
    await holding(client, "live")
    await client.directory.command("revoke_lease", await holding(client, "revoked"))
    await create_lease(client, 0.1, "", None)
    await anyio.sleep(0.15)
    await client.resource("c", "counter").command("add", 1)
    with Conversation(node.server, Caller(LOCAL)) as connection:
        text = metrics.render(await connection.ask("metrics"))
    for line in "leases 1.0", "leases_expired_total 1.0", "sessions_lost_total 0.0":
        assert f"\nfolkmoot_{line}\n" in text
