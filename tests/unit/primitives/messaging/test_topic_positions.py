"""Readers whose position comes from another store, a lost past, or a removed topic."""

import subprocess
import sys

import anyio
import pytest

import folkmoot
from folkmoot import Gap
from tests.support.primitives.simulated import simulate_process

READERS = {
    "subscriber": lambda topic, since: topic.subscribe(since=since),
    "cursor": lambda topic, since: topic.cursor(f"at {since}", since=since),
}
each_reader = pytest.mark.parametrize("reader", READERS.values(), ids=READERS)


async def heard(reader, topic, since):
    """Return the values, and Gap for each gap, that precede a new message."""
    items = []
    with anyio.fail_after(20):
        async with reader(topic, since) as messages:
            end = await topic.publish("end")
            while (item := await anext(messages)).revision != end:
                items.append(Gap if isinstance(item, folkmoot.Resync) else item.value)
    return items


def run(test):
    async def program():
        async with folkmoot.open() as cluster:
            await test(cluster)

    simulate_process(program)


@each_reader
def test_position_ahead_is_a_gap_but_one_before_creation_is_not(reader):
    async def test(cluster):
        earlier, topic = await cluster.topic("other").publish(1), cluster.topic("t")
        await topic.publish("first")
        assert await heard(reader, topic, earlier) == ["first"]
        assert await heard(reader, topic, 10_000) == [Gap]
        assert all(one.acknowledged < 10_000 for one in (await topic.describe()).cursors)

    run(test)


def test_existing_cursor_ignores_a_position_ahead():
    async def test(cluster):
        topic = cluster.topic("t")
        assert await heard(READERS["cursor"], topic, 10_000) == [Gap]
        assert await heard(READERS["cursor"], topic, 10_000) == ["end"]

    run(test)


@pytest.mark.heavy
@each_reader
@pytest.mark.parametrize("since", ["old", 0, None])
def test_an_idle_topic_is_removed_and_an_old_position_yields_a_gap(reader, since):
    async def test(cluster):
        async with folkmoot.open() as other:
            old = await other.topic("t", age=5, remove_idle=True).publish("read")
            await other.topic("t", age=5, remove_idle=True).publish("missed")
            await other.topic("kept", age=5).publish(1)
        assert len(await cluster.resources()) == 2
        await anyio.sleep(6)
        assert [one.name for one in await cluster.resources()] == ["kept"]
        topic = cluster.topic("t", age=5, remove_idle=True)
        position, expected = (old, [Gap]) if since == "old" else (since, [])
        assert await heard(reader, topic, position) == expected

    run(test)


@pytest.mark.parametrize("settings", [{"remove_idle": True}, {"remove_idle": 60, "age": 1}])
def test_invalid_remove_idle_settings_are_refused(settings):
    with pytest.raises(folkmoot.ConfigError, match="remove_idle="):
        folkmoot.Topic.configuration(**settings)


@pytest.mark.slow
def test_a_position_that_a_restore_discarded_yields_a_gap(tmp_path):
    old, new, backup = tmp_path / "old", tmp_path / "new", tmp_path / "backup"

    def snapshot(*args):
        subprocess.run([sys.executable, "-m", "folkmoot", "snapshot", *args], check=True)

    async def test():
        async with folkmoot.open(f"shared://{old}") as cluster:
            kept = await cluster.topic("saved").publish("kept")
            await anyio.to_thread.run_sync(snapshot, "save", backup, "--url", f"shared://{old}")
            lost = await cluster.topic("saved").publish("lost")
        snapshot("restore", "--no-successor", backup, "--embedded", "--data-dir", new)
        async with folkmoot.open(new) as cluster:
            async with cluster.topic("saved").cursor("c", since=lost) as messages:
                await messages.acknowledge((await anext(messages)).revision)
            await cluster.topic("saved").publish("later")
            assert await heard(READERS["subscriber"], cluster.topic("saved"), lost) == [
                Gap,
                "later",
            ]
            for name, reader in READERS.items():
                assert await heard(reader, cluster.topic(name), lost) == [Gap]
                assert await heard(reader, cluster.topic(name), kept) == ["end"]

    anyio.run(test)


async def test_remove_idle_for_an_existing_topic_has_a_remedy_besides_configure(cluster):
    await cluster.topic("t", age=60).publish(1)
    with pytest.warns(UserWarning, match="remove_idle.*use a new name"):
        await cluster.topic("t", age=60, remove_idle=True).publish(2)
