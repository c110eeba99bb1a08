"""Detection of the event loop that runs here: asyncio or trio.

anyio works out the backend anew for every call, and offers no cheap public way to ask. The few
places that go around anyio for speed (links on asyncio, wake-ups) ask here. trio is never
imported: where it runs, the application has imported it.
"""

from __future__ import annotations

import asyncio
import math
import sys
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Literal

import anyio

from folkmoot.core.errors import UsageError

Backend = Literal["asyncio", "trio"]

ON_BEHALF_OF: ContextVar[object | None] = ContextVar("folkmoot_on_behalf_of", default=None)
"""For whom the running task works, if that is a thread which waits for it (`folkmoot.sync`)."""
IN_CALLBACK: ContextVar[bool] = ContextVar("folkmoot_in_callback", default=False)
"""Whether this is a callback's task, which its cluster cancels and waits for when it closes."""


def running_backend() -> Backend:
    """Name the event loop that runs the calling task or callback (uvloop counts as asyncio).

    trio is asked first: in its guest mode an asyncio loop runs underneath it.

    Raises UsageError when no event loop runs in this thread.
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
    """Return the task that runs: to be compared, and to be referenced weakly.

    `anyio.get_current_task().id` is its `id()`, which Python gives to another task once this one
    has ended: never remember a task by that.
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


def is_running(runner: object) -> bool:
    """Return whether a task or thread has yet to end."""
    if isinstance(runner, asyncio.Task):
        return not runner.done()
    if (coroutine := getattr(runner, "coro", None)) is not None:  # a task of trio
        return getattr(coroutine, "cr_frame", True) is not None
    return bool(getattr(runner, "is_alive", False))  # a thread of `folkmoot.sync`


def is_stray_cancellation(error: BaseException) -> bool:
    """Whether this is asyncio's cancellation of something else than the task that runs."""
    if not isinstance(error, asyncio.CancelledError):
        return False
    if anyio.current_effective_deadline() == -math.inf:
        return False  # a scope is cancelled, and a thread has noticed before the task was told
    task: Any = running_task()
    return running_backend() == "trio" or not task.cancelling()


def call_outside_tasks(function: Callable[[], object]) -> None:
    """Have asyncio call a function soon, where an exit ends the loop. Does nothing on trio."""
    if running_backend() == "asyncio":
        asyncio.get_running_loop().call_soon(function)


def caller() -> object:
    """Return who asks: the thread for which the running task works, or else the task itself."""
    return ON_BEHALF_OF.get() or running_task()


def _no_loop() -> UsageError:
    return UsageError(
        "no event loop runs in this thread: call this from a coroutine under asyncio or trio "
        "(0.32 or later)"
    )
