"""Maps, values, counters, rate limiters and transactions."""

from urllib.parse import quote

import pytest

import folkmoot
from tests.support.gateway.harness import problem, running
from tests.support.polling import until

pytestmark = pytest.mark.real_time

FAILED = (412, "condition_failed", "no")


async def test_python_and_http_see_the_same_values(api):
    stored = api.cluster.map("m")
    for value, form in [
        (None, None),
        ({"a": [1, 2.5, "é"]}, {"a": [1, 2.5, "é"]}),
        (b"\0\xff", {"$bytes": "AP8="}),
        ([2**53 + 1], [{"$int": "9007199254740993"}]),
        # JavaScript would write these back as integers.
        ({"a": [1e20]}, {"a": [{"$float": "1e+20"}]}),
        (-(2.0**53), {"$float": "-9007199254740992.0"}),
        (-0.0, {"$float": "-0.0"}),
        ([0.0, 1e15, 1e21], [0.0, 1e15, 1e21]),
        (float("inf"), {"$float": "inf"}),
        ({b"\0": "a"}, {"$map": [[{"$bytes": "AA=="}, "a"]]}),
        ({"$int": "x"}, {"$map": [["$int", "x"]]}),
    ]:
        await api.ok("PUT maps/m/keys/in", form)
        assert await stored.get("in", "absent") == value
        await stored.set("out", value)
        assert (await api.ok("GET maps/m/keys/out"))["value"] == form


async def test_any_name_and_key_can_be_addressed(api):
    texts = [
        "a/b",
        "a/keys/b",
        "/",
        "%2F",
        "100%",
        "a b+c?d#",
        "é\n",
        "a.b",
        "../x",
        ",",
        ",.",
        "events",
    ]
    for text, segment in [
        *((one, quote(one, safe="")) for one in texts),
        (".", ",."),
        ("..", ",.."),
    ]:
        await api.ok(f"PUT maps/{segment}/keys/{segment}", 1)
        assert await api.cluster.map(text).items() == [(text, 1)]
    await api.ok("PUT maps/m/keys/,", 1)
    await api.ok("PUT maps/m/keys/a//b/", 1)
    assert await api.cluster.map("m").keys() == ["", "a//b/"]


async def test_recorded_codec_is_followed(node):
    async with running(node.client_address) as api, folkmoot.open(node.client_address) as cluster:
        await cluster.map("m", codec="json").set("a", 7)
        await api.ok("PUT maps/m/keys/b", [1])
        assert await cluster.map("m", codec="bytes").get("b") == b"[1]"
        assert (await api.ok("GET maps/m/keys/a"))["value"] == 7


async def test_undecodable_value_is_available_as_bytes(api):
    await api.cluster.map("m", codec="bytes").set("k", b"\xc1")
    assert problem(await api.do("GET maps/m/keys/k")) == (409, "decode", "no")
    assert (await api.ok("GET maps/m/keys/k?codec=bytes"))["value"] == {"$bytes": "wQ=="}
    assert (await api.ok("GET maps/m"))["items"] == [{"key": "k", "value": {"$raw": "wQ=="}}]


@pytest.mark.parametrize("path", ["maps/m/keys/k", "values/v"])
async def test_preconditions_and_ttl(api, path):
    put, get, delete = (f"{method} {path}" for method in ("PUT", "GET", "DELETE"))
    assert problem(await api.do(put, 0, headers={"If-Match": "*"})) == FAILED
    first = (await api.do(put, 1, headers={"If-None-Match": "*"})).headers["etag"]
    assert problem(await api.do(put, 0, headers={"If-None-Match": "*"})) == FAILED
    assert (await api.do(get, headers={"If-None-Match": first})).status_code == 304
    await api.ok(put, 2, headers={"If-Match": first})
    assert problem(await api.do(put, 0, headers={"If-Match": first})) == FAILED
    assert problem(await api.do(delete, headers={"If-Match": first})) == FAILED
    written = await api.ok(f"{put}?ttl=100", 3, headers={"If-Match": "*"})
    read = await api.do(get)
    assert read.json() == {
        "value": 3,
        "version": written["revision"],
        "ttl": pytest.approx(100, abs=10),
    }
    assert await api.ok(delete, headers={"If-Match": read.headers["etag"]}) == {"deleted": True}
    assert await api.ok(delete) == {"deleted": False}
    assert problem(await api.do(get)) == (404, "not_found", "no")


@pytest.mark.parametrize(("size", "limit"), [(1, 2), (200_000, 100)])
async def test_pages_are_bounded_by_count_and_bytes(api, size, limit):
    for key in ["a", "b1", "b2 &é?>", "b3", "b4", "b5", "c"]:
        await api.cluster.map("m").set(key, "x" * size)
    keys, cursor = [], ""
    while cursor is not None:
        assert quote(cursor, safe="") == cursor
        page = await api.ok("GET maps/m", params={"prefix": "b", "limit": limit, "cursor": cursor})
        assert len(page["items"]) <= 2
        keys += [item["key"] for item in page["items"]]
        cursor = page["next"]
    assert keys == ["b1", "b2 &é?>", "b3", "b4", "b5"]


async def test_resync_continues_with_a_cursor(api):
    for key in "ab":
        await api.cluster.map("m").set(key, "x" * 200_000)
    async with api.events("maps/m/events") as read:
        _, first, _ = await read()
    rest = await api.ok(f"GET maps/m?cursor={first['next']}")
    assert [item["key"] for item in first["items"] + rest["items"]] == ["a", "b"]


async def test_head_returns_the_headers_of_get(api):
    assert (await api.head("maps/m/keys/k")).status_code == 404
    written = await api.do("PUT maps/m/keys/k", 1)
    assert (await api.head("maps/m/keys/k")).headers["etag"] == written.headers["etag"]
    assert (await api.head("maps/m/events")).status_code == 405


@pytest.mark.parametrize(("kind", "name"), [("semaphores", "permits"), ("rate-limiters", "rate")])
async def test_each_request_is_bound_by_its_own_limit(api, caplog, kind, name):
    period = "" if kind == "semaphores" else "&per=900"
    limits = [2, 1, 3, 2, 3, 3]
    responses = [await api.do(f"POST {kind}/x/acquire?{name}={one}{period}") for one in limits]
    assert [one.is_success for one in responses] == [True, False, True, False, True, False]
    assert [one.json()["settings"][name] for one in responses] == limits
    assert "folkmoot configure" not in caplog.text


async def test_a_quota_reports_what_remains_and_takes_refunds(api):
    limit = "rate=10&window=month&timezone=Asia/Tokyo"
    taken = await api.do(f"POST rate-limiters/q/acquire?{limit}&count=8")
    assert (taken.json()["remaining"], taken.headers["ratelimit-remaining"]) == (2, "2")
    refused = await api.do(f"POST rate-limiters/q/acquire?{limit}&count=3")
    assert problem(refused) == (429, "rate_limited", "no")
    assert refused.headers["retry-after"] == refused.headers["ratelimit-reset"]
    await api.ok(f"POST rate-limiters/q/refund?{limit}&count=5&receipt={taken.json()['receipt']}")
    assert (await api.ok(f"POST rate-limiters/q/allowance?{limit}"))["remaining"] == 7
    for bad in "window=week", "window=60&per=1", "timezone=UTC", "window=60&count=11":
        assert (await api.do(f"POST rate-limiters/q/acquire?rate=10&{bad}")).status_code == 400


async def test_a_quota_can_have_53_bits(api):
    taken = await api.ok(f"POST rate-limiters/q/acquire?rate={2**53}&window=month&count={2**52}")
    assert (taken["remaining"], taken["settings"]) == (2**52, {"rate": 2**53})
    assert (await api.do(f"POST rate-limiters/r/acquire?rate={2**53}")).status_code == 400


async def test_a_transaction_takes_all_limits_or_none(api):
    operations = [
        {"op": "rate_limiter.acquire", "name": "a", "rate": 5, "per": 9000},
        {"op": "rate_limiter.acquire", "name": "b", "rate": 1, "window": "month"},
    ]
    results = (await api.ok("POST transactions", operations))["results"]
    assert [one["remaining"] for one in results] == [4, 0]
    refused = await api.do("POST transactions", operations)
    assert (refused.status_code, refused.json()["operation"]) == (429, 1)
    assert (await api.ok("POST rate-limiters/a/allowance?rate=5&per=9000"))["remaining"] == 4


async def test_unreadable_settings_do_not_lose_a_grant(api, monkeypatch):
    async def refuse(*_, **__):
        raise folkmoot.BadCommand("settings() needs a newer release")

    monkeypatch.setattr(folkmoot.Semaphore, "settings", refuse)
    grant = await api.ok("POST semaphores/s/acquire?permits=1")
    assert grant["settings"] is None
    await api.ok(f"DELETE grants/{grant['id']}")


async def test_transaction_limit_and_results(api):
    add = {"op": "counter.add", "name": "c"}
    assert (await api.ok("POST transactions", [add] * 100))["results"][-1] == 100
    assert problem(await api.do("POST transactions", [add] * 101))[0] == 400
    absent = {"op": "map.delete", "name": "m", "key": "k"}
    assert problem(await api.do("POST transactions", [absent])) == (409, "not_done", "no")


async def test_reads_create_nothing(api):
    for path in [
        "maps/a",
        "maps/b/keys/k",
        "values/c",
        "counters/d",
        "locks/e",
        "semaphores/f",
        "elections/g",
        "queues/h",
        "registries/i",
        "registries/j/services/s",
    ]:
        response = await api.get(path)
        assert response.is_success or response.json()["code"] == "not_found"
        assert await api.cluster.resources() == []


async def test_counter_has_64_bits(api):
    await api.ok("PUT counters/c", {"$int": str(2**53)})
    assert await api.ok("POST counters/c/add") == {"value": {"$int": str(2**53 + 1)}}
    assert problem(await api.do(f"PUT counters/c?if_value={2**53}", 0)) == FAILED
    assert problem(await api.do(f"POST counters/c/add?by={2**63 - 1}"))[1] == "out_of_bounds"
    await api.ok(f"PUT counters/c?if_value={2**53 + 1}", 5)
    assert await api.ok("GET counters/c") == {"value": 5}


async def test_rate_limiter_refuses_or_waits(api):
    await api.ok("POST rate-limiters/slow/acquire?rate=1&per=100")
    refused = await api.do("POST rate-limiters/slow/acquire?rate=1&per=100&wait=1")
    assert problem(refused) == (429, "rate_limited", "no")
    assert 80 < int(refused.headers["retry-after"]) <= 101
    for _ in range(2):
        await api.ok("POST rate-limiters/fast/acquire?rate=1&per=0.1&wait=10")


async def test_transaction_applies_all_or_nothing(api):
    await api.ok("POST queues/in/items", "job")
    await api.ok("PUT maps/m/keys/old", 1)
    task = await api.ok("POST queues/in/take")
    operations = [
        {"op": "counter.set", "name": "c", "value": 2},
        {"op": "counter.add", "name": "c", "by": 3},
        {"op": "map.set", "name": "m", "key": "k", "value": {"$bytes": "AA=="}, "if_version": 0},
        {"op": "map.delete", "name": "m", "key": "old"},
        {"op": "value.set", "name": "v", "value": 1},
        {"op": "value.delete", "name": "v"},
        {"op": "topic.publish", "name": "t", "value": 1},
        {"op": "queue.put", "name": "out", "value": 1},
        {"op": "queue.ack", "id": task["id"]},
    ]
    wrong = {"op": "map.check", "name": "m", "key": "other", "if_version": 1}
    refused = await api.do(f"POST transactions?fence={task['fence']}", [*operations, wrong])
    assert (problem(refused), refused.json()["operation"]) == (FAILED, 9)
    assert await api.cluster.counter("c").get() == 0
    await api.ok(f"POST grants/{task['id']}/renew")

    results = (await api.ok("POST transactions", operations))["results"]
    assert (results[1], results[5]) == (5, True)
    assert await api.cluster.map("m").items() == [("k", b"\0")]
    assert not any((await api.ok("GET queues/in")).values())
    assert await api.cluster.queue("out").size() == 1


async def test_request_can_decline_to_wait_for_the_cluster(node):
    async with running(node.client_address, timeout_s=60) as api:
        await api.cluster.wait_ready()
        api.headers["Prefer"] = "fail-fast"
        await api.ok("POST counters/c/add")
        await node.stop()
        await until(lambda: not api.gateway.clients.is_connected)
        response = await api.do("POST counters/c/add")
        assert problem(response) == (503, "timeout", "no")
        assert response.headers["connection"] == "close"


@pytest.mark.slow
async def test_outage_is_reported_truthfully(node, monkeypatch):
    async with running(node.client_address, timeout_s=0.2) as api:
        await api.cluster.wait_ready()
        with monkeypatch.context() as patch:
            patch.setattr(type(api.cluster.client._connections), "send", lambda *_: None)
            assert problem(await api.do("POST counters/c/add")) == (
                504,
                "outcome_unknown",
                "unknown",
            )
        await node.stop()
        await until(lambda: not api.gateway.clients.is_connected)
        assert problem(await api.do("POST counters/c/add")) == (503, "timeout", "no")
        assert problem(await api.do("GET maps/m/events")) == (503, "unavailable", "no")
        assert (await api.get(f"{api.gateway.address}/readyz")).status_code == 503
        assert (await api.get(f"{api.gateway.address}/healthz")).status_code == 200


async def test_a_past_delay_and_a_fractional_rate(api, caplog):
    await api.ok("POST queues/q/items?delay=-0.2", 1)
    await api.ok("POST transactions", [{"op": "queue.put", "name": "q", "value": 2, "delay": -1}])
    assert (await api.ok("GET queues/q"))["ready"] == 2
    found = await api.ok("POST rate-limiters/r/acquire?rate=0.5")
    assert found["settings"] == {"rate": 1, "per": 2, "burst": 1}
    assert "ignored" not in caplog.text
    assert (await api.do("POST rate-limiters/s/acquire?rate=1e-9&per=1e9")).status_code == 400


async def test_each_way_to_create_a_topic_takes_remove_idle(api):
    assert (await api.do("POST topics/a/messages?remove_idle=true", 1)).status_code == 400
    await api.ok("POST topics/a/messages?remove_idle=true&age=60", 1)
    write = {"op": "topic.publish", "name": "b", "value": 1, "remove_idle": True, "age": 60}
    await api.ok("POST transactions", [write])
    async with api.events("topics/c/events?remove_idle=true&age=60") as event:
        await event()
        configs = [one.config for one in await api.cluster.resources()]
    assert configs == [{"age_ms": 60_000, "remove_idle": 1}] * 3
