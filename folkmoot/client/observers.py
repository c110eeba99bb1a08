"""Observers of a client's connection state, for `states()` and `wait_ready()`."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Self

import attrs

from folkmoot.client.session.effects import StateChange
from folkmoot.core.diagnostics.internal_members import internal
from folkmoot.core.diagnostics.usage_hints import refuses_with
from folkmoot.core.errors import OperationTimeout, UsageError
from folkmoot.core.public_names import publish
from folkmoot.core.types import ConnectionState
from folkmoot.runtime.wakeup import Waiter

STATES_MAX = 256
"""The maximum number of unread state changes per observer. Beyond it, the oldest are dropped."""


class ConnectionReady:
    """A task's wait for a session."""

    def __init__(self, describe: Callable[[], str]) -> None:
        self.waiter: Waiter[None] = Waiter()
        self._describe = describe

    @property
    def done(self) -> bool:
        """Whether the wait has ended."""
        return self.waiter.done

    def run_out(self) -> None:
        """Fail the wait with OperationTimeout."""
        text = f"timed out waiting for a session; {self._describe()}"
        self.waiter.set_exception(OperationTimeout(text))

    def announce(self, state: ConnectionState, closed: Callable[[str], Exception]) -> None:
        """End the wait if the client has connected or closed. `closed` builds the error."""
        if state is ConnectionState.CONNECTED:
            self.waiter.set_result(None)
        elif state is ConnectionState.CLOSED:
            self.waiter.set_exception(closed("was closed before it had a session"))


@internal("add")
@refuses_with("async with ... as items:")
class StateChanges:
    """An async iterator over connection state changes, starting when it is entered.

    A slow reader keeps the newest 256 changes, and the first one counts the others in `missed`.
    Iteration ends when the client is closed.
    """

    def __init__(self, observers: dict[StateChanges, None], is_over: Callable[[], bool]) -> None:
        self._observers = observers
        self._is_over = is_over
        self._was_entered = False
        self._changes: deque[StateChange] = deque()
        self._waiter: Waiter[None] | None = None

    async def __aenter__(self) -> Self:
        self._observers[self] = None
        self._was_entered = True
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        self._observers.pop(self, None)
        self._wake()

    @property
    def _is_asking(self) -> bool:
        """Whether the iterator is waiting for a server's response. Always false, because state
        changes are produced locally.
        """
        return False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> StateChange:
        if not self._was_entered:
            raise UsageError("enter states() with `async with` before iterating over it")
        while not self._changes:
            if self._is_over() or self not in self._observers:
                raise StopAsyncIteration
            self._waiter = Waiter()
            await self._waiter.wait()
        return self._changes.popleft()

    def add(self, change: StateChange) -> None:
        """Queue a change, and wake the reader."""
        self._changes.append(change)
        if len(self._changes) > STATES_MAX:
            missed = self._changes.popleft().missed + 1
            self._changes[0] = attrs.evolve(self._changes[0], missed=missed)
        self._wake()

    def _wake(self) -> None:
        if self._waiter is not None:
            self._waiter.set_result(None)


publish(globals())
