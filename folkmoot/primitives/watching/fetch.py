"""Requests that a watch or topic subscription makes to the cluster in the background."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from anyio import CancelScope

from folkmoot.core.errors import ClosedError
from folkmoot.runtime.cancellation.shelter import protect_task

if TYPE_CHECKING:
    from folkmoot.client.driver import SessionDriver

T = TypeVar("T")


class Fetch(Generic[T]):
    """Runs a function in a task of the client, and keeps its outcome for a later read.

    The task outlives the read that started it. Otherwise a reader that polls with a timeout shorter
    than a round trip would never get a response.
    """

    def __init__(
        self,
        client: SessionDriver[Any],
        function: Callable[[], Awaitable[T]],
        on_done: Callable[[], object],
    ) -> None:
        self.is_done = False
        self._values: list[T] = []
        self._errors: list[Exception] = []
        self._scope = CancelScope()
        client.start_task(lambda: self._run(function, on_done))

    def cancel(self) -> None:
        """Stop the task."""
        self._scope.cancel()

    def result(self) -> T:
        """Return the function's result or raise its error. Call it once, after the task is done.

        Raises ClosedError if the task was cancelled.
        """
        if self._errors:
            raise self._errors.pop()
        if not self._values:
            raise ClosedError("the client was closed during a read")
        return self._values.pop()

    async def _run(
        self, function: Callable[[], Awaitable[T]], on_done: Callable[[], object]
    ) -> None:
        protect_task()
        try:
            with self._scope:
                if not self._scope.cancel_called:
                    self._values.append(await function())
        except Exception as error:  # noqa: BLE001 - raised by `result`
            self._errors.append(error)
        finally:
            self.is_done = True
            on_done()
