"""Fenced database transactions.

    with cluster.lock("account/7") as held, connection:  # sqlite3, psycopg: `with` commits
        fence(connection, "account/7", held)
        connection.execute("UPDATE accounts SET balance = balance - 10 WHERE id = 7")

One row per lock stores the highest token. The row stays locked until the transaction ends, so the
next holder waits for the commit, and a stale holder raises `Fenced`. A check outside the
transaction would be unsafe, because the process can pause after it.

Create the table once, with `create_table()` or a migration. With PyMySQL and pg8000, call
`connection.commit()` yourself, because their `with` only closes the connection.
"""

from __future__ import annotations

import inspect
import sys
from contextlib import suppress
from typing import Any

from folkmoot import ConditionFailed, Fenced, UsageError
from folkmoot.client.resource import Fence
from folkmoot.integrations.fencing import token_of

TABLE = (
    "CREATE TABLE folkmoot_fences "
    "(name VARCHAR(512) /*! CHARACTER SET utf8mb4 COLLATE utf8mb4_bin */ PRIMARY KEY, "
    "token BIGINT NOT NULL, writes BIGINT NOT NULL) /*! ENGINE=InnoDB */"
)
"""The DDL for a migration. The comments make MySQL's table case-sensitive and transactional."""
# MySQL's row count excludes unchanged rows. Incrementing `writes` makes the row count even if its
# token stays the same.
_UPDATE = (
    "UPDATE folkmoot_fences SET token = {}, writes = writes + 1 WHERE name = {} AND token <= {}"
)
_INSERT = (
    "INSERT INTO folkmoot_fences (name, token, writes) SELECT {}, {}, 1 "
    "WHERE NOT EXISTS (SELECT 1 FROM folkmoot_fences WHERE name = {})"
)
_INSERT_ON_MYSQL = (
    "INSERT INTO folkmoot_fences (name, token, writes) VALUES ({}, {}, 0) "
    "ON DUPLICATE KEY UPDATE writes = writes"
)
_WRITES = "SELECT writes FROM folkmoot_fences WHERE name = {} AND token <= {}"
_UNFIT_ON_MYSQL = (
    "SELECT 1 FROM information_schema.tables "
    "WHERE table_schema = DATABASE() AND table_name = 'folkmoot_fences' "
    "AND engine IN (SELECT engine FROM information_schema.engines WHERE transactions = 'NO') "
    "UNION ALL SELECT 1 FROM information_schema.columns "
    "WHERE table_schema = DATABASE() AND table_name = 'folkmoot_fences' "
    "AND column_name = 'name' AND RIGHT(collation_name, 3) = '_ci'"
)
"""Returns a row if the table locks no rows, or gives names that differ in case the same row."""
_REPAIR_ON_MYSQL = (
    "ALTER TABLE folkmoot_fences "
    "MODIFY name VARCHAR(512) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin, ENGINE=InnoDB"
)
_GREATEST = "SELECT token FROM folkmoot_fences WHERE name = {}"
_MYSQL = frozenset({"mysql", "mariadb", "pymysql", "MySQLdb"})
"""The dialect and driver names that identify MySQL or MariaDB."""
_NOT_MYSQL = frozenset({"sqlite3", "psycopg", "psycopg2", "pg8000"})
_ROW_ON_MYSQL = "SELECT 1 FROM (SELECT 1 AS one) probe WHERE 1 = 0 /*! + 1 */"
"""A query that detects MySQL: only MySQL executes the comment, and so returns a row."""
_MYSQL_IN_TRANSACTION = 1
"""The "in transaction" bit of the status flags in each MySQL response."""
_MARKS = {"qmark": "?", "format": "%s", "pyformat": "%s"}


def create_table(connection: Any) -> None:
    """Create the `folkmoot_fences` table.

    Args:
        connection: Any connection that `fence()` accepts.
    """
    _execute(_connection_of(connection), TABLE)


def fence(connection: Any, name: str, grant: Fence | int) -> None:
    """Check and record a fencing token in the current transaction.

    Call it first, because earlier reads are not protected. The protection can end with a savepoint,
    so it is refused inside `begin_nested()` or a nested `atomic()`, except for those of Django's
    `TestCase` and of a joined test session. It cannot see a savepoint made in SQL or by the driver.

    Given a SQLAlchemy `Session`, it also flushes changes to the session's persistent objects and
    reloads them. That makes it safe with `expire_on_commit=False`, and takes up to one query per
    loaded object and relationship.

    **Load filtered relationships after the last fence.** If the reload would drop an `and_()`
    filter, the fence is refused. `contains_eager()` leaves no trace of its filter, so such a
    collection gets all its rows, as after `session.refresh()`.

    For a `Session` with several binds, pass
    `session.connection(bind_arguments={"mapper": Account})`. A connection gives no access to the
    session's cached objects, so use a new session under each lock in that case.

    It rejects a connection in autocommit mode, an async connection that is passed directly, and an
    unknown driver without an `autocommit` attribute (PEP 249).

    On MySQL and MariaDB, names that differ only in trailing spaces share a row, and fencing a known
    name takes five statements instead of one.

    Args:
        connection: A DB-API or Django connection, or a SQLAlchemy `Connection` or `Session`. For
            an `AsyncSession`, use `await session.run_sync(fence, name, held)`.
        name: The name of the fence row, normally that of the lock.
        grant: A held lock or term, or its fencing token.

    Raises:
        Fenced: A higher token has fenced this name. Roll back, as `with connection:` does.
        ConditionFailed: On MySQL, an earlier read hides the last holder's writes. Roll back and
            retry.
        UsageError: No transaction is open, a savepoint is, the driver or the table is unsupported,
            or an argument is invalid.
    """
    if not isinstance(name, str):
        raise UsageError(f"{name!r} is no name: give that of the lock, as a text")
    token = token_of(grant)
    target = _connection_of(connection)
    if _is_in_savepoint(target):
        raise UsageError(
            f"{name!r}: a fence can end with its savepoint, before the transaction does: call "
            "fence() before begin_nested() or a nested atomic(), or use a transaction of its own"
        )
    _check_token(target, name, token)
    if _is_session(connection):
        from folkmoot.integrations._orm import reload_objects

        reload_objects(connection)


def _is_in_savepoint(connection: Any) -> bool:
    """Whether the application has a savepoint open, as far as SQLAlchemy or Django knows."""
    if _is_sqlalchemy(connection):
        if not connection.in_nested_transaction():
            return False
        from folkmoot.integrations._orm import is_session_transaction

        return not is_session_transaction(connection.get_nested_transaction())
    # In a Django TestCase, the application's outermost block stands for its transaction.
    blocks = connection.atomic_blocks if hasattr(connection, "in_atomic_block") else ()
    own = [block for block in blocks if not block._from_testcase]  # noqa: SLF001
    return any(block.savepoint for block in own[1:])


def _check_token(connection: Any, name: str, token: int) -> None:
    if _is_mysql(connection):
        _lock_on_mysql(connection, name, token)
    update, insert = (_UPDATE, token, name, token), (_INSERT, name, token, name)
    # The update is repeated in case a holder with a lower token has just inserted the row.
    for statement in (update, insert, update):
        rows = _execute(connection, *statement).rowcount
        if rows < 0:
            raise _unknown_driver(connection, "how many rows a statement has changed")
        if rows:
            break
    else:
        raise _fenced_error(connection, name, token)
    if not _is_in_transaction(connection):
        raise UsageError(
            f"{name!r}: {connection!r} commits each statement by itself: fence() protects what is "
            "in one transaction with it (Django: transaction.atomic())"
        )


def _fenced_error(connection: Any, name: str, token: int) -> Fenced:
    latest = f"{_GREATEST} FOR UPDATE" if _is_mysql(connection) else _GREATEST
    greater = "a greater token"
    # The token only improves the message, and a custom row factory may break this lookup.
    with suppress(Exception):
        greater = f"token {_execute(connection, latest, name).fetchall()[0][0]:d}"
    return Fenced(
        f"{name!r}: {greater} has written here, above {token}: roll back. If each new holder is "
        "refused, the row is from another lock or cluster: see docs/fencing.md"
    )


def _lock_on_mysql(connection: Any, name: str, token: int) -> None:
    """Lock the row, and make sure that this transaction sees what the last holder has written."""
    # Insert first: an UPDATE that finds no row takes a gap lock, which blocks neighbouring names.
    _execute(connection, _INSERT_ON_MYSQL, name, token)
    # Under REPEATABLE READ, plain reads use the snapshot from the transaction's first read. If a
    # locking read returns something else, that snapshot is stale.
    latest = _execute(connection, f"{_WRITES} FOR UPDATE", name, token).fetchall()
    if latest and latest != _execute(connection, _WRITES, name, token).fetchall():
        raise ConditionFailed(
            f"{name!r}: this transaction began to read before the last holder committed, and "
            "would not see its writes: roll back, take all locks, and call fence() first"
        )
    # Not earlier: on MySQL, this read would fix the snapshot before the row is locked.
    if _execute(connection, _UNFIT_ON_MYSQL).fetchall():
        raise UsageError(
            f"{name!r}: the table folkmoot_fences has no transactions or ignores the case of "
            f"names. Stop all writers, including paused ones, and run: {_REPAIR_ON_MYSQL}"
        )


def _connection_of(connection: Any) -> Any:
    """Return the one connection that statements go to. Raises UsageError if it is an async one."""
    connection = getattr(connection, "driver_connection", connection)  # `engine.raw_connection()`
    if not hasattr(connection, "commit") and not hasattr(connection, "close"):
        given = type(connection).__name__  # a connection string may have a password
        raise UsageError(f"this {given} is not a connection: pass one, such as engine.begin()'s")
    if inspect.iscoroutinefunction(getattr(connection, "commit", None) or connection.close):
        raise UsageError(
            f"{connection!r} has to be awaited: use SQLAlchemy's AsyncSession, as in "
            "`await session.run_sync(sql.fence, name, held)`"
        )
    if _is_session(connection):
        from sqlalchemy import text

        # A Session may choose its database by the statement.
        return connection.connection(bind_arguments={"clause": text(_UPDATE)})
    return connection


def _execute(connection: Any, statement: str, *values: object) -> Any:
    """Execute a statement with a value for each `{}`; return its cursor."""
    if _is_sqlalchemy(connection):
        from sqlalchemy import text

        # Give each placeholder its own name. PostgreSQL could infer conflicting types for a
        # parameter that is used twice.
        named = {f"value{place}": value for place, value in enumerate(values)}
        statement = statement.format(*(f":{name}" for name in named))
        return connection.execute(text(statement), named)
    styles = (getattr(sys.modules.get(one), "paramstyle", None) for one in _libraries(connection))
    mark = _MARKS.get(next(filter(None, styles), "format"))  # Django has no `paramstyle`
    if mark is None:
        raise UsageError(f"{connection!r} is not known here: use it through SQLAlchemy")
    cursor = connection.cursor()
    cursor.execute(statement.replace("{}", mark), values)
    return cursor


def _is_in_transaction(connection: Any) -> bool:
    """Whether what has just been executed can still be rolled back."""
    if _is_sqlalchemy(connection):  # only the driver knows of autocommit
        connection = connection.connection.driver_connection
    if hasattr(connection, "in_atomic_block"):  # Django
        return bool(connection.in_atomic_block or not connection.get_autocommit())
    for name in ("in_transaction", "is_in_transaction"):  # sqlite3, MySQL Connector; asyncpg
        found = getattr(connection, name, None)
        if isinstance(answer := found() if callable(found) else found, int):
            return bool(answer)
    if hasattr(getattr(connection, "info", None), "transaction_status"):  # psycopg, psycopg2
        return bool(connection.info.transaction_status)
    if hasattr(connection, "get_autocommit"):  # PyMySQL, mysqlclient, aiomysql
        was_begun = getattr(connection, "server_status", 0) & _MYSQL_IN_TRANSACTION
        return bool(was_begun or not connection.get_autocommit())
    if isinstance(getattr(connection, "autocommit", None), int):  # PEP 249; pg8000
        return not connection.autocommit
    raise _unknown_driver(connection, "whether it is in a transaction")


def _unknown_driver(connection: Any, what: str) -> UsageError:
    return UsageError(
        f"{connection!r} does not say {what}, so fence() might protect nothing: give it the "
        "connection of a driver that docs/fencing.md lists"
    )


def _is_sqlalchemy(connection: Any) -> bool:
    return "sqlalchemy" in _libraries(connection)


def _is_session(connection: Any) -> bool:
    return _is_sqlalchemy(connection) and hasattr(connection, "identity_map")


def _is_mysql(connection: Any) -> bool:
    if _is_sqlalchemy(connection):
        return connection.dialect.name in _MYSQL
    if hasattr(connection, "vendor"):  # Django
        return connection.vendor in _MYSQL
    for library in _libraries(connection):
        if library in _MYSQL or library in _NOT_MYSQL:
            return library in _MYSQL
    return bool(_execute(connection, _ROW_ON_MYSQL).fetchall())  # a wrapper may hide any driver


def _libraries(connection: Any) -> list[str]:
    """Return the top-level package names of the connection's class and its base classes."""
    kinds = connection.__class__.__mro__  # unlike `type()`, this sees through proxy objects
    return [kind.__module__.partition(".")[0] for kind in kinds]
