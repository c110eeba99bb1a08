"""A task that outlives the calls which start and end it, on asyncio and trio.

A cancel scope must be exited by the task that entered it, and every task group has one. But
fixtures, the lifespan hooks of web frameworks and calls from threads often open an object in one
task and close it in another. An object that uses task groups therefore runs them inside a
`BackgroundTask`, which any task of the event loop may start or wait for.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable

import anyio

from folkmoot.core.errors import UsageError
from folkmoot.runtime.backend import IN_CALLBACK, running_backend
from folkmoot.runtime.cancellation.shelter import SHELTER, ProtectedTasks


def _running_loop() -> object:
    if running_backend() == "trio":
        return sys.modules["trio"].lowlevel.current_trio_token()
    return asyncio.get_running_loop()


_RUNNING: set[BackgroundTask] = set()
"""Keeps running tasks alive, because asyncio holds only weak references to them."""


class BackgroundTask:
    """Runs `function(started)` in a new task. The function calls `started()` once it is ready.

    - `error` is None until the function ends, and then holds any `Exception` that it raised.
    - If asyncio cancels all tasks, `stop()` is called after the application's cleanup, and must
      make the function return. The default `stop` cancels the function.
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
        self._protected_tasks = ProtectedTasks(stop or self._scope.cancel)
        self._task: object = None
        self._loop: object = None

    async def start(self) -> None:
        """Start the function and wait until it calls `started()`, or raise its error if it fails.

        If this call is cancelled, it cancels the function and waits for it to end.
        """
        _RUNNING.add(self)
        self._loop = _running_loop()
        if running_backend() == "trio":
            self._task = sys.modules["trio"].lowlevel.spawn_system_task(self._run)
        else:
            self._task = asyncio.get_running_loop().create_task(self._run())
            self._protected_tasks.add(self._task, is_main=True)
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
        """Wait until the function ends. The caller must already have asked it to stop.

        The wait is shielded from cancellation, except inside an application callback or worker job
        that the cluster runs. Raises UsageError if the function is still running in a different
        event loop.
        """
        if self._ended.is_set():
            return
        if self._loop is not _running_loop():
            raise UsageError("the cluster was started in another event loop: close it in that loop")
        # A callback may close its own cluster, which cancels the callback and waits for it. A
        # shield would turn that into a deadlock.
        with anyio.CancelScope(shield=not IN_CALLBACK.get()):
            await self._ended.wait()

    async def _run(self) -> None:
        SHELTER.set(self._protected_tasks)
        try:
            with self._scope:
                await self._function(self._started.set)
        # Store the error, so that `start` or the caller of `wait_ended` can raise it.
        except Exception as error:  # noqa: BLE001
            self.error = error
        finally:
            _RUNNING.discard(self)
            self._ended.set()
            self._started.set()
