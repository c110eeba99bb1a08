"""Fencing on real PostgreSQL, MariaDB and SQLite, by each of their common drivers.

Reproduces fences that worked with sqlite3 only: others failed, or let a stale holder write.
"""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg
import pytest
from sqlalchemy import URL, NullPool, create_engine, event, make_url, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from werkzeug.local import LocalProxy

import folkmoot
from folkmoot.integrations import sql
from tests.support import databases

DRIVERS = (
    *("postgresql+psycopg", "postgresql+psycopg2", "postgresql+pg8000"),
    *("mysql+pymysql", "sqlite+pysqlite"),
)
ASYNC_DRIVERS = (
    *("postgresql+psycopg", "postgresql+asyncpg"),
    *("mysql+aiomysql", "sqlite+aiosqlite"),
)
Work = Callable[[Any], object]
Transact = Callable[..., None]
"""Do some work in a transaction at a URL, and commit. Keywords are those of `create_engine`."""


@pytest.fixture(scope="module")
def postgresql() -> Iterator[URL]:
    with databases.postgresql() as server:
        yield server.url


@pytest.fixture(scope="module")
def mysql() -> Iterator[URL]:
    with databases.mariadb() as server:
        yield server.url


@pytest.fixture
def sqlite(tmp_path: Path) -> URL:
    return make_url(f"sqlite:///{tmp_path}/db")


@pytest.fixture
def url(driver: str, request: pytest.FixtureRequest) -> URL:
    """Where this driver finds a database without the table."""
    found: URL = request.getfixturevalue(driver.partition("+")[0])
    by_connection(found, lambda one: one.execute(text("DROP TABLE IF EXISTS folkmoot_fences")))
    return found.set(drivername=driver)


def by_connection(url: URL, work: Work, **options: Any) -> None:
    with create_engine(url, poolclass=NullPool, **options).begin() as connection:
        work(connection)


def by_session(url: URL, work: Work, **options: Any) -> None:
    with Session(create_engine(url, poolclass=NullPool, **options)) as session, session.begin():
        work(session)


def by_dbapi(url: URL, work: Work, **options: Any) -> None:
    by_pool(url, lambda pooled: work(pooled.dbapi_connection), **options)


def by_wrapper(url: URL, work: Work, **options: Any) -> None:
    """As tracing has one: its class says nothing of the database."""

    def wrap(connection: Any) -> object:
        return type("Wrapper", (), {"__getattr__": lambda _, name: getattr(connection, name)})()

    by_dbapi(url, lambda connection: work(wrap(connection)), **options)


def by_proxy(url: URL, work: Work, **options: Any) -> None:
    by_dbapi(url, lambda connection: work(LocalProxy(lambda: connection)), **options)


def by_pool(url: URL, work: Work, **options: Any) -> None:
    with closing(create_engine(url, poolclass=NullPool, **options).raw_connection()) as pooled:
        work(pooled)
        pooled.commit()


def by_async_session(url: URL, work: Work, **options: Any) -> None:
    async def main() -> None:
        engine = create_async_engine(url, poolclass=NullPool, **options)
        async with AsyncSession(engine) as session, session.begin():
            await session.run_sync(work)

    asyncio.run(main())


def fencing(token: int, name: str = "account") -> Work:
    return lambda connection: sql.fence(connection, name, 2**40 + token)


each_way = pytest.mark.parametrize(
    ("driver", "transact"),
    [(one, way) for one in DRIVERS for way in (by_connection, by_session, by_pool, by_dbapi)]
    + [(one, by_proxy) for one in DRIVERS]
    + [(one, by_wrapper) for one in ("postgresql+psycopg", "mysql+pymysql")]
    + [(one, by_async_session) for one in ASYNC_DRIVERS],
)


@pytest.mark.rotating
@each_way
def test_only_rising_tokens_pass(url: URL, transact: Transact) -> None:
    for work in (sql.create_table, fencing(5), fencing(5), fencing(9), fencing(1, "another")):
        transact(url, work)
    with pytest.raises(folkmoot.Fenced):
        transact(url, fencing(5))


@pytest.mark.rotating
@each_way
def test_autocommit_is_refused(url: URL, transact: Transact) -> None:
    transact(url, sql.create_table)
    with pytest.raises(folkmoot.UsageError, match="commits each statement by itself"):
        transact(url, fencing(5), isolation_level="AUTOCOMMIT")


@pytest.mark.parametrize("driver", DRIVERS)
def test_the_next_holder_waits_for_a_transaction_that_has_fenced(url: URL) -> None:
    for work in (sql.create_table, fencing(4)):
        by_connection(url, work)
    with ThreadPoolExecutor() as pool, create_engine(url, poolclass=NullPool).begin() as old:
        fencing(5)(old)
        new = pool.submit(by_connection, url, fencing(9))
        with pytest.raises(TimeoutError):
            new.result(0.3)
    new.result()


@pytest.mark.parametrize("driver", ["postgresql+psycopg2"])
def test_a_row_that_a_smaller_token_has_just_made_refuses_no_greater_one(url: URL) -> None:
    def overtake(_: Any, statement: Any, *more: Any) -> None:
        if str(statement).startswith("INSERT"):
            by_connection(url, fencing(5))

    by_connection(url, sql.create_table)
    with create_engine(url, poolclass=NullPool).begin() as connection:
        event.listen(connection, "before_execute", overtake)
        fencing(9)(connection)
    with pytest.raises(folkmoot.Fenced):
        by_connection(url, fencing(5))


def test_a_connection_that_has_to_be_awaited_is_refused(postgresql: URL) -> None:
    """Its statements would never run, and any token pass."""

    async def main() -> None:
        address = str(postgresql.set(drivername="postgresql"))
        async with await psycopg.AsyncConnection.connect(address) as one, one.transaction():
            for work in (fencing(5), sql.create_table):
                with pytest.raises(folkmoot.UsageError, match="run_sync"):
                    work(one)

    asyncio.run(main())


@pytest.mark.parametrize("driver", DRIVERS)
def test_names_that_look_alike_have_a_row_each(url: URL) -> None:
    by_connection(url, sql.create_table)
    for place, name in enumerate(["rene", "Rene", "rené", "😀", "🎉", "x" * 512, "x" * 511]):
        by_connection(url, fencing(100 - place, name))


@pytest.mark.rotating
@pytest.mark.parametrize("transact", [by_session, by_dbapi])
@pytest.mark.parametrize("driver", ["postgresql+psycopg", "mysql+pymysql"])
def test_a_new_name_does_not_hold_up_another_one(url: URL, transact: Transact) -> None:
    def stand_still(connection: Any) -> None:
        fencing(5, "order/1")(connection)
        transact(url, fencing(6, "order/2"))

    transact(url, sql.create_table)
    transact(url, stand_still)


@pytest.mark.parametrize("driver", ["postgresql+psycopg", "mysql+pymysql", "sqlite+pysqlite"])
def test_a_transaction_may_be_begun_under_autocommit(url: URL) -> None:
    def work(connection: Any) -> None:
        connection.cursor().execute("BEGIN")
        fencing(5)(connection)

    by_dbapi(url, sql.create_table)
    by_dbapi(url, work, isolation_level="AUTOCOMMIT")


@pytest.mark.parametrize("transact", [by_session, by_dbapi, by_proxy, by_wrapper, by_async_session])
@pytest.mark.parametrize("driver", ["mysql+pymysql"])
def test_a_transaction_that_cannot_see_the_last_holder_is_refused(
    url: URL, transact: Transact
) -> None:
    """Reproduces an update that was lost under lock and fence, without any fault."""

    def work(connection: Any) -> None:
        fencing(1, "another")(connection)  # which reads, and so fixes the snapshot
        by_connection(url, fencing(token))
        with pytest.raises(folkmoot.Fenced, match=f"token {2**40 + token} has written"):
            fencing(token - 1)(connection)
        with pytest.raises(folkmoot.ConditionFailed, match="would not see its writes"):
            fencing(token + 1)(connection)

    by_connection(url, sql.create_table)
    own = url.set(drivername="mysql+aiomysql") if transact is by_async_session else url
    for token in (5, 9):  # the row is new; it was there
        transact(own, work)
        transact(own, fencing(token + 1))


@pytest.mark.parametrize("transact", [by_session, by_dbapi])
@pytest.mark.parametrize(
    ("collation", "engine"),
    [("utf8mb4_general_ci", "InnoDB"), ("utf8mb4_bin", "MyISAM"), ("utf8mb4_bin", "Aria")],
)
@pytest.mark.parametrize("driver", ["mysql+pymysql"])
def test_an_unfit_table_is_refused_with_its_repair(
    url: URL, transact: Transact, collation: str, engine: str
) -> None:
    """Release 0.2.0 created the table with the server's defaults."""
    table = (
        "CREATE TABLE folkmoot_fences (name VARCHAR(200) PRIMARY KEY, token BIGINT NOT NULL, "
        f"writes BIGINT NOT NULL) ENGINE={engine} COLLATE={collation}"
    )
    by_connection(url, lambda one: one.execute(text(table)))
    with pytest.raises(folkmoot.UsageError, match="ALTER TABLE") as refused:
        transact(url, fencing(5))
    by_connection(url, lambda one: one.execute(text(str(refused.value).partition("run: ")[2])))
    transact(url, fencing(9))
    transact(url, fencing(5, "Account"))


DJANGO = """
import sys, pymysql, pytest, folkmoot
pymysql.install_as_MySQLdb()
from django.conf import settings
from django.db import connections, transaction
from folkmoot.integrations import sql

one = {"ENGINE": "django.db.backends.mysql", "HOST": "127.0.0.1", "PORT": sys.argv[1]}
one |= {"NAME": "test", "USER": "me", "OPTIONS": {"isolation_level": "repeatable read"}}
settings.configure(DATABASES={"default": one, "other": dict(one)})
with transaction.atomic():
    sql.fence(connections["default"], "a", 1)
    with transaction.atomic("other"):
        sql.fence(connections["other"], "b", 5)
    with pytest.raises(folkmoot.ConditionFailed, match="would not see"):
        sql.fence(connections["default"], "b", 6)
"""


@pytest.mark.parametrize("driver", ["mysql+pymysql"])
def test_mysql_is_recognised_behind_django(url: URL) -> None:
    """In a process of its own, since Django's settings are global."""
    by_connection(url, sql.create_table)
    subprocess.run([sys.executable, "-c", DJANGO, str(url.port)], check=True)
