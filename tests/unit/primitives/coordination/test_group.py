"""What `Group.assign()` computes, and how it shares the event loop."""

import asyncio
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from hashlib import blake2b

import pytest

import folkmoot.sync
from folkmoot.primitives.coordination import _assignment
from tests.support.asyncio_only import anyio_backend  # noqa: F401


async def test_overlapping_assignments_of_a_modest_size_return_in_order(cluster):
    """A program may start a task for each change, and keep the result that arrives last."""
    group, sizes, returned = cluster.group("workers"), [10_000, 2_000, 100], []

    async def rebalance(size):
        shares = await group.assign(f"shard{number}" for number in range(size))
        returned.append(sum(map(len, shares.values())))

    async with AsyncExitStack() as members:
        for number in range(20):
            await members.enter_async_context(group.join(f"member{number}"))
        await asyncio.gather(*map(rebalance, sizes))
    assert returned == sizes


@pytest.mark.parametrize("members", [1, 7])
async def test_a_large_assignment_yields_and_stays_the_same(cluster, monkeypatch, members):
    group, keys = cluster.group("workers"), [f"shard{number}" for number in range(500)]
    weigh, turn, weighed = _assignment._heaviest, 0, Counter()

    def count_weight(free, key):
        weighed[turn] += len(free)
        return weigh(free, key)

    async with AsyncExitStack() as joined:
        for number in range(members):
            await joined.enter_async_context(group.join(None, name=f"member{number}"))
        at_once = await group.assign(keys)
        monkeypatch.setattr(_assignment, "_UNINTERRUPTED_WEIGHTS", 100)
        monkeypatch.setattr(_assignment, "_STEP_WEIGHTS", 50)
        monkeypatch.setattr(_assignment, "_heaviest", count_weight)
        assigning = asyncio.create_task(group.assign(keys))
        while not assigning.done():
            await asyncio.sleep(0)
            turn += 1
    assert assigning.result() == at_once
    assert max(weighed.values()) <= 50


@pytest.mark.parametrize("members", [1, 2, 7, 30])
def test_each_key_goes_to_the_member_with_the_highest_hash_that_has_room(members):
    """Workers of different releases must agree."""
    names = sorted(f"m\u00e9mber{number}" for number in range(members))
    for count in 0, 1, 6, 7, 8, 29, 60, 61:
        keys, expected = sorted(map(str, range(count))), {name: [] for name in names}
        least, rest = divmod(count, members)
        for key in keys:
            free = [name for name in names if len(expected[name]) < least + (rest > 0)]
            weights = {
                blake2b(f"{one}\0{key}".encode(), digest_size=8).digest(): one for one in free
            }
            (share := expected[weights[max(weights)]]).append(key)
            rest -= len(share) > least
        assert _assignment.Assignment(names, reversed(keys)).finish() == expected


def test_other_threads_are_served_during_a_blocking_assignment(monkeypatch):
    weigh = _assignment._heaviest

    def write_and_weigh(free, key):
        other_thread.submit(written.add, key).result(timeout=5)
        return weigh(free, key)

    monkeypatch.setattr(_assignment, "_heaviest", write_and_weigh)
    with ThreadPoolExecutor(1) as other_thread, folkmoot.sync.open("memory://") as cluster:
        group, written = cluster.group("workers"), cluster.set("written")
        with group.join(None, name="me") as me:
            assert me.share(["a"]) == ["a"]
            assert group.assign(["b"]) == {"me": ["b"]}
        assert written.elements() == ["a", "b"]
