"""Resuming across the deletion of a topic reports the messages that may be lost."""

import pytest

import folkmoot

READERS = pytest.mark.parametrize(
    "read",
    [lambda log, at: log.subscribe(since=at), lambda log, at: log.cursor("c", since=at)],
    ids=["subscriber", "consumer"],
)


@READERS
async def test_resuming_in_a_deleted_topic_starts_with_a_gap(read):
    async with folkmoot.open("memory://") as cluster:
        seen = await cluster.topic("log").publish("seen")
        lost = await cluster.topic("log").publish("lost")
        await cluster.delete("log")
        log = cluster.topic("log")
        new = await log.publish("new")
        async with read(log, seen) as messages:
            gap = (await anext(messages)).snapshot
            assert gap.after == seen < lost <= gap.upto < new
            assert (await anext(messages)).value == "new"


@READERS
@pytest.mark.parametrize("is_start", [False, True])
async def test_resuming_after_the_deletion_or_at_zero_has_no_gap(read, is_start):
    async with folkmoot.open("memory://") as cluster:
        await cluster.topic("log").publish("old")
        await cluster.delete("log")
        later = await cluster.map("other").set("k", 1)
        log = cluster.topic("log")
        await log.publish("new")
        async with read(log, 0 if is_start else later) as messages:
            assert (await anext(messages)).value == "new"
