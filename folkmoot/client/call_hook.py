"""The hook through which a framework integration surrounds the application's functions.

It applies to the functions of workers, campaigns, callbacks and the `run()` methods. These are
called again and again outside any request, so a framework does not manage their resources.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import Context, copy_context
from typing import TypeVar

R = TypeVar("R")


class CallHook:
    """The default hook, which adds nothing. A subclass must log its own errors, not raise them."""

    def call(self, function: Callable[..., R], *args: object) -> R:
        """Call an application's function that was passed to the blocking API, in this thread."""
        return function(*args)

    async def prepare(self) -> None:
        """Run just before the async API calls an application's function in the event loop."""

    def job_context(self) -> Context:
        """Return the context for one job or cron run: a copy of that of the loop which runs it."""
        return copy_context()


current = CallHook()
"""The hook of this process. An integration replaces it."""
