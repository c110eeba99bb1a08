"""A task that outlives the calls which start and end it, on asyncio and trio.

A cancel scope has to be left by the task that entered it, and every task group holds one. Fixtures,
lifespans of web frameworks and calls from threads open a thing in one task and close it in another.
So whatever has task groups inside runs in a `BackgroundTask`, and any task may start and end it.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable

import anyio

from folkmoot.core.errors import UsageError
from folkmoot.transport.backend import IN_CALLBACK, running_backend
from folkmoot.transport.shelter import SHELTER, Shelter


def _running_loop() -> object:
    if running_backend() == "trio":
        return sys.modules["trio"].lowlevel.current_trio_token()
    return asyncio.get_running_loop()


_RUNNING: set[BackgroundTask] = set()
"""asyncio itself keeps a task by a weak reference only."""


class BackgroundTask:
    """Runs `function(started)`, which calls `started()` once others may go on.

    - `error` is what the function raised, if that is an Exception. None before its end.
    - If asyncio cancels all tasks, `stop()` is called after the application's cleanup, and must
      make the function return. By default, the function is cancelled then.
    """

    def __init__(
        self,
        function: Callable[[Callable[[], None]], Awaitable[None]],
        stop: Callable[[], object] | None = None,
    ) -> None:
        self.error: Exception | None = None
        self._function = function
        self._started = anyio.Event()
        self._ended = anyio.Event()
        self._scope = anyio.CancelScope()
        self._shelter = Shelter(stop or self._scope.cancel)
        self._task: object = None
        self._loop: object = None

    async def start(self) -> None:
        """Start it, and wait until it says that it has started; raise what it raised before.

        Cancelled, it cancels the function and waits for its end.
        """
        _RUNNING.add(self)
        self._loop = _running_loop()
        if running_backend() == "trio":
            self._task = sys.modules["trio"].lowlevel.spawn_system_task(self._run)
        else:
            self._task = asyncio.get_running_loop().create_task(self._run())
            self._shelter.add(self._task, is_main=True)
        try:
            await self._started.wait()
        except BaseException:
            self._scope.cancel()
            with anyio.CancelScope(shield=True):
                await self._ended.wait()
            raise
        if self.error is not None:
            raise self.error

    async def wait_ended(self) -> None:
        """Wait until the function has returned or raised. Shielded: it is to end by itself.

        Raises UsageError in another event loop than that in which it runs.
        """
        if self._ended.is_set():
            return
        if self._loop is not _running_loop():
            raise UsageError("this was started in another event loop: it has to end there")
        # A shielded callback that closes its own cluster would wait for itself.
        with anyio.CancelScope(shield=not IN_CALLBACK.get()):
            await self._ended.wait()

    async def _run(self) -> None:
        SHELTER.set(self._shelter)
        try:
            with self._scope:
                await self._function(self._started.set)
        except Exception as error:  # noqa: BLE001 - raised where it is waited for
            self.error = error
        finally:
            _RUNNING.discard(self)
            self._ended.set()
            self._started.set()
