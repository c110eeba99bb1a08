"""What only the latch promises: how it counts in a transaction."""

import pytest

import folkmoot
from folkmoot.primitives.coordination import latch_machine


async def count(cluster: folkmoot.Cluster, *keys: str) -> list[int | None]:
    async with cluster.transaction() as t:
        rests = [t.do(cluster.latch("l").count_down, key=key) for key in keys]
    return [rest.value for rest in rests]


async def test_a_transaction_counts_several_times(cluster) -> None:
    await cluster.latch("l").reset(3)
    assert await count(cluster, "a", "", "a", "b") == [2, 1, 1, 0]
    await cluster.latch("l").wait(timeout=5)


async def test_count_includes_count_downs_made_before_the_count_was_set(cluster) -> None:
    worker, coordinator = cluster.latch("l"), cluster.latch("l", count=3)
    await worker.count_down()
    assert [await worker.count(), await coordinator.count()] == [None, 2]
    await worker.count_down(5)
    assert await coordinator.count() == 0


async def test_one_key_too_many_refuses_all(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(latch_machine, "KEYS_MAX", 2)
    async with folkmoot.open("memory://") as cluster:
        await cluster.latch("l", count=5).count_down(key="a")
        with pytest.raises(folkmoot.LimitExceeded):
            await count(cluster, "b", "c")
        assert await count(cluster, "b") == [3]


async def test_another_total_or_a_reset_refuses_all(cluster) -> None:
    latch = cluster.latch("l", count=5)
    await latch.reset(5)
    for second, text in (
        (cluster.latch("l", count=7).count_down, "initialized with count=5"),
        (latch.reset, "use separate transactions"),
    ):
        with pytest.raises(folkmoot.CommandError, match=text):  # noqa: PT012 - as it ends
            async with cluster.transaction() as t:
                t.do(latch.count_down)
                t.do(second, 1)
    assert await latch.count_down() == 4
