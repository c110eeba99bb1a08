"""What the page is told and may do, without a browser or a socket."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import anyio
import attrs
import pytest

import folkmoot
from folkmoot.client.client import Client
from folkmoot.core.replica.serving.access_control import AccessControl
from folkmoot.core.replica.timings import SLOT_S
from folkmoot.core.state.access.policy import LOCAL
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.primitives.maps.map_machine import MapMachine
from folkmoot.server.admin import findings, page_data
from folkmoot.server.admin.questions import Caller, Conversation
from folkmoot.server.reports.members import merge as real_merge
from tests.support.console import OWN, ask, client, node

__all__ = ["client", "node"]  # fixtures


CONFIGS = {
    "rate_limiter": {"rate": 1, "per_ms": 1000, "burst": 1},
    "barrier": {"parties": 2},
    "double_barrier": {"parties": 2},
}


async def test_every_type_is_shown_and_no_value(node: folkmoot.Node, client: Client) -> None:
    kinds = sorted(one.type_name for one in BUILTIN_MACHINES)
    for kind in kinds:
        await client.directory.command("open", kind, kind, 1, CONFIGS.get(kind, {}))
    await client.resource("counter", "counter").command("add", 987_654)
    rows = (await ask(node, "GET /page/resources"))["rows"]
    assert [(one["type"], one["trouble"]) for one in rows] == [(kind, "") for kind in kinds]
    assert "987654" not in str(rows)
    assert (await ask(node, "GET /page/cluster"))["health"] == "healthy"


async def test_search_within_names(node, client, monkeypatch):
    for name in "7up", "a", "b", "order/7", "order/8", "z", "z/7":
        await client.resource(name, "counter").command("add", 1)

    async def search(text):
        found = await ask(node, f"GET /page/resources?contains={text}")
        return [one["name"] for one in found["rows"]], found["is_cut"]

    monkeypatch.setattr(page_data, "LIST_MAX", 2)
    assert await search("7") == (["7up", "order/7", "z/7"], False)
    assert await search("7UP") == (["7up"], False)
    monkeypatch.setattr(page_data, "SEARCHED_PAGES_MAX", 2)
    assert await search("7") == (["7up", "order/7"], True)
    assert await search("order") == (["order/7", "order/8"], True)


async def test_holders_and_waiters_have_their_labels(node, client):
    lock = client.resource("report", "lock")
    await lock.command("acquire", 1, None, 0, "nightly")
    await lock.command("acquire", 2, None, 0, "retry")
    found = (await ask(node, "GET /page/resource?name=report"))["resource"]
    assert [one["label"] for one in found["holders"] + found["waiters"]] == ["nightly", "retry"]


async def test_running_jobs_are_listed_without_data_and_revoked_by_token(node, client):
    queue = client.resource("mail", "queue")
    for _ in range(3):
        await queue.command("put", b"secret value", 0, 0, "secret key")
    token, job, *_ = await queue.command("take", 1)
    found = (await ask(node, "GET /page/resource?name=mail"))["resource"]
    [row] = found["holders"]
    assert [row[key] for key in ("job", "client", "attempt", "blocks")] == [job, "ann", 1, 2]
    assert str(job) in "".join(found["reasons"])
    assert "secret" not in str(found)
    revoke = f"POST /do/revoke_job?id={found['id']}&job={job}"
    await ask(node, f"{revoke}&token={token}&then=drop", 400)
    await ask(node, f"{revoke}&token=0&then=bury", 400)
    await ask(node, f"{revoke}&token={token}&then=requeue")
    assert (await queue.command("take", 2))[1] == job
    assert "already ended" in await ask(node, f"{revoke}&token={token}&then=bury", 409)


@pytest.mark.heavy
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
    (holder,) = (await ask(node, "GET /page/resource?name=x"))["resource"]["holders"]
    assert (holder["client"], holder["has_ended"]) == ("ann", True)
    assert not (await ask(node, "GET /page/sessions?search=page"))["rows"]


async def test_ending_a_delay_spares_the_next_holder(node, client):
    lock = client.resource("x", "lock", 1, {"lock_delay_ms": 60_000})
    await lock.command("folkmoot_abandon", await lock.command("acquire", 1, None))
    await lock.command("acquire", 2, None)
    found = (await ask(node, "GET /page/resource?name=x"))["resource"]
    line = f"POST /do/end_delay?id={found['id']}&until={found['delay']['until']}"
    await anyio.sleep(62)
    assert "already ended" in await ask(node, line, 409)
    assert (await ask(node, "GET /page/resource?name=x"))["resource"]["holding"] == 1


async def test_two_operators_end_one_delay(node, client):
    lock = client.resource("x", "lock", 1, {"lock_delay_ms": 60_000})
    await lock.command("folkmoot_abandon", await lock.command("acquire", 1, None))
    await lock.command("acquire", 2, None)
    found = (await ask(node, "GET /page/resource?name=x"))["resource"]

    async def click():
        with suppress(AssertionError):  # one of them is too late
            await ask(node, f"POST /do/end_delay?id={found['id']}&until={found['delay']['until']}")

    async with anyio.create_task_group() as operators:
        for _ in range(2):
            operators.start_soon(click)
    assert (await ask(node, "GET /page/resource?name=x"))["resource"]["holding"] == 1


async def test_a_limiters_permits_return_while_the_cluster_is_idle(node, client):
    limiter = client.resource("x", "rate_limiter", 1, {"rate": 10, "per_ms": 100_000})
    await limiter.command("acquire", 10, 0)
    await anyio.sleep(35)
    usage = (await ask(node, "GET /page/resource?name=x"))["resource"]["usage"]
    assert (usage["used"], usage["next_ms"], round(usage["reset_ms"] / 1000)) == (7, 0, 65)


async def test_every_row_is_marked_although_the_overview_is_short(node, client, monkeypatch):
    monkeypatch.setattr("folkmoot.server.reports.queues.LISTED_MAX", 1)
    monkeypatch.setattr("folkmoot.server.reports.queues._EXAMINED_MAX", 2)
    for name in "abc":
        await client.resource(name, "schedule").command("folkmoot_pause", True, 0)
    listed = [one["text"] for one in (await ask(node, "GET /page/cluster"))["findings"]]
    assert listed == ["schedule 'a' is paused", "more schedules are affected"]
    rows = (await ask(node, "GET /page/resources"))["rows"]
    assert [one["resources"] for row in rows for one in row["findings"]] == [["a"], ["b"], ["c"]]


async def test_a_slow_survey_of_queues_is_reused(node, monkeypatch):
    async def job_findings(*_):
        surveys.append(await anyio.sleep(1))
        return []

    surveys, survey = [], findings.JobSurvey()
    monkeypatch.setattr(findings, "job_findings", job_findings)
    with Conversation(node.server, Caller(LOCAL), 30) as connection:
        for pause_s, count in (0, 1), (findings.REST_FACTOR - 1, 1), (2, 2):
            await anyio.sleep(pause_s)
            await survey.look(connection)
            assert len(surveys) == count


async def test_actions_that_are_refused(node: folkmoot.Node, client: Client) -> None:
    target = f"/do/end_session?id={(session := client.session_id)}"
    await ask(node, f"GET {target}", 405)
    await ask(node, f"POST {target}", 403, {})
    await ask(node, f"POST {target}", 403, OWN | {b"sec-fetch-site": b"same-site"})
    for given in "", "id=-1", "id=%ff", "id=" + "9" * 5000:
        await ask(node, f"POST /do/end_session?{given}", 400)
    await ask(node, "POST /do/transfer_leader?id=0", 400)
    await ask(node, "POST /do/break_lock?id=0&token=1", 409)
    node.config = attrs.evolve(node.config, admin=folkmoot.AdminConfig())
    assert "admin.anonymous_actions" in await ask(node, f"POST {target}", 403)
    assert await ask(node, f"GET /page/session?id={session}")


@pytest.mark.parametrize(
    ("kind", "action"), [("lock", "break_lock?token"), ("semaphore", "evict?claim")]
)
async def test_only_the_grant_that_was_seen_is_taken(
    node: folkmoot.Node, client: Client, kind: str, action: str
) -> None:
    held = client.resource("x", kind)
    token = await held.command("acquire", 1, None)
    await held.command("acquire", 2, None)
    number = (await ask(node, "GET /page/resource?name=x"))["resource"]["id"]
    for status in 200, 409:
        await ask(node, f"POST /do/{action}={token}&id={number}", status)
        (heir,) = (await ask(node, "GET /page/resource?name=x"))["resource"]["holders"]
        assert heir["token"] > token


async def test_the_session_page_counts_owned_keys_and_waits_by_resource(
    node: folkmoot.Node, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def owned() -> dict[str, Any]:
        found = await ask(node, f"GET /page/session?id={client.session_id}")
        return {one["name"]: one["counts"] for one in found["owns"]}

    keys = folkmoot.Map[int](client.resource("keys", "map"))
    for key in "abc":
        await keys.set(key, 1, owned=key != "c")
    jobs = client.resource("jobs", "queue")
    await jobs.command("take", 1)
    phase = client.resource("phase", "double_barrier", 1, {"parties": 2})
    for request in 2, 3, 4:
        await phase.command("enter", request)
    others = {"jobs": {"waits": 1}, "phase": {"inside": 2, "waits": 1}}
    assert await owned() == {"keys": {"keys": 2}, **others}
    assert not (await ask(node, f"GET /page/sessions?after={client.session_id}"))["rows"]
    monkeypatch.setattr(MapMachine, "owned_by", lambda *_: 1 / 0)  # as a user's machine may
    assert await owned() == others


async def test_a_viewer_is_not_told_the_counts_of_the_one_before(
    node: folkmoot.Node, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They depend on rights, and the members' answers are kept for all."""
    monkeypatch.setattr(page_data, "FRESH_S", 1e9)
    members = page_data.Members()
    with Conversation(node.server, Caller(LOCAL), 30) as connection:
        assert (await members.look(connection))["resources"] == 0
        await client.resource("x", "counter").command("add", 1)
        assert (await members.look(connection))["resources"] == 1


async def test_the_cached_status_does_not_leak_the_names_of_diverged_resources(
    node: folkmoot.Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(page_data, "FRESH_S", 1e9)
    members = page_data.Members()
    with Conversation(node.server, Caller(LOCAL), 30) as connection:
        with monkeypatch.context() as as_administrator:
            told = [{"name": "wages", "members": [2], "index": 5}]
            as_administrator.setattr(
                "folkmoot.core.replica.maintenance.state_comparison._named", lambda *_: told
            )
            assert "wages" in str(await members.look(connection))
        assert "wages" not in str(await members.look(connection))


async def test_the_cached_status_is_censored_for_each_caller(
    node: folkmoot.Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    def merge(members: Any, answers: Any) -> Any:
        told.append(dict(answers)[""])
        return real_merge(members, answers)

    def censored(_: object, __: object, status: dict[str, Any]) -> dict[str, Any]:
        return status | {"storage": status["storage"] | {"directory": "hidden"}}

    told: list[dict[str, Any]] = []
    monkeypatch.setattr(page_data, "FRESH_S", 1e9)
    monkeypatch.setattr(page_data, "merge", merge)
    members = page_data.Members()
    with Conversation(node.server, Caller(LOCAL), 30) as connection:
        await members.look(connection)
        members._answers[""] = {**told[0], "differing_resources": [{"name": "wages"}]}
        monkeypatch.setattr(AccessControl, "censored", censored)
        await members.look(connection)
    assert (told[1]["differing_resources"], told[1]["storage"]["directory"]) == ([], "hidden")


def test_the_chart_keeps_the_writes_of_a_dead_member_at_their_time() -> None:
    members, slot = page_data.Members(), [10 * SLOT_S, 1, 2]
    members._answers = {"": {"node_id": 1, "history": [slot]}}
    members._remember([1, 2], 0)
    members._answers = {"": {"node_id": 2, "history": [slot, slot]}}
    members._remember([1, 2], SLOT_S)
    assert page_data._history([*members._histories.values()]) == [[10, 1, 2], [20, 1, 2]]


async def test_a_lost_lock_is_found_when_it_is_gone(node: folkmoot.Node, client: Client) -> None:
    lock = client.resource("x", "read_write_lock")
    await lock.command("acquire", 1, None, True)
    (row,) = (await ask(node, "GET /page/overview"))["rows"]
    assert row["holders"][0]["side"] == "write"
    await client.leave()
    found = await ask(node, "GET /page/overview")
    assert (found["rows"], [one["name"] for one in found["losses"]]) == ([], ["x"])


async def test_machines_that_say_or_count_too_much(
    node: folkmoot.Node, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in "ab":
        await client.directory.command("open", name, "map", 1, {})
    monkeypatch.setattr(MapMachine, "owned_by", lambda *_: {"keys": 10**6})
    found = await ask(node, f"GET /page/session?id={client.session_id}")
    assert (len(found["owns"]), found["is_cut"]) == (1, True)
    monkeypatch.setattr(
        "folkmoot.primitives.watching.subscription_table.Subscriptions.everybody",
        lambda _: int("PLANTED"),
    )
    trouble = (await ask(node, "GET /page/resource?name=a"))["resource"]["trouble"]
    assert trouble == "its `describe` fails: `folkmoot inspect` says how"
