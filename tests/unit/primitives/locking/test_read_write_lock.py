"""The lock for readers and writers: real clients, a real node, no time passing."""

# ruff: noqa: PT012  # what is raised here is raised by a statement with a body

from __future__ import annotations

import anyio
import pytest

import folkmoot
from folkmoot.client.client import Client
from folkmoot.core.errors import LockLost, LockTimeout, UsageError
from folkmoot.primitives.locking.read_write_lock import ReadWriteLock
from tests.support.primitives.rig import kept


def lock(client: Client) -> ReadWriteLock:
    return ReadWriteLock(kept(client.resource("l", "read_write_lock")))


async def test_many_read_or_one_writes(rigged) -> None:
    clients = [await rigged.client(name) for name in "abc"]
    reading = writing = most = 0

    async def work(number: int) -> None:
        nonlocal reading, writing, most
        mine = lock(clients[number % 3])
        if number % 4 == 3:
            async with mine.write():
                writing += 1
                assert (reading, writing) == (0, 1)
                await rigged.settle()
                writing -= 1
        else:
            async with mine.read():
                reading += 1
                assert not writing
                most = max(most, reading)
                await rigged.settle()
                reading -= 1

    async with anyio.create_task_group() as tasks:
        for number in range(12):
            tasks.start_soon(work, number)
    assert most >= 3


async def test_a_writer_goes_on_as_a_reader(rigged) -> None:
    a, b = await rigged.client("a"), await rigged.client("b")
    async with lock(a).write(label="rebuild") as held:
        with pytest.raises(LockTimeout):
            await lock(b).acquire_read(timeout=0)
        assert (await lock(b).describe()).holders[0].label == "rebuild"
        await lock(a).downgrade()
        async with lock(b).read() as other:
            assert other.token > held.token
            held.check()
        with pytest.raises(LockTimeout):
            await lock(b).acquire_write(timeout=0)


async def test_a_reader_that_requests_the_write_lock_gets_usage_error(rigged) -> None:
    mine = lock(await rigged.client())
    async with mine.read():
        with pytest.raises(UsageError, match="would wait for itself"):
            await mine.acquire_write()


async def test_a_reader_that_stays_too_long_is_cancelled_and_a_writer_has_it_then(rigged) -> None:
    a, b = await rigged.client("a"), await rigged.client("b")
    order = []

    async def read() -> None:
        with pytest.raises(LockLost) as info:
            async with lock(a).read(ttl=60):
                order.append("reads")
                try:
                    await anyio.sleep_forever()
                finally:
                    order.append("has read")
        assert info.value.cause == "ttl"

    async def write() -> None:
        async with lock(b).write():
            order.append("writes")

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(read)
        await rigged.settle()
        tasks.start_soon(write)
        await rigged.settle()
        rigged.server.advance(30_000)
        await rigged.settle()
        assert order == ["reads"]
        rigged.server.advance(30_001)
    assert order == ["reads", "has read", "writes"]


async def test_a_read_lock_taken_without_waiting_also_forbids_the_write_lock(rigged) -> None:
    mine = lock(await rigged.client())
    first = await mine.acquire_read()
    async with mine.read(timeout=0):
        await first.release()
        with pytest.raises(UsageError, match="would wait for itself"):
            await mine.acquire_write()


@pytest.mark.slow
async def test_tokens_go_on_rising_behind_a_deletion() -> None:
    """Many are granted in one entry, so their tokens are ahead of the log."""
    tokens: list[int] = []
    async with folkmoot.open("memory://", config=folkmoot.ClientConfig(outbox_max=50)) as cluster:
        lock = cluster.read_write_lock("doc")

        async def read() -> None:
            tokens.append((await lock.acquire_read()).token)

        writer = await lock.acquire_write()
        async with anyio.create_task_group() as tasks:
            for count in range(1, 301):
                tasks.start_soon(read)
                while (await lock.describe()).waiting < count:
                    pass
            await writer.release()
        assert await cluster.delete("doc")
        assert (await cluster.read_write_lock("doc").acquire_write()).token > max(tokens)
