"""A stream misses no event without saying so."""

import asyncio
import re

import pytest

from folkmoot.gateway import feeds
from folkmoot.gateway.settings import Limits
from tests.support.gateway.harness import running
from tests.support.polling import until

pytestmark = pytest.mark.real_time


async def test_watch_resumes_within_a_revision_on_any_gateway(node):
    url, path = node.client_address, "maps/m/events"
    async with running(url) as first, running(url) as second, running(url) as cold:
        async with first.events(path) as read, second.events(path) as other:
            assert (await read())[0] == (await other())[0] == "resync"
            await first.cluster.map("m").set_many({"a": 1, "b": 2, "c": 3})
            _, data, last = await read()
            assert data["key"] == "a"
            assert (await other())[2] == last
        await first.ok("DELETE maps/m/keys/a")
        for api in (first, second):
            async with api.events(path, last) as read:
                events = [await read() for _ in range(3)]
            assert [(kind, data["key"]) for kind, data, _ in events] == [
                ("set", "b"),
                ("set", "c"),
                ("deleted", "a"),
            ]
        async with cold.events(path, last) as read:
            kind, data, _ = await read()
        assert (kind, [item["key"] for item in data["items"]]) == ("resync", ["b", "c"])


@pytest.mark.parametrize("query", ["", "?prefix=a"])
async def test_map_history_resumes_on_a_new_gateway(node, query):
    url, path = node.client_address, f"maps/m/events{query}"
    async with running(url) as first, running(url) as cold:
        m = first.cluster.map("m", history=100)
        await m.set("z", 0)
        async with first.events(path) as read:
            await m.set_many({"b": 0, "a1": 1, "a2": 2})
            await m.delete("a1")
            live = [await read() for _ in range(4 if query else 5)]
        for seen in range(1, len(live)):
            async with cold.events(path, live[seen - 1][2]) as read:
                assert [await read() for _ in live[seen:]] == live[seen:]
        async with cold.events(path, live[-1][2]) as read:
            await m.set("a3", 3)
            assert (await read())[1]["key"] == "a3"
        await m.configure(history=1)
        async with cold.events(path, live[0][2]) as read:
            assert (await read())[0] == "resync"


async def test_reader_beyond_the_history_resyncs(api, monkeypatch):
    monkeypatch.setattr(feeds, "FEED_BYTES_MAX", 200)
    async with api.events("counters/c/events") as read:
        *_, last = await read()
    for _ in range(20):
        await api.cluster.counter("c").add()
    async with api.events("counters/c/events", last) as read:
        kind, data, _ = await read()
        assert (kind, data["value"]) == ("resync", 20)
        await api.cluster.counter("c").add()
        assert (await read())[1]["value"] == 21


@pytest.mark.parametrize("path", ["values/x/events", "topics/x/events"])
async def test_id_from_the_future_resyncs(api, path):
    async with api.events(path, "999999") as read:
        kind, data, _ = await read()
        assert kind == "resync"
        assert data["revision"] < 999999


async def test_filters_and_deletion(api):
    async with (
        api.events("maps/m/events?key=b") as one,
        api.events("maps/m/events?prefix=c") as some,
    ):
        await api.cluster.map("m").set_many({"a": 1, "b": 2, "bb": 3, "cc": 4})
        await api.cluster.delete("m")
        for read, key in [(one, "b"), (some, "cc")]:
            assert (await read())[1]["items"] == []
            assert (await read())[1]["key"] == key
            assert (await read())[1]["code"] == "resource_deleted"


async def test_large_write_arrives_whole(api):
    async with api.events("maps/m/events") as read:
        await read()
        await api.cluster.map("m").set_many({str(n): n for n in range(3000)})
        assert [(await read())[1]["value"] for _ in range(3000)] == list(range(3000))


async def test_topic_resumes_on_another_gateway(node):
    path = "topics/t/events"
    async with running(node.client_address) as first, running(node.client_address) as second:
        await first.cluster.topic("t").configure(count=2)
        async with first.events(path) as read:
            *_, start = await read()
            for number in range(3):
                await first.ok("POST topics/t/messages", number)
            *_, last = await read()
            for api, after, gap in [
                (first, last, []),
                (second, last, []),
                (second, start, ["resync"]),
            ]:
                expected = [*gap, 1, 2]
                async with api.events(path, after) as resumed:
                    events = [await resumed() for _ in expected]
                assert [data.get("value", kind) for kind, data, _ in events] == expected


async def test_subscriber_behind_the_feed_misses_nothing(api, monkeypatch):
    monkeypatch.setattr(feeds, "FEED_BYTES_MAX", 200)
    monkeypatch.setattr(feeds, "BURST_BYTES", 0)

    async def publish(numbers):
        await asyncio.gather(*(api.cluster.topic("t").publish([n, "x" * 2000]) for n in numbers))

    await publish(range(100))
    async with api.events("topics/t/events?since=0") as read:
        await publish(range(100, 200))
        assert [(await read())[1]["value"][0] for _ in range(200)] == list(range(200))
        await api.ok(
            "POST transactions",
            [{"op": "topic.publish", "name": "t", "value": n} for n in range(20)],
        )
        assert [(await read())[1]["value"] for _ in range(20)] == list(range(20))


@pytest.mark.heavy
async def test_connected_reader_gets_a_burst_that_exceeds_the_history(api):
    count = 40  # of 400 kB: more than the history and the socket's buffers hold
    async with api.raw("GET /v1/values/v/events HTTP/1.1\nHost: localhost\n\n") as reader:
        await reader.readuntil(b"event: resync")
        for _ in range(count):
            await api.cluster.value("v").set("x" * 400_000)
        await api.cluster.value("v").set("the end")
        received = bytearray()
        while b"the end" not in received[-500_000:]:
            received += await reader.read(1 << 16)
        assert re.findall(rb"event: (\w+)", received) == [b"set"] * (count + 1)
        await until(lambda: not api.gateway.feeds._bursts.size)


async def test_leader_changes(api):
    async with api.events("elections/e/events") as read:
        term = await api.ok("POST elections/e/campaign", "a")
        await api.ok(f"PUT grants/{term['id']}/value", "b")
        await api.ok(f"DELETE grants/{term['id']}")
        for expected in [("resync", None), ("elected", "a"), ("proclaimed", "b"), ("vacant", None)]:
            kind, data, _ = await read()
            assert (kind, data["leader"] and data["leader"]["value"]) == expected


@pytest.mark.parametrize("kind", ["maps", "topics"])
async def test_heartbeats_and_cleanup(kind, monkeypatch):
    monkeypatch.setattr(feeds, "LINGER_S", 0)
    async with running(limits=Limits(heartbeat_s=0.02)) as api:
        async with api.raw(f"GET /v1/{kind}/x/events HTTP/1.1\nHost: localhost\n\n") as reader:
            for _ in range(2):
                await reader.readuntil(b": heartbeat\n\n")
        await until(lambda: api.session.is_idle and not list(api.cluster.client.requests.all()))


@pytest.mark.slow
async def test_caller_can_ask_for_more_heartbeats():
    request = "GET /v1/maps/x/events HTTP/1.1\nHost: localhost\n"
    request += "Prefer: heartbeat=1\nPrefer: fail-fast\n\n"
    async with running(limits=Limits(heartbeat_s=3600)) as api, api.raw(request) as reader:
        assert b"preference-applied: heartbeat=1\r" in await reader.readuntil(b": heartbeat\n\n")


@pytest.mark.heavy
@pytest.mark.parametrize("kind", ["values", "topics"])
async def test_stalled_reader_is_bounded_and_costs_no_grant(kind, monkeypatch):
    monkeypatch.setattr(feeds, "BURST_BYTES", 1 << 20)
    request = f"GET /v1/{kind}/v/events HTTP/1.1\nHost: localhost\n\n"
    async with running(limits=Limits(transfer_s=0.3)) as api, api.raw(request) as reader:
        await reader.readuntil(b"event: ")
        grant = await api.ok("POST locks/l/acquire?ttl=30")
        write = api.cluster.value("v").set if kind == "values" else api.cluster.topic("v").publish
        for _ in range(60):
            await write("x" * 400_000)
        (feed,) = api.gateway.feeds._feeds.values()
        assert feed._size < feeds.FEED_BYTES_MAX + feeds.BURST_BYTES + 500_000
        await until(lambda: not api.session.streams.used)
        await api.ok(f"POST grants/{grant['id']}/renew")
