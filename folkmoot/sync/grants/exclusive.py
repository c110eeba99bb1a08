"""The `@cluster.exclusive()` decorator for blocking functions."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial, wraps
from inspect import (
    isasyncgenfunction,
    iscoroutinefunction,
    isgeneratorfunction,
)
from typing import Any, ParamSpec

from folkmoot.api.lock_names import Key, lock_chooser, lock_timeout
from folkmoot.core.errors import LockTimeout, UsageError
from folkmoot.core.types import Duration
from folkmoot.sync.grants.classes import (
    Grant,
)
from folkmoot.sync.grants.context_managers import Entered
from folkmoot.sync.grants.functions import finished_answer
from folkmoot.sync.grants.obtaining import (
    LockRequest,
    obtain,
)

P = ParamSpec("P")


def exclusive(
    lock_named: Callable[[str], Entered[Any]],
    name: str,
    key: Key | None,
    timeout: Duration | None,
    *,
    skip: bool,
) -> Callable[[Callable[P, Any]], Callable[P, Any]]:
    """Return a decorator that runs a function under a lock. See `Cluster.exclusive()`."""
    chooser = lock_chooser(lock_named, name, key)
    timeout = lock_timeout(name, timeout, skip=skip)

    def request_lock(lock: Entered[Any]) -> Any:
        return lock._async.acquire(timeout=timeout)  # noqa: SLF001

    def decorate(function: Callable[P, Any]) -> Callable[P, Any]:
        if iscoroutinefunction(function):
            raise UsageError(
                f"{function!r} is `async def`: use exclusive() of a cluster from folkmoot.open()"
            )
        if isgeneratorfunction(function) or isasyncgenfunction(function):
            raise UsageError(
                f"{function!r} is a generator, whose body would run without the lock: write "
                "`with cluster.lock(...)` in it"
            )
        choose = chooser(function)

        @wraps(function)
        def call(*args: P.args, **options: P.kwargs) -> Any:
            lock = choose(args, options)
            request = LockRequest(lock, timeout)
            try:
                # `lock.acquire()` has a wrapper, in which a signal handler could raise after the
                # acquisition and leak the grant. Calling `obtain` directly leaves no such gap.
                grant = obtain(lock.cluster, Grant, partial(request_lock, lock), request)
            except LockTimeout:
                if skip:
                    return None
                raise
            try:
                with grant:
                    return finished_answer(function, function(*args, **options))
            except BaseException:  # Ctrl-C may have arrived before `with` took charge of the grant
                grant.abandon()
                raise

        return call

    return decorate
