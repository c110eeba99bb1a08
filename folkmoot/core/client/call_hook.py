"""The hook through which a framework integration surrounds the application's functions.

It applies to the functions of workers, campaigns, callbacks and the `run()` methods. These are
called again and again outside any request, so a framework does not manage their resources.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

R = TypeVar("R")


class CallHook:
    """The default hook, which adds nothing. A subclass must log its own errors, not raise them."""

    def call(self, function: Callable[..., R], *args: object) -> R:
        """Call a function of the blocking API, in the current thread."""
        return function(*args)

    async def prepare(self) -> None:
        """Prepare for a call in the event loop."""


current = CallHook()
"""The hook of this process. An integration replaces it."""
