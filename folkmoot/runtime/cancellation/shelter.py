"""Protection for the library's own tasks when an asyncio program cancels all tasks.

`asyncio.run()` cancels every task when it ends, and so do many signal handlers. anyio's shields do
not stop `Task.cancel()`, and asyncio has no counterpart of trio's system tasks. A client would thus
stop while the application's cleanup still relies on its grants.

A sheltered task takes such a cancellation as a request to stop its owner, a cluster or a node:

    1. the application's cancelled tasks finish, or CLEANUP_TIMEOUT_S passes
    2. the owner is told to stop, unless the application has stopped it meanwhile
    3. once the owner's main task has ended, its remaining tasks are cancelled

Cancel scopes work as usual. Sheltered tasks must not use `asyncio.timeout()` or run application
code, because those call `Task.cancel()`. On trio, this module does nothing.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import Any

from folkmoot.runtime.backend import is_asyncio_task, running_task
from folkmoot.runtime.cancellation.anyio_scopes import is_from_scope

CLEANUP_TIMEOUT_S = 10.0
"""How long a session or server stays up for application code that is ending."""

SHELTER: ContextVar[ProtectedTasks | None] = ContextVar("folkmoot_shelter", default=None)
"""The shelter of the cluster or node that the running task belongs to."""


def protect_task(shelter: ProtectedTasks | None = None) -> None:
    """Protect the running task from `Task.cancel()` by adding it to a shelter.

    `shelter` defaults to the one inherited from the parent task. Without either, this does nothing.
    """
    if shelter := shelter or SHELTER.get():
        SHELTER.set(shelter)
        shelter.add(running_task())


class ProtectedTasks:
    """The tasks of one cluster or node. `stop` must make the main task end, and must not block."""

    def __init__(self, stop: Callable[[], object]) -> None:
        self._stop_owner = stop
        self._tasks: set[asyncio.Task[Any]] = set()
        self._cleaning_up: set[asyncio.Task[Any]] = set()
        self._timer: asyncio.TimerHandle | None = None
        self._is_cancelled = self._has_stopped = self._has_ended = False

    def add(self, task: object, *, is_main: bool = False) -> None:
        """Protect a task until it or the main task ends."""
        if is_asyncio_task(task) and not self._has_ended:
            if task not in self._tasks:
                self._tasks.add(task)
                task.cancel = partial(self._cancel, task)  # type: ignore[method-assign]
                task.add_done_callback(self._remove)
            if is_main:
                task.add_done_callback(self._end)

    def awaits(self, task: object) -> bool:
        """Return whether a task was cancelled along with all others, and still has cleanup time."""
        is_waiting = self._is_cancelled and not (self._has_stopped or self._has_ended)
        return is_waiting and is_asyncio_task(task) and task.cancelling() > 0

    def _stop(self) -> None:
        self._has_stopped = True
        self._stop_owner()

    def _remove(self, task: asyncio.Task[Any]) -> None:
        if task in self._tasks:
            self._tasks.remove(task)
            del task.cancel

    def _cancel(self, task: asyncio.Task[Any], msg: object = None) -> bool:
        if task.done() or is_from_scope(msg, sys._getframe(1)):  # noqa: SLF001 - documented
            return type(task).cancel(task, msg)
        if not self._is_cancelled:
            self._is_cancelled, loop = True, task.get_loop()
            self._timer = loop.call_later(CLEANUP_TIMEOUT_S, self._stop)
            loop.call_soon(self._await_cleanup, asyncio.current_task(loop))
        return True

    def _await_cleanup(self, canceller: object) -> None:
        # The canceller is left out, because it usually waits for the tasks that it has cancelled.
        self._cleaning_up = {
            task for task in asyncio.all_tasks() if task.cancelling() and task is not canceller
        } - self._tasks
        for task in self._cleaning_up:
            task.add_done_callback(self._cleaned_up)
        if not self._cleaning_up:
            self._stop()

    def _cleaned_up(self, task: asyncio.Task[Any]) -> None:
        self._cleaning_up.discard(task)
        if not self._cleaning_up and not self._has_ended:
            self._stop()

    def _end(self, _main: object) -> None:
        self._has_ended = True
        if self._timer is not None:
            self._timer.cancel()
        for task in tuple(self._tasks):
            self._remove(task)
            if self._is_cancelled:
                task.cancel()
