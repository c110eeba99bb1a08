"""A topic keeps a cursor's unread messages, and refuses new ones once there are too many."""

from contextlib import suppress

import anyio
import pytest

import folkmoot
from folkmoot.core.errors import LimitExceeded
from folkmoot.primitives.messaging import _backlog, topic_machine
from folkmoot.primitives.messaging.topic_machine import BYTES_DEFAULT, TopicMachine
from tests.support.primitives.harness import Harness, Twins

REFUSAL = (
    r"topic 'orders': cursor 'billing' has \d+ unread messages.*run its consumer.*delete_cursor"
)


@pytest.fixture
def short_backlog(monkeypatch):
    monkeypatch.setattr(_backlog, "BACKLOG_MAX", 8)
    monkeypatch.setattr(topic_machine, "HELD_MAX", 4)
    monkeypatch.setattr(topic_machine, "HELD_COST_BYTES", topic_machine.BYTES_MAX)


async def abandoned_with(cluster, count, **retention):
    topic = cluster.topic("orders", count=2, **retention)
    async with topic.cursor("billing"):
        pass
    for number in range(count):
        await topic.publish(number)
    return topic


@pytest.mark.heavy
@pytest.mark.real_time
async def test_64_mib_are_kept_and_then_publishing_is_refused(cluster):
    topic, count = cluster.topic("orders"), 0
    async with topic.cursor("billing"):
        pass
    with suppress(LimitExceeded):
        for count in range(200):
            await topic.publish([count, bytes(500_000)])
    assert count == 134
    async with topic.cursor("billing") as messages:
        assert [(await anext(messages)).value[0] for _ in range(count)] == [*range(count)]
    await topic.publish("there is room again")
    assert (await topic.describe()).retained_bytes <= BYTES_DEFAULT


@pytest.mark.usefixtures("short_backlog")
@pytest.mark.parametrize("remedy", ["consume", "delete", "configure"])
async def test_each_remedy_in_the_refusal_works(cluster, remedy):
    topic = await abandoned_with(cluster, 8)
    async with topic.cursor("up to date"):
        with pytest.raises(folkmoot.LimitExceeded, match=REFUSAL):
            await topic.publish("refused")
    assert [one.value for one in await topic.tail(20)] == [*range(8)]
    if remedy == "consume":
        async with topic.cursor("billing") as messages:
            await (await anext(messages)).ack()
    elif remedy == "delete":
        await topic.delete_cursor("billing")
    else:
        await topic.configure(bytes=1 << 20)
    await topic.publish("accepted")


@pytest.mark.usefixtures("short_backlog")
@pytest.mark.parametrize("size", [1 << 20, BYTES_DEFAULT])
async def test_an_explicit_size_drops_unread_messages(cluster, size):
    topic = await abandoned_with(cluster, 20, bytes=size)
    assert [one.value for one in await topic.tail(20)] == [16, 17, 18, 19]


@pytest.mark.usefixtures("short_backlog")
@pytest.mark.parametrize("size", [1 << 20, BYTES_DEFAULT, 2 * BYTES_DEFAULT, 1 << 30])
async def test_a_later_size_argument_drops_nothing_and_gets_a_warning(cluster, size):
    topic = await abandoned_with(cluster, 7)
    later = cluster.topic("orders", count=3, bytes=size)
    with pytest.warns(UserWarning, match=rf"bytes is not set, not {size}; .*configure\(bytes="):
        await later.publish(7)
    with pytest.raises(folkmoot.LimitExceeded, match=REFUSAL):
        await later.publish("refused")
    assert [one.value for one in await topic.tail(20)] == [*range(8)]
    assert await topic.settings() == {"count": 3, "bytes": BYTES_DEFAULT, "age": None}


@pytest.mark.usefixtures("short_backlog")
async def test_a_size_argument_raises_the_retention_of_a_topic_without_a_cursor(cluster):
    await cluster.topic("orders", count=2).publish("first")
    with pytest.warns(UserWarning, match="bytes is not set"):
        await cluster.topic("orders", bytes=BYTES_DEFAULT).publish("second")
    topic = await abandoned_with(cluster, 0, bytes=2 * BYTES_DEFAULT)
    assert (await topic.settings())["bytes"] == 2 * BYTES_DEFAULT


def test_a_size_argument_applies_below_feature_level_10():
    topic = Harness(TopicMachine, {})
    topic.command(1, "consume", "billing", 1)
    given = {"bytes": 2 * BYTES_DEFAULT}
    assert [topic.machine.folkmoot_declined(given, level) for level in (9, 10)] == [(), ("bytes",)]


@pytest.mark.usefixtures("short_backlog")
async def test_an_explicit_age_drops_only_old_messages(cluster):
    topic = await abandoned_with(cluster, 8, age=10)
    with pytest.raises(folkmoot.LimitExceeded, match=REFUSAL):
        await topic.publish("refused")
    await anyio.sleep(12)
    await topic.publish("accepted")
    assert [one.value for one in await topic.tail(20)] == ["accepted"]


@pytest.mark.usefixtures("short_backlog")
async def test_configuring_the_present_settings_drops_nothing(cluster):
    topic = await abandoned_with(cluster, 8)
    await topic.configure(**await topic.settings())
    with pytest.raises(folkmoot.LimitExceeded, match=REFUSAL):
        await topic.publish("refused")
    assert (await topic.describe()).retained == 8


@pytest.mark.usefixtures("short_backlog")
@pytest.mark.parametrize("room", [0, 1, 2])
async def test_a_transaction_publishes_all_of_its_messages_or_none(cluster, room):
    topic, counter = await abandoned_with(cluster, 8 - room), cluster.counter("sent")

    async def publish(count):
        async with cluster.transaction() as t:
            t.do(counter.add, count)
            for _ in range(count):
                t.do(topic.publish, "new")

    with pytest.raises(folkmoot.LimitExceeded, match=REFUSAL):
        await publish(room + 1)
    await publish(room)
    assert (await counter.get(), (await topic.describe()).retained) == (room, 8)


@pytest.fixture(params=["messages", "bytes"])
async def full_topic(request, cluster, monkeypatch):
    """A topic whose cursor is 8 messages of one byte behind, which is one of the limits."""
    monkeypatch.setattr(
        _backlog, "BACKLOG_MAX" if request.param == "messages" else "BACKLOG_BYTES_MAX", 8
    )
    monkeypatch.setattr(topic_machine, "BYTES_DEFAULT", 2)
    monkeypatch.setitem(topic_machine.SETTINGS._defaults, "bytes", 2)
    return await abandoned_with(cluster, 8)


async def transact(cluster, *steps):
    async with cluster.transaction() as t:
        t.do(cluster.counter("handled").add)
        for step in steps:
            t.do(*step)


async def test_a_transaction_can_use_the_room_that_its_acknowledgement_makes(cluster, full_topic):
    async with full_topic.cursor("billing", auto_ack=False) as messages:
        first, second = [((await anext(messages)).ack,) for _ in range(2)]
        publish = full_topic.publish, 8
        for steps in (publish, first), (first, publish, publish), (first, publish, publish, second):
            with pytest.raises(folkmoot.LimitExceeded, match=REFUSAL):
                await transact(cluster, *steps)
        await transact(cluster, first, publish, second, publish)
    assert [one.value for one in await full_topic.tail(20)] == [*range(2, 8), 8, 8]
    assert await cluster.counter("handled").get() == 1


async def test_an_acknowledgement_makes_no_room_while_another_cursor_is_behind(cluster, full_topic):
    async with full_topic.cursor("audit", since=0):
        pass
    async with full_topic.cursor("billing", auto_ack=False) as messages:
        message = await anext(messages)
        with pytest.raises(folkmoot.LimitExceeded, match="cursor 'audit' has 8 unread"):
            await transact(cluster, (message.ack,), (full_topic.publish, 8))


@pytest.mark.usefixtures("short_backlog")
async def test_the_log_warns_before_the_limit(cluster, caplog):
    topic = await abandoned_with(cluster, 3)
    assert "far behind" not in caplog.text
    await topic.publish(3)
    assert "a cursor of topic 'orders' is far behind, and publish() will be" in caplog.text


@pytest.mark.usefixtures("short_backlog")
def test_a_restored_topic_keeps_its_backlog():
    topic = Twins(TopicMachine, {"count": 2})
    topic.command(1, "consume", "billing", 1)
    for _ in range(8):
        topic.command(1, "publish", b".")
    topic.restart()
    assert topic.command(1, "publish", b".") is LimitExceeded


@pytest.mark.usefixtures("short_backlog")
def test_unread_messages_are_dropped_below_feature_level_10():
    topic = Harness(TopicMachine, {"count": 2})
    topic.folkmoot_level = 9
    topic.command(1, "consume", "billing", 1)
    for _ in range(20):
        topic.command(1, "publish", b".")
    assert topic.query(1, "describe")["retained"] == 4
