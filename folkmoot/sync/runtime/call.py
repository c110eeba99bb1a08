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

from folkmoot.client.blocks import ENCLOSING
from folkmoot.client.session.loan import DIRECT_CALL
from folkmoot.core.errors import ClosedError, FolkmootError, UsageError
from folkmoot.runtime.backend import ON_BEHALF_OF
from folkmoot.sync.runtime.blocks import Block
from folkmoot.sync.runtime.host import Caller, pass_gate
from folkmoot.sync.runtime.loop_thread import LoopThread, ended_error
from folkmoot.sync.runtime.process import this_process

R = TypeVar("R")

_UNDO_TIMEOUT_S = 0.5
"""How long a call waits for the same thread's previous, interrupted call to be undone.

The wait is limited because the undo may be waiting for an unreachable server.
"""


class Call(Generic[R]):
    """One coroutine that the event loop runs while the calling thread blocks.

    - The loop releases `_gate` to wake the thread: when the call has ended, or when `_callback`
      holds a function for the thread to run.
    - Once the call has ended, `error` is the exception for the thread to raise, or None on success.
    - The call is cancelled through `_scope`, never with `Task.cancel()`, which would skip a task
      that has not started and would ignore shielded scopes.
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
        """The `with` blocks around the calling code. Losing one of their grants interrupts the
        call, unless it is a release or other permitted cleanup.
        """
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
        """The cancel scope around the function. None before the function starts and after it
        ends.
        """
        self._previous_undone: asyncio.Event | None = None
        """If the thread stopped waiting for its previous call, as after Ctrl-C, an event that is
        set once that call's effects have been undone.
        """
        self._undone: asyncio.Event
        """Exists only after `abandon()`. Set once the call has ended, and has sent any command that
        is needed to withdraw its request or release its grant.
        """
        self._is_abandoned = False
        self._is_cleanup = False
        """Whether the thread already knows that the grant of an enclosing `with` block is lost or
        revoked, so that this call counts as part of its cleanup.
        """
        self._is_finished = False
        self._callback: Callable[[], None] | None = None
        self._callback_done: asyncio.Event | None = None
        """Set when the thread has finished running `_callback`, or has abandoned the call."""
        self._interruption: FolkmootError | None = None
        self._value: Any = None

    @property
    def is_abandoned(self) -> bool:
        """Whether the calling thread has stopped waiting. The call may still be running."""
        return self._is_abandoned

    # These methods run in the calling thread.

    def wait(self) -> R:
        """Block until the call ends, and return its result or raise its error.

        Meanwhile, run each function that the event loop passes to this thread with `call_back`.
        """
        while True:
            pass_gate(self._gate)
            request, self._callback = self._callback, None
            if request is None:
                break
            process = this_process()
            request()
            if process is not this_process():
                raise forked_in_function(process.pid)
        if self.error is not None:
            raise self.error
        value: R = self._value
        return value

    def forget_error(self) -> None:
        """Drop the error that `wait` raised, whose traceback would keep the caller's proxies
        alive.
        """
        self.error = self._interruption = None

    # These methods run in the event loop.

    @property
    def caller(self) -> Caller:
        """The thread or greenlet that made this call."""
        return self._caller

    @property
    def is_calling_back(self) -> bool:
        """Whether the call is waiting for a function that `call_back` runs in the calling
        thread.
        """
        return self._callback_done is not None and not self._callback_done.is_set()

    def start(self) -> None:
        """Start the call in a new task, which runs in a copy of the caller's context."""
        self._previous_undone, self._caller.abandoned = self._caller.abandoned, None
        self._task = self._thread.loop.create_task(self._run(), context=self._context)

    async def _run(self) -> None:
        ON_BEHALF_OF.set(self._caller)
        _CURRENT_CALL.set(ref(self))
        # The context may have been copied while the thread was bypassing the event loop with a
        # `DirectCall`. That call is either finishing here or was interrupted by a signal handler.
        # This task must not send operations through it.
        if DIRECT_CALL.get() is not None:
            DIRECT_CALL.set(None)
        if self.blocks:
            ENCLOSING.set([block.subject for block in self.blocks])
            for block in self.blocks:
                block.calls += (self._on_loss,)
            self._notice_loss()
        try:
            if self._previous_undone is not None:
                await self._let_abandoned_call_end(self._previous_undone)
            self.error = self._interruption
            if self.error is None:
                with anyio.CancelScope() as self._scope:
                    # Start the function even if the thread has stopped waiting, since it may have a
                    # release to send.
                    if self._is_abandoned:
                        self._scope.cancel()
                    self._value = await self._function()
                if self._scope.cancelled_caught:
                    self.error = self._interruption or ClosedError("the caller stopped waiting")
        except asyncio.CancelledError as error:
            self.error = (
                ended_error() if self._thread.is_closing else error
            )  # unless the loop is closing at exit, application code raised this cancellation
        except BaseException as error:  # noqa: BLE001 - raised in the thread
            self.error = error
        if self.blocks:
            self._leave_blocks()
        # Free the task in the event loop. In the calling thread, Python would discard a Ctrl-C that
        # arrived during the task's finalizers.
        self._task, self._scope, self._is_finished = None, None, True
        if self._is_abandoned:
            self._start_undo()
        self._open_gate()

    def _leave_blocks(self) -> None:
        # A call can succeed although it was interrupted, if the interruption came late. Count the
        # thread as aware of a loss only if the call raises.
        raises_loss = self._interruption is not None and self.error is not None
        for block in self.blocks:
            block.calls = tuple(one for one in block.calls if one != self._on_loss)
            if raises_loss and block.cleanup is not None and block.why_lost() is not None:
                block.cleanup.note_interruption()
        self.blocks = []

    @staticmethod
    async def _let_abandoned_call_end(undone: asyncio.Event) -> None:
        """Let the caller's interrupted call withdraw its request or return its grant first."""
        with anyio.move_on_after(_UNDO_TIMEOUT_S):
            await undone.wait()

    def _open_gate(self) -> None:
        """Wake the calling thread by releasing the lock that it waits on.

        The lock may already be released, if the thread was interrupted before an earlier wake-up.
        """
        if self._gate.locked():
            self._gate.release()

    def interrupt(self, error: FolkmootError) -> None:
        """Cancel the call so that it raises `error`, unless it is uninterruptible or already
        interrupted.
        """
        if self._is_interruptible and self._interruption is None:
            self._interruption = error.with_traceback(None)
            if self._scope is not None:
                self._scope.cancel()

    def abandon(self) -> None:
        """Cancel the call because its thread has stopped waiting, and undo any result that it
        has.
        """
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
            # The undo may only have queued a release with `post`. The loop then creates a task,
            # which sends the command one iteration later. Going through both `post` and `call_soon`
            # ensures that `_undone` is set after that.
            with suppress(ClosedError):
                self._thread.post(partial(self._thread.loop.call_soon, self._undone.set))

    async def call_back(self, function: Callable[[], Any], cancelled: Callable[[], None]) -> Any:
        """Run a function in the thread that waits for this call, and return its result.

        A thread cannot be cancelled. If this task is cancelled, it calls `cancelled()` and keeps
        waiting for the function. The function's result or `Exception` is then discarded, because
        the function may have stopped early. The same applies if the loss of an enclosing grant
        interrupts the call. Other exceptions, such as `KeyboardInterrupt` and `SystemExit`, always
        propagate.
        """
        await self._end_if_interrupted()
        ended = self._callback_done = asyncio.Event()
        result: Any = None
        # The exception's traceback refers to this list, so it is emptied to avoid a cycle.
        raised: list[BaseException] = []
        process = this_process()

        def run_in_caller() -> None:
            nonlocal result
            try:
                result = function()
            except BaseException as error:
                if process is not this_process():
                    raise  # the function has forked, and no task awaits the outcome in this child
                raised.append(error)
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
            if not raised or isinstance(raised[0], Exception):
                raised.clear()
                raise
        if raised:
            raise raised.pop()
        return result

    def _on_loss(self, error: FolkmootError) -> None:
        """Interrupt the call because the grant of an enclosing `with` block was lost or revoked.

        If the thread already knew that it had to stop, the call is a cleanup and may be allowed to
        continue.
        """
        if self._is_cleanup:
            self._notice_loss()
        else:
            self.interrupt(error)

    def _notice_loss(self) -> None:
        """Interrupt the call if the grant of an enclosing `with` block is lost or revoked.

        The call continues if the thread already knows that, and `Cleanup.admit()` allows it to
        clean up.

        This also checks the grants' deadlines, because the event loop's timers may not have fired
        yet.
        """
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
"""The call that the current task serves.

The reference is weak because the call owns this context. With a cycle, only the garbage collector
would free calls, and new calls could not reuse memory that is still in the CPU cache.
"""


def present_call() -> Call[Any]:
    """Return the blocking call that the event loop's current task is running for a thread."""
    call = _CURRENT_CALL.get()()
    assert call is not None, "a call lives while its task does"
    return call


def forked_in_function(parent_pid: int) -> UsageError:
    """Return the error for a forked child that returns from a function that Folkmoot has called."""
    return UsageError(
        f"process {os.getpid()} was forked in a function that process {parent_pid} "
        "passed to Folkmoot, and cannot return from it: end the child with os._exit()"
    )
