"""Adapts the application's blocking functions to async operations such as `election.run()`.

The operation runs in the event loop. Whenever it needs the function, it hands the function to the
thread that is waiting for the operation, so the function never blocks the loop.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, suppress
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE, CO_GENERATOR, isawaitable, iscoroutine
from traceback import walk_tb
from types import AsyncGeneratorType, GeneratorType
from typing import Any, TypeVar

from folkmoot.client import call_hook
from folkmoot.primitives.grants.guarded_grant import WrongFunction, claim_of, is_caused_by_loss
from folkmoot.sync.cluster import ClusterBase
from folkmoot.sync.grants.classes import (
    Grant,
    put_back_and_exit,
)
from folkmoot.sync.runtime.process import this_caller
from folkmoot.sync.runtime.thread import (
    is_left_behind,
    present_call,
)

V = TypeVar("V")
G = TypeVar("G", bound=Grant)
R = TypeVar("R")

_UNSAFE_TO_CLEAR = (
    CO_GENERATOR | CO_COROUTINE | CO_ASYNC_GENERATOR if sys.version_info < (3, 13) else 0
)
"""The flags of the frames that `clear()` would close if they are suspended."""


def call_here(function: Callable[[V], R]) -> Callable[[V], Awaitable[R]]:
    """Wrap a blocking function as an async one that runs it in the thread that made the call."""

    async def run_here(value: V) -> R:
        result: R = await present_call().call_back(lambda: function(value), lambda: None)
        return result

    return run_here


def call_and_free(function: Callable[[G], R], grant: G) -> R:
    """Call `function(grant)`. If it raises, log the error and free its variables, in this thread.

    The traceback would otherwise keep the variables, and their finalizers, which may block or call
    the cluster, would run in the event loop. Raising thus behaves like returning. An error that
    will reach the application keeps its variables.
    """
    try:
        return function(grant)
    except BaseException as error:
        counterpart = grant._async  # noqa: SLF001
        failures, is_lost = counterpart._failures, claim_of(counterpart).ending  # noqa: SLF001
        # For any other error, the loop decides whether the function has failed.
        is_failure = isinstance(error, Exception) and not (is_lost and is_caused_by_loss(error))
        if failures is not None and is_failure and not is_left_behind(this_caller()):
            failures.log_early(counterpart, error)
        if failures is not None or is_lost:
            _clear_frames(error)
        raise


def _clear_frames(error: BaseException) -> None:
    """Delete the local variables in the tracebacks of an exception, its causes and its members."""
    pending: list[BaseException | None] = [error]
    seen: set[int] = set()
    while pending:
        if (one := pending.pop()) is None or id(one) in seen:
            continue
        seen.add(id(one))
        for frame, _ in walk_tb(one.__traceback__):
            if not frame.f_code.co_flags & _UNSAFE_TO_CLEAR:
                with suppress(RuntimeError):  # the frame is still running
                    frame.clear()
                    _ = frame.f_locals  # updates the copy that a log handler may have caused
        pending += one.__cause__, one.__context__
        if isinstance(one, BaseExceptionGroup):
            pending += one.exceptions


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
    cluster: ClusterBase,
    function: Callable[[Any], R],
    kind: Callable[[ClusterBase, Any], Grant],
    invoke: Callable[[Callable[[Any], R], Grant], R] = call_and_free,
) -> Callable[[Any], Awaitable[R]]:
    """Adapt a blocking function to an async `run()` method, which calls it with each grant.

    The adapter wraps the async grant in `kind`, and runs `invoke(function, grant)` as the grant's
    block in the thread that called `run()`. If the program is exiting and that is not the main
    thread, the adapter puts the grant back and ends the thread instead.
    """

    async def run_guarded(counterpart: Any) -> R:
        held, call = kind(cluster, counterpart), present_call()
        if is_left_behind(call.caller):
            await put_back_and_exit([counterpart])
        has_returned = False

        def in_thread(grant: Grant) -> R:
            nonlocal has_returned
            answer = finished_answer(function, invoke(function, grant))
            has_returned = True
            return answer

        try:
            return await run_under(held, in_thread)
        finally:
            await held.before_release(call.caller, has_returned=has_returned)

    return run_guarded
