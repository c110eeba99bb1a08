"""Folkmoot for Django.

    INSTALLED_APPS = [..., "folkmoot.integrations.django"]
    FOLKMOOT_URL = "folkmoot://10.0.0.1,10.0.0.2,10.0.0.3"

`cluster()` is the cluster of the settings, for views, tasks and commands alike; and `manage.py
runleader` runs a command on one machine at a time.

    with transaction("account/7"):
        Account.objects.filter(id=7).update(balance=F("balance") - 10)
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from functools import cache, partial, wraps
from typing import Any, ParamSpec, TypeVar

import folkmoot.sync
from folkmoot.core.errors import LockLost, UsageError
from folkmoot.core.types import Duration
from folkmoot.integrations import sql
from folkmoot.sync.grant import finished_answer
from folkmoot.url import configured_url

P = ParamSpec("P")
R = TypeVar("R")


def cluster() -> folkmoot.sync.Cluster:
    """Return the cluster that FOLKMOOT_URL names: in the environment, or else in the settings.

    All threads share it; each worker that is forked has a session of its own.
    """
    return _open(url())


def url() -> str | None:
    """Return where the cluster is. The environment comes first, so that tests have their own."""
    from django.conf import settings

    return os.environ.get("FOLKMOOT_URL") or getattr(settings, "FOLKMOOT_URL", None)


@cache
def _open(url: str | None) -> folkmoot.sync.Cluster:
    return folkmoot.sync.open(configured_url(url, "FOLKMOOT_URL"))


def transaction(
    name: str, *, timeout: Duration | None = None, using: str | None = None
) -> FencedTransaction:
    """Hold a lock around a transaction, which is committed unless a later holder has fenced.

    The table of `folkmoot.integrations.sql` has to be there. Raises as `hold` does, and
    Fenced: all is rolled back then. Raises RuntimeError in another transaction, which would end
    after the lock. The hooks of `on_commit` run after the lock was given back.
    """
    return FencedTransaction(partial(_locked_and_fenced, name, timeout, using))


class FencedTransaction:
    """What `transaction` returns: enter it once, or decorate a function with it."""

    def __init__(
        self, new_block: Callable[[], AbstractContextManager[folkmoot.sync.Grant]]
    ) -> None:
        self._new_block, self._block = new_block, new_block()

    def __enter__(self) -> folkmoot.sync.Grant:
        return self._block.__enter__()

    def __exit__(self, *raised: Any) -> None:
        self._block.__exit__(*raised)

    def __call__(self, function: Callable[P, R]) -> Callable[P, R]:
        """Give each call a transaction. That of a generator or an `async def` raises UsageError."""
        from asgiref.sync import iscoroutinefunction  # it knows class-based views, too

        if iscoroutinefunction(function):
            raise UsageError(
                f"{function!r} is `async def`, and Django's transactions need a thread: decorate a "
                "`def`, and call that through asgiref's `sync_to_async`"
            )

        @wraps(function)
        def call(*args: P.args, **options: P.kwargs) -> R:
            with self._new_block():
                return finished_answer(function, function(*args, **options))

        return call


@contextmanager
def _locked_and_fenced(
    name: str, timeout: Duration | None, using: str | None
) -> Iterator[folkmoot.sync.Grant]:
    from django.db import connections
    from django.db.transaction import atomic, on_commit

    def give_back() -> None:
        with suppress(LockLost):  # it is committed: the next holder has found it done
            locked.close()

    connection = connections[using or "default"]
    if not connection.in_atomic_block and not connection.get_autocommit():
        raise UsageError(
            f"transaction({name!r}) would commit nothing, as database {connection.alias!r} has "
            "AUTOCOMMIT off: take the lock, call sql.fence(), and commit yourself"
        )
    with ExitStack() as locked:
        held = locked.enter_context(cluster().lock(name).hold(timeout=timeout))
        with atomic(using, durable=True):
            on_commit(give_back, using)  # the first hook: a loss must not interrupt the others
            sql.fence(connection, name, held)
            yield held
