"""Lets a loop that calls an application's function have that function's exception freed.

The traceback keeps the function's local variables, such as buffers and locked files. In the
blocking API, their finalizers may block or call the cluster, so they must not run in the event
loop. The function's thread therefore keeps the exception until the loop calls `free_failure`.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import Protocol
from weakref import ref


class FailureKeeper(Protocol):
    """A blocking call, whose thread keeps the exceptions of the functions that it ran."""

    async def free_failure(self) -> None:
        """Have the thread drop those exceptions, if there are any, and wait until it has."""


CURRENT_CALL: ContextVar[ref[FailureKeeper] | None] = ContextVar("folkmoot_call", default=None)
"""The blocking call that the current task serves, if any.

The reference is weak because the call owns this context. With a cycle, only the garbage collector
would free calls, and new calls could not reuse memory that is still in the CPU cache.
"""


async def free_failure() -> None:
    """Free the variables of each of this task's blocking functions that has raised.

    The caller must no longer refer to the exception, so this cannot be called in an `except` block.
    Without such an exception, and always in the async API, this does not yield.
    """
    if (reference := CURRENT_CALL.get()) is not None and (call := reference()) is not None:
        await call.free_failure()
