"""Agreement with the HTTP standards, and with what common clients send."""

import asyncio
import codecs
import json

import pytest

from folkmoot.gateway import interruptions
from folkmoot.gateway.settings import Limits
from tests.support.gateway.harness import problem, running
from tests.support.polling import until

pytestmark = pytest.mark.real_time

EVENT_SOURCE = {"Accept": "text/event-stream"}
BIG = 1767088800123456789


async def exchange(api, text, *, half_close=False):
    """Send raw text, and return all that arrives until the gateway closes the connection."""
    reader, writer = await asyncio.open_connection("127.0.0.1", api.base_url.port)
    writer.write(text.replace("\n", "\r\n").encode())
    if half_close:
        writer.write_eof()
    try:
        return await asyncio.wait_for(reader.read(), 10)
    finally:
        writer.close()


@pytest.mark.heavy
@pytest.mark.parametrize("path", ["values/v", "maps/m/keys/k"])
@pytest.mark.parametrize("method", ["PUT", "DELETE"])
async def test_if_match_takes_lists_and_weak_tags(api, method, path):
    body = 2 if method == "PUT" else ...
    for lines, status in [
        (['"1", {}'], 200),
        (["W/{}"], 200),
        (['"a,b", W/{},, "1"'], 200),
        (["{}", '"1"'], 200),
        (['"1", W/"999"'], 412),
        (['"other"'], 412),
        (['"0"'], 412),
        (['{} "1"'], 400),
    ]:
        tag = (await api.do(f"PUT {path}", 1)).headers["etag"]
        headers = [("If-Match", one.format(tag)) for one in lines]
        assert (await api.do(f"{method} {path}", body, headers=headers)).status_code == status
        assert ((await api.get(path)).headers.get("etag") == tag) == (status != 200)


async def test_empty_bodies(api):
    for body in ("{}", "null", " { }\r\n", "\n"):
        assert (await api.post("counters/c/add", content=body)).status_code == 200
    for body in ("0", "[]", '{"by": 2}'):
        assert problem(await api.post("counters/c/add", content=body))[0] == 400


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
async def test_body_with_a_byte_order_mark(api, encoding):
    await api.put("values/v", content='{"beta": "é"}\r\n'.encode(encoding))
    assert await api.cluster.value("v").get() == {"beta": "é"}
    assert problem(await api.put("values/v", content=codecs.BOM_UTF16_LE + b"1"))[0] == 400


@pytest.mark.parametrize(
    "path", ["semaphores/s/acquire?permits=2&count=3", "rate-limiters/r/acquire?rate=2&count=3"]
)
async def test_count_that_can_never_be_granted_is_not_retried(api, path):
    response = await api.post(path)
    assert problem(response) == (400, "limit_exceeded", "no")
    assert "count=3 exceeds" in response.json()["detail"]


async def test_full_queue_is_retried(api):
    await api.cluster.queue("q").configure(size=1)
    await api.ok("POST queues/q/items", 1)
    response = await api.do("POST queues/q/items", 2)
    assert problem(response)[0] == 429
    assert "`folkmoot configure`" in response.json()["detail"]


async def test_plain_numbers_in_responses(api):
    value = {"at": BIG, "size": 1e20, "like": {"$map": [["$int", "5"]]}, "x": {"$float": "nan"}}
    await api.ok("PUT maps/m/keys/k?numbers=plain", value)
    await api.ok("POST queues/q/items", value)
    await api.ok("POST elections/e/campaign", value)
    await api.ok("POST registries/r/services/s", {"address": "a", "metadata": value})
    for line, select in [
        ("GET maps/m/keys/k", lambda one: one["value"]),
        ("GET maps/m", lambda one: one["items"][0]["value"]),
        ("POST queues/q/take", lambda one: one["value"]),
        ("GET elections/e", lambda one: one["leader"]["value"]),
        ("GET registries/r/services/s", lambda one: one["instances"][0]["metadata"]),
    ]:
        assert select(await api.ok(f"{line}?numbers=plain")) == value
    assert await api.ok("PUT counters/c?numbers=plain", BIG) == {"value": BIG}
    add = [{"op": "counter.add", "name": "c"}]
    assert await api.ok("POST transactions?numbers=plain", add) == {"results": [BIG + 1]}
    assert await api.ok("GET counters/c") == {"value": {"$int": str(BIG + 1)}}
    assert problem(await api.get("counters/c?numbers=raw"))[0] == 400


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("path", "write"),
    [
        ("maps/x", "PUT maps/x/keys/k"),
        ("values/x", "PUT values/x"),
        ("counters/x", "PUT counters/x"),
        ("topics/x", "POST topics/x/messages"),
    ],
)
async def test_plain_and_tagged_readers_of_one_stream(api, path, write):
    async with (
        api.events(f"{path}/events") as tagged,
        api.events(f"{path}/events?numbers=plain") as plain,
    ):
        await tagged(), await plain()
        await api.ok(write, BIG)
        assert (await tagged())[1]["value"] == {"$int": str(BIG)}
        assert (await plain())[1]["value"] == BIG


def assert_resumable(response, code):
    assert (response.status_code, response.headers["content-type"]) == (200, "text/event-stream")
    retry, event, data = response.text.strip().splitlines()
    assert (retry, event) == ("retry: 1000", "event: problem")
    assert json.loads(data.removeprefix("data: "))["code"] == code


async def test_event_source_gets_200_for_temporary_errors_only():
    async with running(limits=Limits(streams=1)) as api:
        async with api.events("maps/m/events"):
            assert_resumable(await api.get("maps/m/events", headers=EVENT_SOURCE), "overloaded")
            assert problem(await api.get("maps/m/events"))[0] == 503
        await until(lambda: api.session.is_idle)
        assert problem(await api.get("maps/m/events?typo=1", headers=EVENT_SOURCE))[0] == 400
        api.gateway.interruptions.stop()
        assert_resumable(await api.get("maps/m/events", headers=EVENT_SOURCE), "draining")
        assert problem(await api.post("locks/l/acquire", headers=EVENT_SOURCE))[0] == 503


async def test_probe_and_event_source_at_the_connection_limit():
    async with running(limits=Limits(connections=1)) as api, api.events("maps/m/events"):
        for _ in range(2):
            await api.ok(f"GET {api.gateway.address}/healthz")
            assert problem(await api.post("counters/c/add")) == (503, "overloaded", "no")
            assert_resumable(await api.get("maps/m/events", headers=EVENT_SOURCE), "overloaded")


async def test_http_1_0_gets_no_chunks(api):
    assert (await exchange(api, "GET /v1/counters/c HTTP/1.0\nHost: localhost\n\n")).endswith(
        b'\r\n\r\n{"value":0}\n'
    )
    async with api.raw("GET /v1/counters/c/events HTTP/1.0\nHost: localhost\n\n") as reader:
        assert b"chunked" not in await reader.readuntil(b"\r\n\r\n")
        assert (await reader.readline()).startswith(b"id: ")
        api.gateway.interruptions.stop()
        assert (await reader.read()).endswith(b"}\n\n")


async def test_half_closed_caller_gets_a_response(api):
    add = "POST /v1/counters/c/add HTTP/1.1\nHost: localhost\n\n"
    responses = await exchange(api, add + add, half_close=True)
    assert b'{"value":1}' in responses
    assert responses.endswith(b'{"value":2}\n')
    await api.ok("POST locks/l/acquire")
    wait = "POST /v1/locks/l/acquire?wait=100 HTTP/1.1\nHost: localhost\n\n"
    assert b'"code":"half_closed"' in await exchange(api, wait, half_close=True)
    cut = "PUT /v1/values/v HTTP/1.1\nHost: localhost\nContent-Length: 5\n\n1"
    assert b"200" not in await exchange(api, cut, half_close=True)


async def test_disconnections_are_handled_a_few_at_a_time(monkeypatch):
    monkeypatch.setattr(interruptions, "_PAUSE_S", 0.02)
    blocks, ended = interruptions.Interruptions(), []
    gone = asyncio.Future()

    async def stream():
        with blocks.scope(gone):
            await asyncio.sleep(60)
        ended.append(None)

    tasks = [asyncio.create_task(stream()) for _ in range(100)]
    await asyncio.sleep(0)
    gone.set_result(None)
    await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    assert len(ended) < 50
    await asyncio.gather(*tasks)


async def test_openapi_document_suits_generators(api):
    text = (await api.get(f"{api.gateway.address}/openapi.json")).text
    document = json.loads(text)
    paths, schemas = document["paths"], document["components"]["schemas"]
    assert "percent-encoded" not in text
    for method in ("get", "put"):
        assert "ETag" in paths["/v1/values/{name}"][method]["responses"]["200"]["headers"]
    assert not any("default" in one for one in schemas["QueuePut"]["properties"].values())
    for path, operations in paths.items():
        if path.endswith("/events"):
            content = operations["get"]["responses"]["200"]["content"]["text/event-stream"]
            assert schemas[content["schema"]["$ref"].rpartition("/")[2]]["oneOf"]


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("path", "title", "writes"),
    [
        ("maps/x", "WatchMap", [("PUT maps/x/keys/k", 1), ("DELETE maps/x/keys/k", ...)]),
        ("values/x", "WatchValue", [("PUT values/x", 1), ("DELETE values/x", ...)]),
        ("counters/x", "WatchCounter", [("PUT counters/x", BIG)]),
        ("topics/x", "Subscribe", [("POST topics/x/messages", 1)]),
        ("elections/x", "WatchLeader", [("POST elections/x/campaign?ttl=0.2", 1), None]),
        (
            "registries/x/services/s",
            "WatchService",
            [("POST registries/x/services/s?ttl=0.2", {"address": "a"}), None],
        ),
    ],
)
async def test_events_match_their_schemas(api, path, title, writes):
    document = await api.ok(f"GET {api.gateway.address}/openapi.json")
    schemas = {
        one["properties"]["event"]["const"]: one["properties"]["data"]
        for one in document["components"]["schemas"][f"{title}Event"]["oneOf"]
    }
    async with api.events(f"{path}/events") as read:
        for write in [None, *writes]:
            if write:
                await api.ok(*write)
            kind, data, _ = await read()
            assert set(schemas[kind]["required"]) <= set(data) <= set(schemas[kind]["properties"])
