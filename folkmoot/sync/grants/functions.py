"""Adapts the application's blocking functions to async operations such as `election.run()`.

The operation runs in the event loop. Whenever it needs the function, it hands the function to the
thread that is waiting for the operation, so the function never blocks the loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from inspect import (
    isawaitable,
    iscoroutine,
)
from types import AsyncGeneratorType, GeneratorType
from typing import Any, TypeVar
from weakref import WeakValueDictionary

from folkmoot.core.client import call_hook
from folkmoot.primitives.grants.guarded_grant import WrongFunction, claim_of
from folkmoot.primitives.messaging.task import Task as AsyncTask
from folkmoot.sync.cluster import ClusterBase
from folkmoot.sync.grants.classes import (
    Grant,
    Task,
    put_back_and_exit,
)
from folkmoot.sync.runtime.call import Failure
from folkmoot.sync.runtime.thread import (
    is_left_behind,
    present_call,
)
from folkmoot.system.processes import at_fork

V = TypeVar("V")
G = TypeVar("G", bound=Grant)
R = TypeVar("R")

_FAILED_JOBS: WeakValueDictionary[tuple[str, int], Failure] = WeakValueDictionary()
"""The failures that have yet to be freed, by queue and job ID.

A job can be delivered to another thread before the one in which it failed has freed its variables.
"""
at_fork(after_in_child=_FAILED_JOBS.clear)


def call_here(function: Callable[[V], R]) -> Callable[[V], Awaitable[R]]:
    """Wrap a blocking function as an async one that runs it in the thread that made the call."""

    async def run_here(value: V) -> R:
        call = present_call()
        await call.free_failure()
        result: R = await call.call_back(lambda: function(value), lambda: None)
        return result

    return run_here


def finished_answer(function: Callable[..., Any], answer: R) -> R:
    """Return `answer`, the result of calling `function`, if the function's body has really run.

    Raises `WrongFunction` for a pending awaitable or the result of a generator function, whose body
    would run later, without the grant.
    """
    if isawaitable(answer) and not (asyncio.isfuture(answer) and answer.done()):
        if iscoroutine(answer):
            answer.close()
        raise WrongFunction(
            f"{function!r} is `async def`, which threads do not run: write `def`, or use "
            "`folkmoot` in place of `folkmoot.sync`"
        )
    # Inspect the result, because a decorator can hide that it wraps a generator function. The
    # generator may also be inside a context manager.
    inner: object = answer
    if isinstance(answer, AbstractContextManager | AbstractAsyncContextManager):
        # `contextlib.contextmanager` stores it as `gen`, and `contextlib.closing` as `thing`.
        inner = getattr(answer, "gen", None) or getattr(answer, "thing", None)
    if isinstance(inner, GeneratorType | AsyncGeneratorType) and inner.__name__ != "<genexpr>":
        raise WrongFunction(
            f"{function!r} returned a generator, whose body would not run now: write it without "
            "`yield`, or return a list"
        )
    return answer


async def run_under(grant: G, function: Callable[[G], R]) -> R:
    """Call `function(grant)` in the application thread that waits for this task.

    Losing the grant interrupts the function's calls to the cluster, as it does in a `with` block.
    """
    holder = grant._holder  # noqa: SLF001
    return await holder.run(
        lambda: finished_answer(function, call_hook.current.call(function, grant))
    )


def call_under(
    cluster: ClusterBase, function: Callable[[Any], R], kind: Callable[[ClusterBase, Any], Grant]
) -> Callable[[Any], Awaitable[R]]:
    """Adapt a blocking function to an async `run()` method, which calls it with each grant.

    The adapter wraps the async grant in `kind`, and runs `function(grant)` as the grant's block in
    the thread that called `run()`. If the program is exiting and that is not the main thread, the
    adapter puts the grant back and ends the thread instead.
    """

    async def run_guarded(counterpart: Any) -> R:
        held, call = kind(cluster, counterpart), present_call()
        if is_left_behind(call.caller):
            await put_back_and_exit([counterpart])
        has_returned = False

        def in_thread(grant: Grant) -> R:
            nonlocal has_returned
            answer = finished_answer(function, function(grant))
            has_returned = True
            return answer

        try:
            if isinstance(held, Task) and held.attempt > 1:
                await wait_until_freed(counterpart)
            return await run_under(held, in_thread)
        finally:
            if call.failure is not None and isinstance(held, Task):
                _FAILED_JOBS[_key_of(counterpart)] = call.failure
            await held.before_release(call.caller, has_returned=has_returned)

    return run_guarded


async def wait_until_freed(task: AsyncTask[Any]) -> None:
    """Wait until the variables of the job's previous attempt are freed, if it failed here."""
    if (failure := _FAILED_JOBS.get(_key_of(task))) is not None:
        await failure.freed.wait()


def _key_of(task: AsyncTask[Any]) -> tuple[str, int]:
    return claim_of(task).resource.name, task.id
