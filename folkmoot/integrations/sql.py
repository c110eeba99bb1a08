"""Fencing for databases: one row per lock refuses the smaller tokens, in the transaction that it
protects.

    with cluster.lock("account/7") as held, connection:
        fence(connection, "account/7", held)
        connection.execute("UPDATE accounts SET balance = balance - 10 WHERE id = 7")

A check before the transaction would protect nothing: the process may stand still between the two.
Here the row is locked until the transaction ends, so the next holder of the lock waits for it, and
a transaction that comes too late finds a greater token and raises Fenced.

`connection` is one of Python's DB-API (sqlite3, psycopg, mysqlclient, ...), Django's, or a
Connection or Session of SQLAlchemy; with AsyncSession, `await session.run_sync(fence, name, held)`.
The table is made once, by `create_table` or a migration of your own.
"""

from __future__ import annotations

import inspect
import sys
from types import ModuleType
from typing import Any

from folkmoot.core.client.resource import Fence
from folkmoot.core.errors import Fenced, UsageError
from folkmoot.integrations.fencing import token_of

TABLE = (
    "CREATE TABLE folkmoot_fences "
    "(name VARCHAR(255) PRIMARY KEY, token BIGINT NOT NULL, writes BIGINT NOT NULL)"
)
"""For a migration."""
_RAISE = (  # MySQL counts the rows that are different afterwards: so `writes` is
    "UPDATE folkmoot_fences SET token = {}, writes = writes + 1 WHERE name = {} AND token <= {}"
)
_BEGIN = (
    "INSERT INTO folkmoot_fences (name, token, writes) SELECT {}, {}, 1 "
    "WHERE NOT EXISTS (SELECT 1 FROM folkmoot_fences WHERE name = {})"
)
_MARKS = {"qmark": "?", "format": "%s", "pyformat": "%s"}


def create_table(connection: Any) -> None:
    """Make the table of the tokens."""
    _execute(connection, TABLE)


def fence(connection: Any, name: str, grant: Fence | int) -> None:
    """Let this transaction write only if no greater token has, under this name.

    `grant` is what is held, or its token. Raises Fenced, and nothing of the transaction may be
    committed then: roll it back, as `with connection:` does. Raises UsageError where there is no
    transaction, since the row would protect nothing, or where the driver does not say.
    """
    token = token_of(grant)
    update, insert = (_RAISE, token, name, token), (_BEGIN, name, token, name)
    for statement in (update, insert, update):  # again: a smaller token may have just made the row
        rows = _execute(connection, *statement)
        if rows < 0:
            raise _unknown_driver(connection, "how many rows a statement has changed")
        if rows:
            break
    else:
        raise Fenced(f"{name!r}: a greater token than {token} has written here")
    if not _is_in_transaction(_unwrapped(connection)):
        raise UsageError(
            f"{name!r}: {connection!r} commits each statement by itself: fence() protects what is "
            "in one transaction with it (Django: transaction.atomic())"
        )


def _execute(connection: Any, statement: str, *values: object) -> int:
    """Execute a statement with a value for each `{}`; return how many rows it has changed."""
    if inspect.iscoroutinefunction(getattr(connection, "commit", None) or connection.close):
        raise UsageError(
            f"{connection!r} has to be awaited: use SQLAlchemy's AsyncSession, as in "
            "`await session.run_sync(sql.fence, name, held)`"
        )
    if _is_sqlalchemy(connection):
        from sqlalchemy import text

        # A name for each place: PostgreSQL would deduce two types for one that is used twice.
        named = {f"value{place}": value for place, value in enumerate(values)}
        statement = statement.format(*(f":{name}" for name in named))
        return int(connection.execute(text(statement), named).rowcount)
    styles = (getattr(module, "paramstyle", None) for module in _libraries(connection))
    mark = _MARKS.get(next(filter(None, styles), "format"))  # Django's say nothing
    if mark is None:
        raise UsageError(f"{connection!r} is not known here: use it through SQLAlchemy")
    cursor = connection.cursor()
    cursor.execute(statement.replace("{}", mark), values)
    return int(cursor.rowcount)


def _unwrapped(connection: Any) -> Any:
    """Return the driver's own connection behind one of SQLAlchemy."""
    if not _is_sqlalchemy(connection):
        return connection
    pooled = connection.connection
    pooled = pooled().connection if callable(pooled) else pooled  # a Session; a Connection
    return pooled.driver_connection


def _is_in_transaction(connection: Any) -> bool:
    """Whether what has just been executed can still be rolled back."""
    if hasattr(connection, "in_atomic_block"):  # Django
        return bool(connection.in_atomic_block or not connection.get_autocommit())
    if hasattr(connection, "in_transaction"):  # sqlite3, aiosqlite, MySQL Connector
        return bool(connection.in_transaction)
    if hasattr(connection, "is_in_transaction"):  # asyncpg
        return bool(connection.is_in_transaction())
    if hasattr(getattr(connection, "info", None), "transaction_status"):  # psycopg, psycopg2
        return bool(connection.info.transaction_status)
    if hasattr(connection, "get_autocommit"):  # PyMySQL, mysqlclient, aiomysql
        return not connection.get_autocommit()
    if isinstance(getattr(connection, "autocommit", None), int):  # PEP 249; pg8000
        return not connection.autocommit
    raise _unknown_driver(connection, "whether it is in a transaction")


def _unknown_driver(connection: Any, what: str) -> UsageError:
    return UsageError(
        f"{connection!r} does not say {what}, so fence() might protect nothing: give it the "
        "connection of a driver that docs/fencing.md lists"
    )


def _is_sqlalchemy(connection: Any) -> bool:
    return any(module.__name__ == "sqlalchemy" for module in _libraries(connection))


def _libraries(connection: Any) -> list[ModuleType]:
    """Return where its class comes from, and those that this one is derived from."""
    return [sys.modules[kind.__module__.partition(".")[0]] for kind in type(connection).__mro__]
