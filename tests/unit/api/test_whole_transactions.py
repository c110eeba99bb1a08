"""Waits see only a transaction's result, and an oversized write is refused before it is encoded."""

from functools import partial

import anyio
import pytest

import folkmoot


def counter(cluster):
    one = cluster.counter("c")
    return one.set, lambda value: one.wait_for(at_least=value, at_most=value)


def key(cluster):
    one = cluster.map("m")
    return partial(one.set, "k"), lambda value: one.wait_for("k", equals=value)


def counted_key(cluster):
    one = cluster.counter_map("m")
    return partial(one.set, "k"), lambda value: one.wait_for("k", equals=value)


def value(cluster):
    one = cluster.value("v")
    return one.set, lambda value: one.wait_for(equals=value)


async def is_woken(wait, write):
    woken = anyio.Event()

    async def waiter():
        await wait()
        woken.set()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(waiter)
        await anyio.sleep(1)
        await write()
        await anyio.sleep(1)
        tasks.cancel_scope.cancel()
    return woken.is_set()


@pytest.mark.parametrize("primitive", [counter, key, counted_key, value])
@pytest.mark.parametrize("values", [(7, 3), (3, 7), (7, 7), (7, 3, 7), (3, 7, 3)], ids=str)
async def test_a_wait_sees_only_the_result(primitive, values):
    async with folkmoot.open("memory://") as cluster:
        write, wait_for = primitive(cluster)

        async def commit():
            async with cluster.transaction() as t:
                for one in values:
                    t.do(write, one)
                    t.do(cluster.counter("other").add, 1)

        assert await is_woken(partial(wait_for, 7), commit) == (values[-1] == 7)


@pytest.mark.parametrize("primitive", [counter, key])
async def test_a_result_counts_even_if_the_next_write_replaces_it(primitive):
    async with folkmoot.open("memory://") as cluster:
        write, wait_for = primitive(cluster)

        async def commit():
            async with cluster.transaction() as t:
                t.do(write, 3)
                t.do(write, 7)
                t.do(write, 7)

        async def both():
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(commit)
                tasks.start_soon(write, 9)

        assert await is_woken(partial(wait_for, 7), both)


@pytest.mark.parametrize(
    ("then", "stays"),
    [
        (lambda t, table: t.do(table.delete, "k"), False),
        (lambda t, table: t.do(table.set, "other", 1), True),
        (lambda t, table: t.do(table.touch, "k", 60), True),
    ],
)
async def test_a_wait_for_a_key_of_set_many(then, stays):
    async with folkmoot.open("memory://") as cluster:
        table = cluster.map("m")

        async def commit():
            async with cluster.transaction() as t:
                t.do(table.set_many, {"j": 1, "k": 2})
                then(t, table)

        assert await is_woken(partial(table.wait_for, "k"), commit) == stays


async def test_a_watch_still_sees_each_operation():
    async with folkmoot.open("memory://") as cluster, cluster.map("m").watch() as changes:
        async with cluster.transaction() as t:
            t.do(cluster.map("m").set, "k", 1)
            t.do(cluster.map("m").set_many, {"k": 2})
            t.do(cluster.map("m").set, "k", 3)
        seen = [await anext(changes) for _ in range(3)]
        assert [(one.old, one.value) for one in seen] == [(None, 1), (1, 2), (2, 3)]


async def test_the_operation_beyond_the_limit_raises_and_nothing_is_applied():
    async with folkmoot.open("memory://") as cluster:
        total = cluster.counter("total")
        with pytest.raises(folkmoot.UsageError, match="100 operations"):  # noqa: PT012
            async with cluster.transaction() as t:
                for _ in range(100):
                    t.do(total.add, 1)
                with pytest.raises(folkmoot.UsageError, match="100 operations"):
                    t.do(total.add, 1)
        assert await total.get() == 0


async def test_set_many_stops_encoding_once_it_is_too_large():
    class Counting:
        calls = 0
        decode = bytes

        def encode(self, value):
            self.calls += 1
            return value

    async with folkmoot.open("memory://") as cluster:
        await cluster.wait_ready()
        table = cluster.map("m", codec=(codec := Counting()))
        with pytest.raises(folkmoot.TooLarge, match="several parts"):
            await table.set_many({str(number): bytes(100_000) for number in range(100)})
        assert codec.calls == 11
