"""Readers that outlive their resource, and batches that keep transactions whole."""

import asyncio
import queue

import anyio
import pytest

import folkmoot
import folkmoot.sync
from folkmoot.primitives.watching.subscription import Gap
from folkmoot.testing import simulate
from tests.support.primitives.simulated import run

pytestmark = pytest.mark.slow

VIEWS = {
    "map": (lambda c, x: c.map("r").set(x, 1), list),
    "set": (lambda c, x: c.set("r").add(x), list),
    "value": (lambda c, x: c.value("r").set(x), lambda view: [view.get()]),
}


@pytest.mark.parametrize("kind", VIEWS)
def test_view_follows_each_new_resource_without_creating_one(kind):
    write, contents = VIEWS[kind]

    async def program(a, b):
        await write(b, "first")
        async with getattr(a, kind)("r").cached(follow=True) as view:
            for old, new in [("first", "second"), ("second", "third")]:
                await b.delete("r")
                await anyio.sleep(5)
                assert (contents(view), view.is_stale) == ([old], True)
                assert not await b.delete("r")
                await write(b, new)
                await view.wait_for(timeout=2)
                assert (contents(view), view.is_stale, view.error) == ([new], False, None)
        assert not a.client.requests.all()
        assert not any(one.listeners for one in a.client.core.targets.handles())

    run(program)


def test_view_ignores_another_type_and_adopts_the_new_codec():
    async def program(a, b):
        await b.map("r").set("k", 1)
        async with a.map("r").cached(follow=True) as view:
            await b.delete("r")
            await b.counter("r").add()
            await anyio.sleep(5)
            assert (dict(view), view.error) == ({"k": 1}, None)
            await b.delete("r")
            await view.wait_for(await b.map("r", codec="json").set("k", {"a": 2}), timeout=2)
            assert dict(view) == {"k": {"a": 2}}

    run(program)


def test_followed_view_notices_a_lost_connection():
    async def app(simulation):
        async with folkmoot.open() as cluster, cluster.map("r").cached(follow=True) as view:
            await cluster.delete("r")
            await view.wait_for(await cluster.map("r").set("k", 1))
            simulation.partition("app", seconds=15)
            await anyio.sleep(14)
            assert view.is_stale
            await anyio.sleep(10)
            await view.wait_for(await cluster.map("r").set("k", 2))
            assert (view["k"], view.is_stale) == (2, False)

    async def main(simulation):
        await simulation.start(app, simulation, name="app")

    simulate(main, seed=1)


def test_callback_continues_with_a_resync():
    async def program(a, b):
        seen = []
        async with a.counter("r").on_change(seen.append, follow=True) as handle:
            await b.counter("r").add(1)
            await b.delete("r")
            await b.counter("r").add(5)
            await anyio.sleep(2)
            await b.counter("r").add(1)
            await anyio.sleep(1)
            assert (seen[0].value, seen[1].snapshot, seen[2].value, len(seen)) == (1, 5, 6, 3)
            await b.delete("r")
            await anyio.sleep(1)
            assert not handle.is_closed
        assert not a.client.requests.all()

    run(program)


def test_subscriber_reports_what_the_deletion_took_and_reads_the_new_topic():
    async def program(a, b):
        async with a.topic("r").subscribe(buffer=1, follow=True) as messages:
            kept, lost = [await b.topic("r").publish(text) for text in ("kept", "lost")]
            await b.delete("r")
            await b.topic("r").publish("new")
            await anyio.sleep(1)
            first, gap, last = [await anext(messages) for _ in range(3)]
            assert (first.value, gap.snapshot, last.value) == ("kept", Gap(kept, lost), "new")
            await b.topic("r").publish("live")
            assert (await anext(messages)).value == "live"

    run(program)


def test_closing_the_cluster_ends_a_reader_that_waits_for_a_new_resource():
    async def main(simulation):
        async with folkmoot.open() as cluster:
            changes = await cluster.map("r").watch(follow=True).__aenter__()
            await cluster.delete("r")
            reading = asyncio.create_task(anext(changes))
            await anyio.sleep(3)
        with pytest.raises(folkmoot.ClosedError):
            await reading

    simulate(main, seed=1)


def test_threads_follow_from_a_proxy_of_the_deleted_resource():
    with folkmoot.sync.open("memory://") as cluster:
        flags, calls = cluster.map("r"), queue.Queue()
        flags.set("k", 1)
        loaded, unloaded = flags.cached(follow=True), flags.cached(follow=True)
        assert loaded["k"] == 1
        with flags.on_change(calls.put, follow=True):
            cluster.delete("r")
            loaded.wait_for(cluster.map("r").set("k", 2), timeout=10)
            assert loaded["k"] == unloaded["k"] == 2
            assert calls.get(timeout=10).snapshot == {"k": 2}


def test_a_batch_never_ends_inside_a_transaction(monkeypatch):
    monkeypatch.setattr("folkmoot.core.replica.serving.session_delivery.FRAME_BYTES", 1)

    async def write(b):
        for number in range(20):
            async with b.transaction() as transaction:
                for key in "abc":
                    transaction.do(b.map("m").set, key, number)

    async def program(a, b):
        async with a.map("m").watch(initial=True).batches() as batches:
            assert [one.snapshot for one in await anext(batches)] == [{}]
            writing, values = asyncio.create_task(write(b)), []
            while len(values) < 60:
                values += [change.value for change in await anext(batches)]
                assert len(values) % 3 == 0
            await writing
        assert values == sorted([*range(20)] * 3)

    run(program)


def test_threads_read_batches():
    with folkmoot.sync.open("memory://") as cluster:
        settings, calls = cluster.map("m"), queue.Queue()
        with settings.watch().batches() as batches, settings.watch().batches().on_change(calls.put):
            settings.set_many({"a": 1, "b": 2})
            for batch in (batches.get(timeout=10), calls.get(timeout=10)):
                assert [change.key for change in batch] == ["a", "b"]
            with pytest.raises(folkmoot.UsageError, match="before entering"):
                batches.batches()
