"""Clients reword the errors of built-in machines, while the replicated texts stay the same."""

from contextlib import contextmanager

import pytest

import folkmoot
from folkmoot.core.session.error_messages import reword
from folkmoot.primitives.locking.lock_machine import LockMachine
from folkmoot.primitives.messaging import queue_machine
from folkmoot.primitives.messaging.queue_machine import QueueMachine
from folkmoot.testing import MachineHarness

pytestmark = pytest.mark.anyio


@contextmanager
def fails(kind, start):
    with pytest.raises(kind) as caught:
        yield caught
    assert str(caught.value).startswith(start)


async def test_data_errors_name_the_resource():
    async with folkmoot.open("memory://") as cluster:
        version = await cluster.map("m").set("{0}", 1)
        with fails(folkmoot.ConditionFailed, f"map 'm': key '{{0}}' has version {version}") as got:
            await cluster.map("m").set("{0}", 2, if_version=0)
        assert (got.value.data, got.value.applied) == (version, "no")
        with fails(folkmoot.NotDone, "map 'm': 'create' has nothing to do (its condition"):
            async with cluster.transaction() as t:
                t.do(cluster.map("m").create, "{0}", 1)
        with fails(folkmoot.ConditionFailed, "value 'v': the value has version 0, not 9"):
            await cluster.value("v").set(1, if_version=9)
        with fails(folkmoot.OutOfBounds, "counter 'c': -1 is outside the bounds (0, 5)"):
            await cluster.counter("c", bounds=(0, 5)).add(-1)
        with fails(folkmoot.OutOfBounds, "list 'l': index -1 is out of range for length 0"):
            await cluster.list("l").pop()

        tree = cluster.tree("t")
        with fails(folkmoot.ConditionFailed, "tree 't': '/a/b' has no parent; pass parents=True"):
            await tree.create("/a/b", 1)
        await tree.create("/a/b", 1, parents=True, owned=True)
        with fails(folkmoot.ConditionFailed, "tree 't': '/a/b' was created with owned=True"):
            await tree.create("/a/b/c", 1)
        with fails(folkmoot.ConditionFailed, "tree 't': '/a' has children; pass recursive=True"):
            await tree.delete("/a")


async def test_limit_errors_name_the_limit(monkeypatch):
    monkeypatch.setattr(queue_machine, "DELIVERED_MAX", 1)
    async with folkmoot.open("memory://") as cluster:
        queue = cluster.queue("q", size=2)
        await queue.put(1)
        await queue.put(2)
        with fails(folkmoot.LimitExceeded, "queue 'q': full (size=2); retry later"):
            await queue.put(3)
        async with queue.take():
            with fails(folkmoot.LimitExceeded, "queue 'q': the limit of 1 items in progress"):
                await queue.obtain(timeout=0)
        with fails(folkmoot.LimitExceeded, "semaphore 's': requested permits=3, but the size is 2"):
            await cluster.semaphore("s", permits=2).acquire(3)
        with fails(folkmoot.LimitExceeded, "rate limiter 'r': requested 3 permits, but burst=2"):
            await cluster.rate_limiter("r", rate=2).acquire(3)


async def test_coordination_errors_name_the_resource():
    async with folkmoot.open("memory://") as cluster:
        async with cluster.lock("k") as held:
            pass
        with fails(folkmoot.Fenced, f"map 'm': the grant passed as fence= (token {held.token}"):
            await cluster.map("m").set("a", 1, fence=held)
        with fails(folkmoot.NotHeld, "lock 'k': the grant with token 99 is not held"):
            await cluster.resource(LockMachine, "k").command("release", 99)
        await cluster.barrier("b", parties=2).abort()
        with fails(folkmoot.BarrierBroken, "barrier 'b': aborted; call reset()"):
            await cluster.barrier("b", parties=2).wait()
        with fails(folkmoot.NotHeld, "double barrier 'd': this party is not inside"):
            await cluster.double_barrier("d", parties=2).leave()
        await cluster.latch("l").reset(2)
        with fails(folkmoot.ConditionFailed, "latch 'l': already initialized with count=2, not 3"):
            await cluster.latch("l", count=3).count_down()


def test_the_replicated_text_is_unchanged():
    queue = MachineHarness(QueueMachine, {"size": 1})
    queue.command(1, "put", b"a")
    with pytest.raises(folkmoot.LimitExceeded, match=r"^the queue has 1 items, which is its size$"):
        queue.command(1, "put", b"b")


def test_a_custom_message_passes_through():
    error = folkmoot.LimitExceeded("no seats left")
    reword(error, "theatre", "main")
    assert str(error) == "no seats left"
