"""Detects whether asyncio or trio is running, and identifies the current task.

anyio detects the backend on every call, and has no cheap public way to query it. Code that bypasses
anyio for speed uses this module instead. It never imports trio: if trio is running, the application
has already imported it.
"""

from __future__ import annotations

import asyncio
import math
import sys
from collections.abc import Awaitable, Callable, Iterable
from contextvars import ContextVar
from typing import Any, Literal, TypeGuard

import anyio
from anyio.lowlevel import checkpoint_if_cancelled

from folkmoot.core.errors import UsageError

Backend = Literal["asyncio", "trio"]

ON_BEHALF_OF: ContextVar[object | None] = ContextVar("folkmoot_on_behalf_of", default=None)
"""The blocked thread whose call the running task is executing, if any (`folkmoot.sync`)."""
IN_CALLBACK: ContextVar[bool] = ContextVar("folkmoot_in_callback", default=False)
"""Whether the running task executes an application's callback. Closing the `Cluster` cancels such
tasks and waits for them.
"""
STOPPING: dict[object, list[Any]] = {}
"""For each asyncio task, the `Stop` of every stopped block that it has yet to leave."""


def _running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


running_loop: Callable[[], asyncio.AbstractEventLoop | None]
running_loop = getattr(asyncio, "_get_running_loop", _running_loop)
"""Returns this thread's asyncio loop, or None. asyncio's private function is faster."""


def running_backend() -> Backend:
    """Return the name of the running event loop. uvloop counts as asyncio.

    trio is checked first, because in guest mode it runs on top of an asyncio loop. Raises
    UsageError if this thread has no running event loop.
    """
    try:
        if "trio" in sys.modules and sys.modules["trio"].lowlevel.in_trio_task():
            return "trio"
    except AttributeError:  # trio before 0.29, or another thread is still importing it
        pass
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        raise _no_loop() from None
    return "asyncio"


def running_task() -> object:
    """Return the current task object, which can be compared and weakly referenced.

    Do not identify a task by `anyio.get_current_task().id`. That is its `id()`, which Python can
    reuse after the task ends.
    """
    try:
        if "trio" in sys.modules and sys.modules["trio"].lowlevel.in_trio_task():
            return sys.modules["trio"].lowlevel.current_task()
    except AttributeError:  # trio before 0.29, or another thread is still importing it
        pass
    try:
        return asyncio.current_task()
    except RuntimeError:
        raise _no_loop() from None


def is_asyncio_task(task: object) -> TypeGuard[asyncio.Task[Any]]:
    """Return whether a task belongs to asyncio, even if `asyncio.Task` has been replaced."""
    return isinstance(task, asyncio.Task) or asyncio.isfuture(task)


def is_application_task(task: object) -> TypeGuard[asyncio.Task[Any]]:
    """Return whether `task`, the running one, belongs to asyncio and serves no blocked thread."""
    return is_asyncio_task(task) and ON_BEHALF_OF.get() is None


def is_running(runner: object) -> bool:
    """Return whether a task or thread has yet to end."""
    if is_asyncio_task(runner):
        return not runner.done()
    if (coroutine := getattr(runner, "coro", None)) is not None:  # a task of trio
        return getattr(coroutine, "cr_frame", True) is not None
    return bool(getattr(runner, "is_alive", False))  # a thread of `folkmoot.sync`


def is_cancellation_of(task: object, error: BaseException) -> bool:
    """Return whether `error` cancels `task`, the running one, and `is_application_task` holds."""
    return isinstance(error, asyncio.CancelledError) and is_application_task(task)


def is_stray_cancellation(error: BaseException) -> bool:
    """Return whether `error` is a CancelledError that was not aimed at the current task."""
    if not isinstance(error, asyncio.CancelledError):
        return False
    if anyio.current_effective_deadline() == -math.inf:
        return False  # a thread noticed the cancelled scope before the task was cancelled
    task: Any = running_task()
    return running_backend() == "trio" or not (task.cancelling() or task in STOPPING)


async def gather_results(calls: Iterable[Awaitable[object]]) -> list[object]:
    """Run calls concurrently on asyncio, and return the result or exception of each."""
    try:
        return await asyncio.gather(*calls, return_exceptions=True)
    except asyncio.CancelledError:
        # If the last call had finished, `gather` raises a new CancelledError, which an anyio scope
        # would not recognize as its own.
        await checkpoint_if_cancelled()
        raise


def call_outside_tasks(function: Callable[[], object]) -> None:
    """On asyncio, schedule `function` as an event loop callback. On trio, do nothing.

    The function runs outside any task, so a SystemExit that it raises stops the loop.
    """
    if running_backend() == "asyncio":
        asyncio.get_running_loop().call_soon(function)


def caller() -> object:
    """Return the thread on whose behalf the current task runs, or else the task itself."""
    return ON_BEHALF_OF.get() or running_task()


def _no_loop() -> UsageError:
    return UsageError(
        "no event loop runs in this thread: call this from a coroutine under asyncio or trio "
        "(0.32 or later)"
    )
