"""A reader that keeps up gets every event, and large reads leave the event loop responsive."""

import asyncio
import sys
from types import SimpleNamespace

import anyio
import pytest

import folkmoot
import folkmoot.sync
from folkmoot.client.session.events import Event
from folkmoot.core.replica.outstanding_commands import OutstandingCommands
from folkmoot.primitives.watching import buffer_limits
from folkmoot.primitives.watching.subscription import Gap
from folkmoot.testing import simulate
from tests.support.primitives.simulated import run
from tests.support.sampling import scaled

pytestmark = pytest.mark.slow


def keys(count):
    return [f"k{number:06}" for number in range(count)]


async def fill(settings, count):
    names = keys(count)
    for start in range(0, count, 2000):
        await settings.set_many(dict.fromkeys(names[start : start + 2000], 1))


async def publish(topic, messages):
    await asyncio.gather(*map(topic.publish, messages))


async def read(reader, count):
    items = [await anext(reader) for _ in range(count)]
    return [one.snapshot if isinstance(one, folkmoot.Resync) else one.value for one in items]


def test_subscriber_gets_every_message_of_concurrent_publishers():
    publishers, each = scaled(3, 100), 1000
    received = []

    async def publisher(number):
        async with folkmoot.open() as cluster:
            await cluster.topic("t").describe()
            await anyio.sleep_until(start)
            await publish(cluster.topic("t"), range(number * each, (number + 1) * each))

    async def main(simulation):
        nonlocal start
        async with folkmoot.open() as cluster, cluster.topic("t").on_message(received.append):
            start = anyio.current_time() + 1
            await asyncio.gather(*map(publisher, range(publishers)))
            await anyio.sleep(1)

    start = 0
    simulate(main, seed=1)
    assert {type(one) for one in received} == {folkmoot.Message}
    assert sorted(one.value for one in received) == list(range(publishers * each))


def test_acknowledgements_do_not_wait_behind_more_commands_than_a_session_keeps_events():
    outstanding, routed = OutstandingCommands(1 << 30, 1 << 30, retry_s=10), []
    for session in range(1, 101):
        outstanding.attach(session, 1)
        outstanding.add_commands(session, SimpleNamespace(count=1000, payload=bytes(100)), 0)
        routed += outstanding.take("leader", 0)
    assert 0 < 1000 * len(routed) < folkmoot.LimitsConfig().session_events_max / 3
    assert not outstanding.is_behind
    outstanding.answered(1, 1000, 0)
    assert len(outstanding.take("leader", 0)) == 1


def test_watch_and_callback_get_every_key_of_an_import():
    count = scaled(4000, 100_000)

    async def program(a, b):
        called = []
        async with a.map("m").watch() as changes, a.map("m").on_change(called.append):
            await fill(b.map("m"), count)
            await anyio.sleep(1)
            assert [(await anext(changes)).key for _ in range(count)] == keys(count)
        assert [change.key for change in called] == keys(count)

    run(program)


def test_threads_get_every_event_of_a_burst():
    count = scaled(1500, 100_000)
    with folkmoot.sync.open("memory://") as cluster, cluster.map("m").watch() as changes:
        names = keys(count)
        for start in range(0, count, 100):
            cluster.map("m").set_many(dict.fromkeys(names[start : start + 100], 1))
        assert [next(changes).key for _ in range(count)] == names


def test_slow_subscriber_keeps_what_arrived_before_and_after_a_gap(monkeypatch):
    monkeypatch.setattr(buffer_limits, "BUDGET_BYTES", 3 * (buffer_limits.EVENT_BYTES + 1))

    async def program(a, b):
        topic = b.topic("t", count=2)
        await topic.publish(-1)
        async with a.topic("t").subscribe() as messages:
            revisions = [await topic.publish(number) for number in range(10)]
            await anyio.sleep(1)
            assert await read(messages, 4) == [0, 1, 2, Gap(revisions[2], revisions[7])]
            await publish(topic, range(10, 13))  # buffered, though the topic retains only two
            await anyio.sleep(1)
            assert await read(messages, 5) == [8, 9, 10, 11, 12]

    run(program)


def test_buffered_messages_outlast_the_retention_and_the_subscription():
    async def program(a, b):
        topic = b.topic("t", count=1)
        first = await topic.publish("old")
        second = await topic.publish("lost")
        async with a.topic("t").subscribe(since=first) as messages:
            await publish(topic, range(3))
            await anyio.sleep(1)
            messages._reader.cut()
            gap, *rest = await read(messages, 4)
            assert (gap.after, gap.upto >= second, rest) == (first, True, [0, 1, 2])

    run(program)


def test_nested_values_count_against_the_budget(monkeypatch):
    monkeypatch.setattr(buffer_limits, "BUDGET_BYTES", 5000)

    async def program(a, b):
        async with a.list("l").watch() as changes:
            await b.list("l").append("x" * 6000)
            await anyio.sleep(1)
            assert isinstance(await anext(changes), folkmoot.Resync)

    run(program)


@pytest.mark.parametrize("kind", ["watch", "batches", "subscription"])
def test_reader_that_is_polled_faster_than_a_round_trip_recovers(kind):
    async def program(a, b):
        reader = a.topic("t").subscribe(buffer=1) if kind == "subscription" else None
        reader = reader or a.map("m").watch(buffer=1)
        async with reader.batches() if kind == "batches" else reader:
            for value in ("first", "second", "last"):
                await b.map("m").set("k", value)
                await b.topic("t").publish(value)
            await anyio.sleep(1)
            seen = []
            for _ in range(100):
                with anyio.move_on_after(1e-6):
                    seen.append(await anext(reader))
                await anyio.sleep(0.01)
            assert "'last'" in repr(seen)

    run(program)


def values_decoded(frame):
    return frame.f_code.co_name == "decode_among"


def keys_copied(frame):
    return len(frame.f_locals["rows"]) if frame.f_code.co_name == "add_data" else 0


async def most_work_in_a_step(awaitable, work=values_decoded):
    """Add up the `work` of each call, in all and in the busiest turn of the loop."""
    task, steps = asyncio.ensure_future(awaitable), [0]

    def count(frame, event, argument):
        if frame.f_code.co_name == "_run_once":
            steps.append(0)
        elif event == "call":
            steps[-1] += work(frame)

    sys.setprofile(count)
    try:
        await task
    finally:
        sys.setprofile(None)
    return sum(steps), max(steps)


async def initial_state(settings):
    async with settings.watch(initial=True) as changes:
        await anext(changes)


async def load_view(settings):
    (await settings.cached()).close()


@pytest.mark.parametrize(
    ("load", "work"),
    [
        (initial_state, values_decoded),
        (folkmoot.Map.items, values_decoded),
        (load_view, keys_copied),
    ],
)
def test_loading_a_large_map_yields_to_the_event_loop(load, work):
    async def program(a, b):
        await fill(b.map("m"), 5000)
        total, most = await most_work_in_a_step(load(a.map("m")), work)
        assert total >= 5000
        assert most < 1100

    run(program)


def test_reading_a_backlog_yields_to_the_event_loop():
    async def program(a, b):
        async with a.map("m").watch() as changes, a.topic("t").subscribe() as messages:
            await fill(b.map("m"), 2000)
            await publish(b.topic("t"), range(2000))
            await anyio.sleep(1)
            for reader in (changes, messages):
                total, most = await most_work_in_a_step(read(reader, 2000))
                assert total == 2000
                assert most <= 1024

    run(program)


def test_an_event_does_not_touch_other_watches_or_views():
    async def calls_for_an_event(cluster):
        calls = []
        sys.setprofile(lambda *_: calls.append(None))
        try:
            resource = cluster.map("m")._resource
            cluster.client.requests.publish(resource, Event(1, "set", ["unwatched", b"\x01", None]))
        finally:
            sys.setprofile(None)
        return len(calls), len(resource.listeners)

    async def program(a, b):
        costs = []
        for names in (keys(2), keys(40)):
            readers = [a.map("m").watch(key=key) for key in names]
            readers += [a.map("m").cached(prefix=key) for key in names]
            await asyncio.gather(*(one.__aenter__() for one in readers))
            await calls_for_an_event(a)  # fills a cache of prefixes
            costs.append(await calls_for_an_event(a))
            for reader in readers:
                reader.close()
        assert costs[0] == costs[1]

    run(program)
