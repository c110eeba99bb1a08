"""Runs `modify()` in the calling thread: its read, the application's function, and its write.

The function runs only after the read has been sent, so the call never starts again afterwards.
"""

from __future__ import annotations

import types
from collections.abc import Awaitable, Callable, Generator
from contextvars import copy_context
from typing import TYPE_CHECKING, Any

from folkmoot.client.session.loan import NeedsLoop
from folkmoot.primitives.maps._modify_turns import Turn
from folkmoot.sync.direct.calls import DirectCall, Lending
from folkmoot.sync.runtime import thread
from folkmoot.sync.runtime.call import forked_in_function

if TYPE_CHECKING:
    from folkmoot.sync.direct.loan import Loan


class DirectModify(DirectCall):
    """One call of `modify()`, with all of its attempts."""

    __slots__ = ("_turn",)

    def __init__(self, loan: Loan, session: Lending, proxy: Any) -> None:
        super().__init__(loan, session, proxy)
        self._turn: Turn | None = None

    def run_with(
        self, method: Callable[[Any, Any], Awaitable[Any]], function: Callable[[Any], Any]
    ) -> Any:
        """Run `method(proxy, compute)`, in which `await compute(value)` is `function(value)`.

        Raises `NeedsLoop` if nothing was sent and the call has to be repeated in the event loop.
        """
        try:
            return self._drive(method, function)
        finally:
            try:
                self._end_turn()
            except BaseException:  # such as Ctrl-C
                self._end_turn()
                raise

    def take_turn(self, key: str) -> None:
        """Exclude the client's other calls on this key until `run_with` ends."""
        self._turn = Turn(self.resource, key, thread.this_caller())
        if not self._turn.take_nowait():
            raise NeedsLoop

    def _drive(self, method: Callable[[Any, Any], Any], function: Callable[[Any], Any]) -> Any:
        # The coroutine has a context of its own, and the function runs in the caller's.
        context = copy_context()
        coroutine = context.run(self._create, lambda proxy: method(proxy, _ask_caller))
        result = None
        while True:
            try:
                value = context.run(coroutine.send, result)
            except StopIteration as end:
                return end.value
            result = self._compute(function, value)

    def _compute(self, function: Callable[[Any], Any], value: object) -> object:
        """Call the function. As in the event loop, a lost grant overrides its outcome."""
        process = self._session.process
        try:
            result = function(value)
        except Exception:
            if process is thread.this_process():
                self._raise_any_loss()
            raise
        if process is not thread.this_process():
            raise forked_in_function(process.pid)
        self._raise_any_loss()  # an unchanged value causes no write that would notice it
        return result

    def _raise_any_loss(self) -> None:
        blocks = self._session.process.blocks.enclosing(thread.this_caller())
        if any(block.why_lost() is not None for block in blocks):
            self.in_loop(_nothing)

    def _end_turn(self) -> None:
        if (turn := self._turn) is None:
            return
        turn.leave()
        if (
            successor := turn.successor
        ) is not None and self._session.process is thread.this_process():

            async def wake() -> None:
                successor.set_result(None)

            thread.run_later(wake)


@types.coroutine
def _ask_caller(value: object) -> Generator[object, object, object]:
    return (yield value)


async def _nothing() -> None:
    pass
