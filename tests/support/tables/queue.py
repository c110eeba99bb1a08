"""The queue's cases for the table-driven tests that cover every primitive."""

# ruff: noqa: PT012  # the expected errors come from `with` blocks, which span several lines

from random import Random
from typing import Any

import anyio
import pytest

import folkmoot
from folkmoot.primitives.messaging.queue_machine import FATES
from tests.support.tables import Operation, Table


def operations(random: Random, number: int) -> list[Operation]:
    request, value = random.randrange(1, 9), random.choice([b"x", b"y", b"long" * 20])
    delay, key = random.choice([0, 0, 3, 9]), random.choice(["", "", "k", "l"])
    unique = random.choice(["", "u", "v"])
    keeping = random.choice([0, 2, 30]), random.choice([0, 4, 15, 60])
    settings = {random.choice(["size", "attempts", "dead_letters"]): random.choice([2, 6])}
    return [
        *[("put", [value, random.randrange(-1, 2), delay, key])] * 4,
        *[("folkmoot_put", [value, 0, delay, key, unique, random.choice([0, 2, 30])])] * 3,
        *[("folkmoot_put_keeping", [value, 0, delay, key, unique, *keeping])] * 4,
        *[("folkmoot_ack", [number, value, random.choice(["", "", "why"])])] * 2,
        *[("folkmoot_wait_for_job", [request, number])] * 2,
        ("folkmoot_join", [request]),
        ("folkmoot_stop_waiting", [request]),
        ("folkmoot_pause", [random.random() < 0.25]),
        *[("take", [request])] * 4,
        ("take", [request, False]),
        ("folkmoot_take", [request, True, random.choice([1, 20])]),
        *[("ack", [number])] * 2,
        *[("nack", [number, delay, random.random() < 0.5, "why"])] * 4,
        ("withdraw", [request]),
        *[("revoke", [number, random.choice(FATES), "why", delay])] * 2,
        ("retry", [number]),
        ("discard_dead", [number]),
        ("discard", random.choice([[], [number], [number]])),
        ("folkmoot_reset_settings", []) if number % 5 == 1 else ("folkmoot_configure", [settings]),
        ("limit", [random.choice([None, 4, 6]), random.choice([None, 0, 2])]),
    ]


async def use(cluster: Any, other: Any) -> None:
    mine, its = (one.queue("q", str, attempts=2, retry_delay=0.01) for one in (cluster, other))
    with pytest.raises(folkmoot.WouldBlock):
        await mine.get(timeout=0)
    for value in ("a", "b"):
        await its.put(value)
    await its.put("first", priority=1)
    assert [await mine.get() for _ in range(2)] == ["first", "a"]
    for attempt in (1, 2):
        with pytest.raises(ZeroDivisionError):
            async with mine.take(timeout=30) as task:
                assert (task.value, task.attempt) == ("b", attempt)
                raise ZeroDivisionError
    (dead,) = await its.dead()
    assert (dead.value, dead.attempts, dead.reason) == ("b", 2, "ZeroDivisionError()")
    assert await its.retry(dead)
    with pytest.raises(TimeoutError):
        with anyio.fail_after(0.05):
            async with mine.take():
                await anyio.sleep(30)
    assert [one.value for one in await its.next(5)] == ["b"]
    async with mine.take() as task:
        assert (task.attempt, task.id) == (1, dead.id)
        await cluster.map("m").set("done", task.value, fence=task)
    hopeless = await its.put("bad")
    await (await mine.obtain()).fail(is_hopeless=True, reason="no such film")
    assert [(one.id, one.reason) for one in await its.dead()] == [(hopeless, "no such film")]
    assert await its.discard(hopeless) == 1
    await its.limit(attempts=3)
    await its.put("x1", key="x")
    await its.put("x2", key="x")
    async with mine.take() as task:
        with pytest.raises(folkmoot.WouldBlock):
            await its.get(timeout=0)
    assert await its.get(timeout=30) == "x2"

    assert await its.pause()
    once = await mine.put("once", unique="u", expires=600)
    assert await its.put("twice", unique="u") == once
    with pytest.raises(folkmoot.WouldBlock):
        await mine.get(timeout=0)
    assert await its.resume()
    assert await mine.get(timeout=30) == "once"

    async def put_later() -> None:
        await other.queue("q", str, attempts=2).put("later")

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(put_later)
        assert await mine.get(timeout=30) == "later"
    assert await mine.size() == 0

    async def answer() -> None:
        async with mine.take() as task:
            if isinstance(task, folkmoot.Task):
                task.set_result([task.value])
            else:  # the blocking form must not be called in this event loop
                await anyio.to_thread.run_sync(task.set_result, [task.value])

    asked = await its.put("question", keep_result=600)
    with pytest.raises(folkmoot.OperationTimeout):
        await its.result(asked, timeout=0.05)
    with pytest.raises(folkmoot.OperationTimeout):
        await its.join(timeout=0.05)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(answer)
        assert await its.result(asked, timeout=30) == ["question"]
    await its.join(timeout=30)


async def wait(cluster: Any) -> None:
    await cluster.queue("w").get()


TABLE = Table(
    operations=operations,
    frees={
        "folkmoot_pause",
        "take",
        "folkmoot_take",
        "ack",
        "folkmoot_ack",
        "folkmoot_wait_for_job",
        "folkmoot_join",
        "folkmoot_stop_waiting",
        "nack",
        "withdraw",
        "discard",
        "discard_dead",
        "revoke",
    },
    filling=[("put", [b"x"])],
    idle=[
        ("folkmoot_configure", [{}]),
        ("folkmoot_reset_settings", []),
        *(("ack", [1]), ("nack", [1]), ("withdraw", [1]), ("retry", [1]), ("discard", [1])),
        ("discard_dead", [1]),
        ("folkmoot_ack", [1, b"", ""]),
        ("folkmoot_wait_for_job", [1, 1]),
        ("folkmoot_join", [1]),
        ("folkmoot_stop_waiting", [1]),
        ("revoke", [1, "fail"]),
        ("folkmoot_pause", [False]),
        ("take", [0]),
        ("folkmoot_take", [0, False, 9]),
    ],
    acts={"put", "folkmoot_put", "folkmoot_put_keeping", "limit"},
    configs=[{"attempts": 2, "size": 5}, {}],
    use=use,
    wait=wait,
)
