"""One call from a thread or greenlet into the event loop."""

from __future__ import annotations

import asyncio
import contextvars
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Generic, TypeVar
from weakref import ref

import anyio
import anyio.lowlevel

from folkmoot.core.client.blocks import ENCLOSING
from folkmoot.core.errors import ClosedError, FolkmootError, UsageError
from folkmoot.core.session.loan import DIRECT_CALL
from folkmoot.sync.runtime.blocks import Block
from folkmoot.sync.runtime.host import Caller, Gate
from folkmoot.sync.runtime.loop_thread import LoopThread, ended_error
from folkmoot.sync.runtime.process import this_process
from folkmoot.system.interrupts import LOCK_WAIT_S
from folkmoot.transport.backend import ON_BEHALF_OF

R = TypeVar("R")

_UNDO_TIMEOUT_S = 0.5
"""How long a call waits for the caller's interrupted call, which may be waiting for a server."""


def pass_gate(gate: Gate) -> None:
    """Wait until the event loop opens the gate."""
    while not gate.acquire(timeout=LOCK_WAIT_S):
        pass


class Call(Generic[R]):
    """One call of a thread into the event loop.

    - `_gate` is released by the loop: when the call has ended, or has something for the thread to
      do, which is in `_callback` then.
    - `error` is what the function has raised.
    - It is cancelled by `_scope`, never by `Task.cancel`: that skips a task which has not begun,
      and breaks through shields.
    """

    __slots__ = (
        "__weakref__",
        "_callback",
        "_callback_done",
        "_caller",
        "_context",
        "_function",
        "_gate",
        "_interruption",
        "_is_abandoned",
        "_is_cleanup",
        "_is_finished",
        "_is_interruptible",
        "_previous_undone",
        "_scope",
        "_task",
        "_thread",
        "_undo",
        "_undone",
        "_value",
        "blocks",
        "error",
    )

    def __init__(
        self,
        caller: Caller,
        thread: LoopThread,
        function: Callable[[], Awaitable[R]],
        undo: Callable[[R], Awaitable[object]] | None,
        blocks: list[Block],
        *,
        is_interruptible: bool,
    ) -> None:
        self.blocks = blocks
        """The blocks that enclose it."""
        self.error: BaseException | None = None
        self._caller = caller
        self._thread = thread
        self._function = function
        self._undo = undo
        self._is_interruptible = is_interruptible
        self._context = contextvars.copy_context()
        self._gate = thread.host.new_gate()
        self._task: asyncio.Task[None] | None = None
        self._scope: anyio.CancelScope | None = None
        """Around the function, while that runs."""
        self._previous_undone: asyncio.Event | None = None
        """The `_undone` of the caller's previous call, if that was abandoned."""
        self._undone: asyncio.Event
        """Created when it is abandoned. Set once it has sent its withdrawal or release."""
        self._is_abandoned = False
        self._is_cleanup = False
        """Whether the calling thread already knows that an enclosing block has to stop."""
        self._is_finished = False
        self._callback: Callable[[], None] | None = None
        self._callback_done: asyncio.Event | None = None
        """Set once the thread has done what is in `_callback`, or never will."""
        self._interruption: FolkmootError | None = None
        self._value: Any = None

    @property
    def is_abandoned(self) -> bool:
        """Whether nobody waits for it any more, though it may still run."""
        return self._is_abandoned

    # In the thread that calls

    def wait(self) -> R:
        """Return what the function returned, or raise what it raised."""
        while True:
            pass_gate(self._gate)
            request, self._callback = self._callback, None
            if request is None:
                break
            process = this_process()
            request()
            if process is not this_process():
                raise UsageError(
                    f"process {os.getpid()} was forked in a function that process {process.pid} "
                    "has called: end it there, with os._exit()"
                )
        if self.error is not None:
            raise self.error
        value: R = self._value
        return value

    def forget_error(self) -> None:
        """Drop the error that `wait` raised. Its traceback would keep the caller's proxies."""
        self.error = self._interruption = None

    # In the event loop

    @property
    def caller(self) -> Caller:
        """The thread that waits for it."""
        return self._caller

    @property
    def is_calling_back(self) -> bool:
        """Whether it waits for a function that runs in the thread."""
        return self._callback_done is not None and not self._callback_done.is_set()

    def start(self) -> None:
        """Begin, in a task of its own."""
        self._previous_undone, self._caller.abandoned = self._caller.abandoned, None
        self._task = self._thread.loop.create_task(self._run(), context=self._context)

    async def _run(self) -> None:
        ON_BEHALF_OF.set(self._caller)
        _CURRENT_CALL.set(ref(self))
        if DIRECT_CALL.get() is not None:  # it comes from a direct call, or has interrupted one
            DIRECT_CALL.set(None)
        if self.blocks:
            ENCLOSING.set([block.subject for block in self.blocks])
            for block in self.blocks:
                block.calls.add(self._on_loss)
            self._notice_loss()
        try:
            if self._previous_undone is not None:
                await self._let_abandoned_call_end(self._previous_undone)
            self.error = self._interruption
            if self.error is None:
                with anyio.CancelScope() as self._scope:
                    if self._is_abandoned:  # it begins all the same: a release has to be sent
                        self._scope.cancel()
                    self._value = await self._function()
                if self._scope.cancelled_caught:
                    self.error = self._interruption or ClosedError("nobody waits for this call")
        except asyncio.CancelledError as error:
            self.error = (
                ended_error() if self._thread.is_closing else error
            )  # else the application's
        except BaseException as error:  # noqa: BLE001 - raised in the thread
            self.error = error
        if self.blocks:
            self._leave_blocks()
        # The task is to be freed here: in the thread, its finalizers would swallow a Ctrl-C.
        self._task, self._scope, self._is_finished = None, None, True
        if self._is_abandoned:
            self._start_undo()
        self._open_gate()

    def _leave_blocks(self) -> None:
        # An interruption can come too late to end the call. The thread then knows of no loss.
        raises_loss = self._interruption is not None and self.error is not None
        for block in self.blocks:
            block.calls.discard(self._on_loss)
            if raises_loss and block.cleanup is not None and block.why_lost() is not None:
                block.cleanup.note_interruption()
        self.blocks = []

    @staticmethod
    async def _let_abandoned_call_end(undone: asyncio.Event) -> None:
        """Let the caller's interrupted call withdraw its request or return its grant first."""
        with anyio.move_on_after(_UNDO_TIMEOUT_S):
            await undone.wait()

    def _open_gate(self) -> None:
        """Let the thread go on. Where it was interrupted, it has left the gate open."""
        if self._gate.locked():
            self._gate.release()

    def interrupt(self, error: FolkmootError) -> None:
        """End it with this error, unless it is to clean up."""
        if self._is_interruptible and self._interruption is None:
            self._interruption = error.with_traceback(None)
            if self._scope is not None:
                self._scope.cancel()

    def abandon(self) -> None:
        """Nobody waits any more. What it has obtained by now is given back."""
        self._is_abandoned, self._undone = True, asyncio.Event()
        if self._task is not None or self._is_finished:  # otherwise it was never started
            self._caller.abandoned = self._undone
        if self._callback_done is not None:
            self._callback_done.set()
        if self._scope is not None:
            self._scope.cancel()
        elif self._is_finished:
            self._start_undo()

    def _start_undo(self) -> None:
        self._thread.start_cleanup(self._undo_result)

    async def _undo_result(self) -> None:
        try:
            if self._undo is not None and self.error is None:
                await self._undo(self._value)
        finally:
            # A release that the undo has only posted becomes a task, whose first step sends it.
            with suppress(ClosedError):
                self._thread.post(partial(self._thread.loop.call_soon, self._undone.set))

    async def call_back(self, function: Callable[[], Any], cancelled: Callable[[], None]) -> Any:
        """Run a function in the thread that waits for this call, and return what it returns.

        Cancelled, it calls `cancelled`, and still waits for the function, which cannot be stopped.
        What that returns or raises counts for nothing then, nor once a grant around the call is
        lost: it may have ended for that reason. Only Ctrl-C and an exit go on.
        """
        await self._end_if_interrupted()
        ended = self._callback_done = asyncio.Event()
        outcome: list[Any] = [None, None]
        process = this_process()

        def run_in_caller() -> None:
            try:
                outcome[0] = function()
            except BaseException as error:
                if process is not this_process():
                    raise  # in a fork, that nobody waits for
                outcome[1] = error
            if process is this_process():
                self._thread.post(ended.set)

        self._callback = run_in_caller
        self._open_gate()
        try:
            try:
                await ended.wait()
            except asyncio.CancelledError:
                cancelled()
                with anyio.CancelScope(shield=True):
                    await ended.wait()
                raise
            await self._end_if_interrupted()
        except asyncio.CancelledError:
            if outcome[1] is None or isinstance(outcome[1], Exception):
                raise
        if outcome[1] is not None:
            raise outcome[1]
        return outcome[0]

    def _on_loss(self, error: FolkmootError) -> None:
        """Handle the stop of an enclosing block. A cleanup continues while its grants are held."""
        if self._is_cleanup:
            self._notice_loss()
        else:
            self.interrupt(error)

    def _notice_loss(self) -> None:
        """Consult the clock, as the event loop may not have noticed a loss yet."""
        lost = [(block, error) for block in self.blocks if (error := block.why_lost()) is not None]
        self._is_cleanup = any(block.cleanup and block.cleanup.is_aware for block, _ in lost)
        for block, error in lost:
            if self._is_cleanup and block.cleanup is not None and block.cleanup.admit():
                continue
            self.interrupt(error)

    async def _end_if_interrupted(self) -> None:
        self._notice_loss()
        await anyio.lowlevel.checkpoint_if_cancelled()


_CURRENT_CALL: contextvars.ContextVar[ref[Call[Any]]] = contextvars.ContextVar("folkmoot_call")
"""Weak, as the call has this context: each would be left to the garbage collector, and every next
one built in cold memory.
"""


def present_call() -> Call[Any]:
    """Return the call for which this task of the event loop works."""
    call = _CURRENT_CALL.get()()
    assert call is not None, "a call lives while its task does"
    return call
