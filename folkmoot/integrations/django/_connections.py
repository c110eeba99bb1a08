"""Recycles Django's database connections around each job, campaign function and callback.

Django closes broken and expired database connections when a request starts and ends. A thread that
serves no requests would keep a dropped connection forever, and never return one to the pool.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from contextvars import Context
from typing import TYPE_CHECKING, TypeVar
from weakref import WeakKeyDictionary

from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connections
from django.db.backends.signals import connection_created

from folkmoot.client import call_hook
from folkmoot.integrations._django_caches import create_caches
from folkmoot.runtime.backend import running_backend
from folkmoot.runtime.loggers import client as logger
from folkmoot.sync.runtime.thread import is_in_loop

if TYPE_CHECKING:
    from django.db.backends.base.base import BaseDatabaseWrapper as Connection

R = TypeVar("R")

_opened: WeakKeyDictionary[Connection, None] = WeakKeyDictionary()
"""The connections of all threads."""


class _ConnectionHook(call_hook.CallHook):
    def call(self, function: Callable[..., R], *args: object) -> R:
        """Recycle this thread's connections, except those in a transaction of the caller."""
        if not _is_enabled():
            return function(*args)
        process, in_use = os.getpid(), set(filter(_has_manual_transaction, _of_this_thread()))
        _recycle(_of_this_thread() - in_use)
        try:
            return function(*args)
        finally:
            if os.getpid() == process:  # a forked child would close its parent's connections
                _recycle(_of_this_thread() - in_use)

    async def prepare(self) -> None:
        """Recycle the connections of async ORM calls, but only after an error.

        All tasks share those connections, so closing a working one could end another's iteration.
        """
        if is_in_loop():  # the function runs in a thread, through `call`
            return
        opened = filter(None, (reference() for reference in _opened.keyrefs()))
        if any(map(_has_failed, opened)) and _is_enabled() and running_backend() == "asyncio":
            await sync_to_async(lambda: _recycle(filter(_has_failed, _of_this_thread())))()

    def job_context(self) -> Context:
        """Create the cache back ends before the context is copied, so that jobs reuse them."""
        if not is_in_loop():
            create_caches()
        return super().job_context()


def install() -> None:
    """Begin to handle connections in this process. Idempotent."""
    connection_created.connect(_note_opened)
    call_hook.current = _ConnectionHook()


def _note_opened(connection: Connection, **_: object) -> None:
    _opened[connection] = None


def _is_enabled() -> bool:
    return settings.configured and getattr(settings, "FOLKMOOT_CLOSE_OLD_CONNECTIONS", True)


def _of_this_thread() -> set[Connection]:
    return {one for one in connections.all(initialized_only=True) if one.connection is not None}


def _has_manual_transaction(connection: Connection) -> bool:
    return connection.settings_dict["AUTOCOMMIT"] and not connection.autocommit


def _has_failed(connection: Connection) -> bool:
    return connection.errors_occurred and connection.connection is not None


def _recycle(found: Iterable[Connection]) -> None:
    for connection in found:
        try:
            if not connection.in_atomic_block:
                connection.close_if_unusable_or_obsolete()
        except Exception as error:  # noqa: BLE001 - raising would repeat a job that has committed
            logger.warning(
                "cannot close the connection to database %r: %r", connection.alias, error
            )
