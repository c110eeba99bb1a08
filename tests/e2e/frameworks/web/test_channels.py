"""The channel layer's specification. Each layer has its own session, as another process would."""

import asyncio
import gc
import multiprocessing
import re
from contextlib import suppress

import freezegun
import pytest
from asgiref.sync import async_to_sync

import folkmoot
from folkmoot.integrations.channels import ChannelLayer, _inbox, _router, _store
from tests.support.asyncio_only import anyio_backend  # noqa: F401
from tests.support.polling import until
from tests.support.sampling import scaled

other_settings = pytest.mark.filterwarnings("ignore:topic .* exists")
END = {"type": "end"}


@pytest.fixture
def new(folkmoot_app_cluster, monkeypatch):
    monkeypatch.setattr(_inbox, "SWEEP_S", 0.1)
    return lambda **options: ChannelLayer("shared://./unused", **options)


@pytest.fixture(params=["own", "foreign", "named"])
def pair(request, new):
    """Return a function that makes a sender, a receiver and its channel."""

    async def make(**options):
        receiver = new(**options)
        channel = "jobs" if request.param == "named" else await receiver.new_channel()
        return receiver if request.param == "own" else new(**options), receiver, channel

    make.kind = request.param
    return make


async def unread(layer, channel):
    await layer.send(channel, END)
    found = []
    while (message := await layer.receive(channel)) != END:
        found.append(message["n"])
    return found


async def test_messages_and_memberships_keep_their_order(pair):
    sender, receiver, channel = await pair()
    await receiver.group_add("g", await receiver.new_channel())
    for n in range(10):
        await sender.group_send("g", {"n": "before"})
        await sender.group_add("g", channel)
        await sender.group_add("g", channel)
        await sender.group_send("g", {"n": 2 * n})
        await sender.group_send("g2", {"n": "another group"})
        await sender.send(channel, {"n": 2 * n + 1})
        await sender.group_discard("g", channel)
    await sender.group_discard("g", channel)
    assert await unread(receiver, channel) == [*range(20)]


async def test_overlapping_calls_follow_earlier_membership_changes(pair):
    sender, receiver, channel = await pair()
    add, discard, send = sender.group_add, sender.group_discard, sender.group_send
    await asyncio.gather(add("g", channel), send("g", {"n": "added"}))
    await asyncio.gather(discard("g", channel), send("g", {"n": "discarded"}))
    await asyncio.gather(add("g", channel), discard("g", channel), send("g", {"n": "both"}))
    await asyncio.gather(discard("g", channel), add("g", channel), send("g", {"n": "again"}))
    assert await unread(receiver, channel) == ["added", "again"]


async def test_a_group_send_that_times_out_halfway_has_an_unknown_outcome(new, monkeypatch):
    async def reach_only_the_last(*_):
        await _store.for_each(asyncio.sleep, [60, 0])

    layer = new(timeout=0.2)
    monkeypatch.setattr(_router.Router, "broadcast", reach_only_the_last)
    await asyncio.to_thread(layer._bridge.blocking.wait_ready)
    with pytest.raises(folkmoot.OutcomeUnknown, match="may have been applied"):
        await layer.group_send("g", END)


async def test_large_messages(pair):
    sender, receiver, channel = await pair()
    floats, data = [0.5] * 250_000, bytes(range(256)) * 4096
    await sender.group_add("g", channel)
    await asyncio.gather(sender.send(channel, {"n": floats}), sender.group_send("g", {"n": data}))
    assert sorted(await unread(receiver, channel), key=len) == [floats, data]
    with pytest.raises(sender.MessageTooLarge):
        await sender.send(channel, {"n": data * 4})


async def test_capacity(pair, caplog, monkeypatch):
    monkeypatch.setattr(_store, "WARN_EVERY_S", 0.05)
    sender, receiver, channel = await pair(channel_capacity={"j*": 2, re.compile("spec"): 2})
    await sender.group_add("g", channel)
    for n in range(3):
        await sender.group_send("g", {"n": n})
    await until(lambda: "lost 1 group message" in caplog.text)
    if pair.kind == "foreign":
        await sender.send(channel, {"n": 3})
        await until(lambda: "lost a message" in caplog.text)
    with pytest.raises(receiver.ChannelFull, match="capacity=2"):
        await receiver.send(channel, {"n": 4})
    assert await receiver.receive(channel) == {"n": 0}
    assert await unread(receiver, channel) == [1]


async def test_expiry_frees_capacity_and_ends_memberships(pair, new):
    _, receiver, channel = await pair(capacity=1, group_expiry=0.1)
    await new(expiry=0.1).send(channel, {"n": 0})
    await receiver.group_add("g", channel)
    await asyncio.sleep(0.2)
    await receiver.group_send("g", {"n": 1})
    assert await unread(receiver, channel) == []


async def test_group_add_renews_a_membership(new, monkeypatch):
    layer = new(group_expiry=10)
    renewed, other = await layer.new_channel(), await layer.new_channel()
    monkeypatch.setattr("folkmoot.integrations.channels._groups.unix_time", lambda: now)
    for now, channel in [(0, renewed), (1, other), (8, renewed)]:  # noqa: B007
        await layer.group_add("g", channel)
    now = 12
    await layer.group_send("g", {"n": 1})
    assert [await unread(layer, renewed), await unread(layer, other)] == [[1], []]


async def test_flush(pair):
    sender, receiver, channel = await pair()
    await receiver.group_add("g", channel)
    await sender.send(channel, {"n": 0})
    await sender.flush()
    first = asyncio.create_task(receiver.receive(channel))
    await sender.group_send("g", {"n": 1})
    await receiver.group_add("g", channel)
    await sender.group_send("g", {"n": 2})
    assert await first == {"n": 2}


async def test_cancelled_receives_lose_nothing(pair):
    sender, receiver, channel = await pair()
    for n in range(30):
        receiving = asyncio.create_task(receiver.receive(channel))
        sending = asyncio.create_task(sender.send(channel, {"n": n}))
        await asyncio.sleep(n / 3000)
        if receiving.cancel():
            receiving = receiver.receive(channel)
        assert await asyncio.wait_for(receiving, 20) == {"n": n}
        await sending


@pytest.fixture
def popped(monkeypatch):
    """Delay the reply to each removal of a message, and list the removed keys."""
    pop, keys = folkmoot.Map.pop, []

    async def slow_pop(self, key):
        value = await pop(self, key)
        keys.append(key)
        await asyncio.sleep(0.1)
        return value

    monkeypatch.setattr(folkmoot.Map, "pop", slow_pop)
    return keys


async def test_polling_faster_than_the_server_replies(new, popped):
    layer, found = new(), []
    for n in range(3):
        await layer.send("jobs", {"n": n})

    async def has_all():
        with suppress(TimeoutError):
            async with asyncio.timeout(0.01):
                found.append((await layer.receive("jobs"))["n"])
        return len(found) == 3

    await until(has_all)
    assert found == [0, 1, 2]


async def test_a_reply_after_the_timeout_loses_no_message(new, popped):
    layer = new()
    await layer.send("jobs", END)
    layer._bridge.timeout_s = 0.09
    assert await asyncio.wait_for(layer.receive("jobs"), 20) == END


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_exiting_after_a_cancelled_receive_loses_no_message(new, popped):
    layer = new()
    async_to_sync(layer.send)("jobs", {"n": 1})

    async def in_child():
        receiving = asyncio.create_task(layer.receive("jobs"))
        while not popped:  # noqa: ASYNC110 - set in another thread
            await asyncio.sleep(0)
        assert receiving.cancel()

    child = multiprocessing.get_context("fork").Process(target=lambda: asyncio.run(in_child()))
    child.start()
    child.join()
    assert child.exitcode == 0
    assert async_to_sync(unread)(layer, "jobs") == [1]


async def test_named_channel_with_concurrent_senders_and_readers(new):
    layers = [new(capacity=10), new(capacity=10)] * 5
    sends = [layers[0].send("j" * 100, {"n": n}) for n in range(30)]
    errors = await asyncio.gather(*sends, return_exceptions=True)
    messages = await asyncio.gather(*(layer.receive("j" * 100) for layer in layers))
    assert sorted(one["n"] for one in messages) == [n for n in range(30) if not errors[n]]


async def test_receiving_by_prefix(new):
    layer = new()
    channels = [await layer.new_channel(), await layer.new_channel()] * 2
    prefix = layer.non_local_name(channels[0])
    first = asyncio.create_task(layer.receive(prefix))
    for n, channel in enumerate(channels):
        await layer.send(channel, {"n": n})
    assert [(await first)["n"], *await unread(layer, prefix)] == [0, 1, 2, 3]


@pytest.mark.timeout(300)
async def test_every_member_of_a_large_group_receives(new):
    layer = new()
    channels = [await layer.new_channel() for _ in range(scaled(1000, 20_000))]
    for at in range(0, len(channels), 500):
        await asyncio.gather(*(layer.group_add("g", one) for one in channels[at : at + 500]))
    received = asyncio.gather(*map(layer.receive, channels))
    await new().group_send("g", END)
    assert await received == [END] * len(channels)


async def test_nothing_is_left_of_a_closed_worker(new, folkmoot_app_cluster):
    sender, worker = new(expiry=0.2), new(expiry=0.2)
    channel = await worker.new_channel()
    await sender.group_add("a", channel)
    await worker.group_add("b", channel)
    await sender.group_send("b", END)
    await sender.send("unread", {"n": bytes(600_000)})
    (router,) = worker._routers.values()
    await until(lambda: not (router.inbox.buffers._queues or router.inbox._finished_requests))
    del worker
    gc.collect()
    with pytest.raises(folkmoot.ClosedError):
        await router.inbox.buffers.get(channel)

    async def is_empty():
        return not await folkmoot_app_cluster.resources()

    await until(is_empty, interval_s=0.1)


@other_settings
async def test_a_discard_outlasts_the_retention(new, monkeypatch, folkmoot_app_cluster, caplog):
    read, resumed = _inbox.Inbox._read, []

    async def read_later(inbox):
        await until(lambda: resumed)
        await read(inbox)

    monkeypatch.setattr(_inbox.Inbox, "_read", read_later)
    sender, worker = new(), new()
    channel = await worker.new_channel()
    await worker.group_add("g", channel)
    await sender.group_discard("g", channel)
    await sender.group_send("g", {"n": 1})
    (inbox,) = await folkmoot_app_cluster.resources(prefix="channels/inbox/")
    await folkmoot_app_cluster.topic(inbox.name).configure(count=1)
    resumed.append(True)
    assert await unread(worker, channel) == []
    await until(lambda: "may have missed messages" in caplog.text)


async def test_deleted_resources_return(new, folkmoot_app_cluster):
    sender, worker = new(), new()
    channel = await worker.new_channel()
    await worker.group_add("g", channel)
    await sender.group_send("g", END)
    await worker.receive(channel)
    for resource in await folkmoot_app_cluster.resources():
        await folkmoot_app_cluster.delete(resource.name)
    received = asyncio.create_task(worker.receive(channel))

    async def arrives():
        with suppress(folkmoot.ResourceDeleted):
            await sender.group_send("g", END)
        return received.done()

    await until(arrives, interval_s=0.1)
    assert await received == END


async def test_mistakes_raise_in_the_caller(new):
    layer = new()
    for channel, message in [("a b", {}), ("a", "text"), ("a", {"n": {1}}), ("a", {(1, 2): 3})]:
        with pytest.raises(TypeError):
            await layer.send(channel, message)
    with pytest.raises(folkmoot.UsageError, match="another process"):
        await layer.receive(await new().new_channel())
    for name in ("expiry", "group_expiry", "capacity", "timeout", "channel_capacity", "prefix"):
        with pytest.raises(folkmoot.ConfigError, match=name):
            new(**{name: {"a": "1"}})


@pytest.mark.parametrize(
    ("url", "advice"),
    [("redis://127.0.0.1:6379", "cannot use a Redis"), ("folkmoot+shared://./a", "'shared://./a'")],
)
def test_the_url_of_another_back_end(url, advice):
    with pytest.raises(folkmoot.UsageError, match=advice):
        ChannelLayer(url)


def test_a_url_is_required():
    with pytest.raises(folkmoot.UsageError, match="FOLKMOOT_URL"):
        ChannelLayer()


@pytest.mark.parametrize("url", ["memory://", "folkmoot://127.0.0.1", "shared://./unused"])
def test_no_kind_of_url_causes_a_warning(url, caplog):
    ChannelLayer(url)
    assert not caplog.text


def test_a_frozen_clock_expires_nothing(new):
    layer = new()
    with freezegun.freeze_time("2020-01-01"):
        async_to_sync(layer.send)("jobs", {"n": 1})
    assert async_to_sync(unread)(layer, "jobs") == [1]


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_new_loops_and_forks(new):
    layer = new()
    channel = async_to_sync(layer.new_channel)()
    async_to_sync(layer.group_add)("g", channel)

    async def in_child():
        await layer.group_send("g", {"n": await layer.new_channel()})

    child = multiprocessing.get_context("fork").Process(target=async_to_sync(in_child))
    child.start()
    child.join()
    (name,) = async_to_sync(unread)(layer, channel)
    assert layer.non_local_name(name) != layer.non_local_name(channel)
