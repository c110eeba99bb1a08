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

from folkmoot.core.client import call_hook
from folkmoot.primitives.grants.guarded_grant import WrongFunction
from folkmoot.sync.cluster import ClusterBase
from folkmoot.sync.grants.classes import (
    Grant,
    put_back_and_exit,
)
from folkmoot.sync.runtime.thread import (
    is_left_behind,
    present_call,
)

V = TypeVar("V")
G = TypeVar("G", bound=Grant)
R = TypeVar("R")


def call_here(function: Callable[[V], R]) -> Callable[[V], Awaitable[R]]:
    """Return what calls a function in this thread, for a call that this thread waits for."""

    async def call(value: V) -> R:
        result: R = await present_call().call_back(lambda: function(value), lambda: None)
        return result

    return call


def finished_answer(function: Callable[..., Any], answer: R) -> R:
    """Return a function's answer. Raises where its body is yet to run, without the grant."""
    if isawaitable(answer) and not (asyncio.isfuture(answer) and answer.done()):
        if iscoroutine(answer):
            answer.close()
        raise WrongFunction(
            f"{function!r} is `async def`, which threads do not run: write `def`, or use "
            "`folkmoot` in place of `folkmoot.sync`"
        )
    # A decorator need not say what it wraps, so the answer tells. A context manager may hide it.
    inner: object = answer
    if isinstance(answer, AbstractContextManager | AbstractAsyncContextManager):
        inner = getattr(answer, "gen", None) or getattr(answer, "thing", None)  # of contextlib
    if isinstance(inner, GeneratorType | AsyncGeneratorType) and inner.__name__ != "<genexpr>":
        raise WrongFunction(
            f"{function!r} gives a generator, whose body would not run now: write it without "
            "`yield`, or return a list"
        )
    return answer


async def run_under(grant: G, function: Callable[[G], R]) -> R:
    """Call `function(grant)` as the grant's block, in the thread that waits for this task."""
    holder = grant._holder  # noqa: SLF001 - of this module
    return await holder.run(
        lambda: finished_answer(function, call_hook.current.call(function, grant))
    )


def call_under(
    cluster: ClusterBase, function: Callable[[Any], R], kind: Callable[[ClusterBase, Any], Grant]
) -> Callable[[Any], Awaitable[R]]:
    """Return what calls `function(grant)` in the thread that waits for this: its guarded body."""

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
            return await run_under(held, in_thread)
        finally:
            await held.before_release(call.caller, has_returned=has_returned)

    return run_guarded
