"""Background tasks that keep running while the enclosing `async with` block is cancelled.

Cancelling a block normally cancels the tasks of its task group too. An orderly shutdown still needs
them, for example to close a client's session or to transfer leadership. These tasks are therefore
shielded until their owner ends them. The block itself is not shielded.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import anyio
from anyio.abc import TaskGroup

from folkmoot.runtime.cancellation.shelter import SHELTER, protect_task


class UncancelledTasks:
    """Starts tasks in `group` that only `end` can cancel.

    - `end` must be called before leaving the group, which would otherwise wait forever.
    """

    def __init__(self, group: TaskGroup) -> None:
        self._group = group
        self._scopes: set[anyio.CancelScope] = set()
        self._ended = False
        self._protected_tasks = SHELTER.get()

    def start_soon(self, function: Callable[..., Awaitable[object]], *args: object) -> None:
        """Start a task."""
        self._group.start_soon(self.run, function, *args)

    async def run(self, function: Callable[..., Awaitable[object]], *args: object) -> None:
        """Run `function` in the calling task, shielded from cancellation until `end`."""
        protect_task(self._protected_tasks)
        with anyio.CancelScope(shield=True) as scope:
            self._scopes.add(scope)
            try:
                if not self._ended:
                    await function(*args)
            finally:
                self._scopes.discard(scope)

    def end(self) -> None:
        """Cancel every task; one started later does nothing."""
        self._ended = True
        for scope in tuple(self._scopes):
            scope.cancel()
