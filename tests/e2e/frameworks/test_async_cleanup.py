"""After an orderly stop, asyncio's libraries clean up as they do under `asyncio.timeout`."""

import asyncio
import sys
from contextlib import asynccontextmanager
from functools import partial
from subprocess import PIPE

import asyncpg
import psycopg
import pytest
from sqlalchemy import text
from sqlalchemy.ext.asyncio import create_async_engine

import folkmoot
from tests.support import databases

LIMIT_S = 0.3
SLOW = "SELECT pg_sleep(30)"


@pytest.fixture(scope="module")
def url():
    with databases.postgresql() as server:
        yield str(server.url.set(drivername="postgresql"))


@asynccontextmanager
async def with_sqlalchemy(url):
    engine = create_async_engine(url.replace(":", "+asyncpg:", 1), pool_size=1, max_overflow=0)

    async def execute(query):
        async with engine.begin() as connection:
            await connection.execute(text(query))

    yield execute
    await engine.dispose()


@asynccontextmanager
async def with_connection(connect, url):
    connection = await connect(url)

    async def execute(query):
        async with connection.transaction():
            await connection.execute(query)

    yield execute
    await connection.close()


DRIVERS = {
    "sqlalchemy": with_sqlalchemy,
    "asyncpg": partial(with_connection, asyncpg.connect),
    "psycopg": partial(with_connection, psycopg.AsyncConnection.connect),
}


async def timeout(cluster, work):
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(LIMIT_S):
            await work()


async def lock_ttl(cluster, work):
    with pytest.raises(folkmoot.LockLost):
        async with cluster.lock("x").hold(ttl=LIMIT_S):
            await work()


async def job_ttl(cluster, work):
    async def job(_):
        began.set()
        await work()

    began = asyncio.Event()
    await cluster.queue("x").put(1)
    async with cluster.queue("x").worker(job, ttl=LIMIT_S):
        await began.wait()


async def campaign_close(cluster, work):
    async def lead(_):
        await work()

    async with cluster.election("x").campaign(on_elected=lead) as campaign:
        await campaign.wait_elected()
        await asyncio.sleep(LIMIT_S)


async def loss_with_a_task_group(cluster, work):
    """The manual's remedy for a real loss."""
    with pytest.raises(folkmoot.LockLost):  # noqa: PT012
        async with cluster.lock("x"), asyncio.TaskGroup() as tasks:
            tasks.create_task(work())
            await asyncio.sleep(LIMIT_S)
            await cluster.lock("x").break_lock()


each_stop = pytest.mark.parametrize(
    "stop", [timeout, lock_ttl, job_ttl, campaign_close, loss_with_a_task_group]
)


@each_stop
@pytest.mark.parametrize("driver", DRIVERS)
def test_a_driver_cancels_its_query_and_stays_usable(url, driver, stop):
    query = f"{SLOW} AS {driver}_{stop.__name__}"

    async def main():
        async with folkmoot.open("memory://") as cluster, DRIVERS[driver](url) as execute:
            await execute("SELECT 1")
            await stop(cluster, partial(execute, query))
            await asyncio.wait_for(execute("SELECT 1"), 10)
            async with await psycopg.AsyncConnection.connect(url) as observer:
                running = "SELECT pid FROM pg_stat_activity WHERE state = 'active' AND query = %s"
                assert await (await observer.execute(running, [query])).fetchall() == []

    asyncio.run(main())


@each_stop
def test_a_subprocess_is_ended_and_awaited(stop):
    async def main():
        child = await asyncio.create_subprocess_exec(sys.executable, "-c", "input()", stdin=PIPE)
        codes = []

        async def work():
            try:
                await child.wait()
            finally:
                child.terminate()
                codes.append(await child.wait())

        async with folkmoot.open("memory://") as cluster:
            await stop(cluster, work)
            assert len(codes) == 1

    asyncio.run(main())
