"""Reads and writes that the calling thread sends itself, bypassing the event loop.

The async proxy's own method runs in the calling thread, and hands each of its operations to a
`DirectCall`. There are four outcomes:

    the thread gets a usable reply in time  the method continues with it
    the first operation cannot be sent      the method starts again in the event loop
    a later one cannot be sent              the loop performs it, and the method continues
    anything else                           the loop finishes it, and the method continues

So a method never starts again once it has sent something. The methods that qualify are marked
`@direct`. Each has no effect before its first operation, and passes anything else that needs the
loop to `in_event_loop`.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Awaitable, Callable
from contextvars import copy_context
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from folkmoot.api.surroundings import SURROUNDINGS
from folkmoot.client.resource import (
    Call,
    ReadCall,
    ResourceHandle,
    check_explicit_codec,
    fence_pair,
)
from folkmoot.client.session.codec_state import Encoding
from folkmoot.client.session.loan import DIRECT_CALL, LentCommand, LentRead, NeedsLoop, Progress
from folkmoot.core.protocol.client_frames import weigh_operation
from folkmoot.core.types import Consistency, Duration, integer, level, seconds
from folkmoot.runtime.backend import ON_BEHALF_OF, running_loop
from folkmoot.runtime.wakeup import Waiter
from folkmoot.sync.direct.exchange import Exchange, new_command
from folkmoot.sync.direct.lender import LoanPolicy
from folkmoot.sync.runtime import thread
from folkmoot.sync.runtime.process import Process, this_process

if TYPE_CHECKING:
    from folkmoot.sync.direct.loan import Loan

R = TypeVar("R")

TIMEOUT_MIN_S = 0.05
"""A call with a shorter timeout goes through the event loop, because a thread that uses the socket
itself waits up to `REPLY_WAIT_MS` for a reply regardless of the timeout.
"""


class Lending(Protocol):
    """A session of `folkmoot.sync`, as far as `borrow` needs it."""

    loan_policy: LoanPolicy | None
    process: Process


def borrow(
    loan_policy: LoanPolicy | None, process: Process, *, is_cleanup: bool = False
) -> Loan | None:
    """Return the `Loan` that lets this thread use the session's socket while the loop sleeps.

    Returns None if this call must go through the event loop.
    """
    if loan_policy is None:
        return None
    # Read `loan_policy.loan`, the permission to use the socket, before the checks below. The event
    # loop revokes that permission whenever it wakes. So if the loop changes any checked state
    # afterwards, the attempt to send fails safely.
    loan = loan_policy.loan
    if loan is None:
        loan_policy.want()
        return None
    loop, client = process.thread, loan.client
    if (
        process is not this_process()
        or loop is None
        or loop.posted  # do not overtake work queued for the loop, such as a cancellation
        or client.now() >= loan.session.until
        or (client.telemetry is not None and client.telemetry.is_active)
        or loop.lock_type is not threading.Lock
        or SURROUNDINGS.get() is not None
        or running_loop() is not None
        or ("trio" in sys.modules and thread.is_in_trio())
    ):
        return None
    if not is_cleanup and process.blocks.may_enclose():
        for block in process.blocks.enclosing(loop.host.local.caller):
            if block.why_lost() is not None:
                return None
    return loan


class DirectCall:
    """One call of a proxy's method, in the calling thread."""

    __slots__ = ("_first", "_progress", "_proxy", "_session", "pending", "resource")
    is_alone = True
    """Whether the method's commands are outside any transaction."""

    def __init__(self, loan: Loan, session: Lending, proxy: Any) -> None:
        self.resource: ResourceHandle = proxy._resource  # noqa: SLF001
        self.pending: Encoding | None = None
        """How this call's values were encoded. It replaces `CodecState.pending`, which only the
        event loop may use.
        """
        self._proxy = proxy
        self._session = session
        self._first: Loan | None = loan
        """The loan for the first operation, until that is published."""
        # Read this now: another thread's operation could change the codec during the encoding.
        self._progress = loan.progress

    def run(self, method: Callable[[Any], Any]) -> Any:
        """Run the coroutine `method(proxy)` to completion in this thread, and return its result.

        Raises `NeedsLoop` if nothing was sent and the call has to be repeated in the event loop.
        """
        try:
            awaited = copy_context().run(self._start, method)
        except StopIteration as end:
            return end.value
        raise AssertionError(f"a direct call on {self.resource!r} awaited {awaited!r}")

    def _start(self, method: Callable[[Any], Any]) -> object:
        return self._create(method).send(None)

    def _create(self, method: Callable[[Any], Any]) -> Any:
        """Return the method's coroutine, and mark the current context as this call's."""
        DIRECT_CALL.set(self)
        if self.resource.client.transactions:  # they record which thread has opened them
            ON_BEHALF_OF.set(thread.this_caller())
        return method(self._proxy)

    async def write(
        self, operation: Any, args: tuple[Any, ...], fence: object, timeout_s: float | None
    ) -> Any:
        """Send a command and return its result, as `Proxy._write` does."""
        resource = self.resource
        encoding, self.pending = self.pending, None
        # Only the event loop checks whether a write is inside a transaction's block.
        if not resource.client.transactions and (loan := self._loan_for(timeout_s)) is not None:
            pair = None if fence is None else fence_pair(fence)
            write = _Write(new_command(resource, operation.__name__, args, pair, encoding))
            if write.send(loan, self._progress, timeout_s):
                self._first = None
                return write.result()

        def perform() -> Awaitable[Any]:
            resource.target.codec.pending = encoding
            return self._proxy._write(operation, *args, fence=fence, timeout=timeout_s)  # type: ignore[no-any-return]  # noqa: SLF001

        return self.in_loop(perform)

    async def read(
        self,
        operation: Any,
        args: tuple[Any, ...],
        consistency: Consistency | str,
        at_least: int,
        timeout: Duration | None,
    ) -> tuple[Any, int]:
        """Send a query and return its result and index, as `Proxy._read` does."""
        resource, self.pending = self.resource, None
        if type(at_least) is not int or at_least:
            at_least = integer(at_least, "at_least", 0)
        timeout_s = None if timeout is None else seconds(timeout)
        if type(consistency) is not Consistency:
            consistency = level(consistency)
        if (loan := self._loan_for(timeout_s)) is not None:
            body, _ = weigh_operation(operation.__name__, args)
            read = _Read(resource, body, consistency, at_least)
            if read.send(loan, self._progress, timeout_s):
                self._first = None
                return read.result()
        return self.in_loop(
            lambda: resource.query(
                operation, *args, consistency=consistency, at_least=at_least, timeout=timeout_s
            )
        )

    def in_loop(self, function: Callable[[], Awaitable[R]]) -> R:
        """Await `function()` in the event loop, and return its result.

        Raises `NeedsLoop` instead if nothing has been sent yet.
        """
        if self._first is not None:
            raise NeedsLoop
        client = self.resource.client

        def perform() -> Awaitable[R]:
            client.check_process()  # a signal handler may have forked
            return function()

        return thread.run(perform)

    def _loan_for(self, timeout_s: float | None) -> Loan | None:
        """Return the loan for the next operation, or None if that has to go through the loop."""
        resource, loan = self.resource, self._first
        if timeout_s is None:
            timeout_s = resource.client.default_timeout_s
        if resource.target.deleted or (timeout_s is not None and timeout_s < TIMEOUT_MIN_S):
            return None
        if loan is None:
            loan = borrow(self._session.loan_policy, self._session.process)
            if loan is not None:
                self._progress = loan.progress
        return loan


class _Operation(Exchange):
    """One command or query of a direct call."""

    __slots__ = ("_is_committed", "_resource", "_timeout_s")
    _resource: ResourceHandle

    def send(self, loan: Loan, progress: Progress, timeout_s: float | None) -> bool:
        """Send the operation, and wait briefly. Return False if nothing was sent."""
        self.results, self._timeout_s = [], timeout_s
        try:
            self._is_committed = self._exchange(loan, progress)
        except NeedsLoop:
            return False
        except BaseException:
            if loan.pending is self:
                thread.wake_loop()
            raise
        return self._is_committed or self.is_published

    def _exchange(self, loan: Loan, progress: Progress) -> bool:
        """Return whether the operation was answered and committed."""
        raise NotImplementedError

    def _finish_in_loop(self, wait: Callable[[float | None], Awaitable[R]]) -> R:
        client = self._resource.client

        def finish() -> Awaitable[R]:
            client.check_process()  # a signal handler may have forked
            return wait(self.time_left(client, self._timeout_s))

        return thread.run(finish)


class _Write(_Operation):
    __slots__ = ("_call",)
    request: LentCommand

    def __init__(self, call: Call[Any]) -> None:
        self._call, self._resource = call, call.resource

    def _exchange(self, loan: Loan, progress: Progress) -> bool:
        request = self.request = LentCommand(loan.session, progress, self._call)
        if not loan.exchange(progress, self) or self._call.target.warns_of(request.note):
            return False
        return loan.commit(self, loan.acknowledgement(self))

    def result(self) -> Any:
        if not self._is_committed:
            return self._finish_in_loop(self._call.wait)
        if self._call.target.codec.unchecked:
            check_explicit_codec(self._call.target)
        return self.request.value

    def adopt(self) -> Call[Any]:
        self._call.waiter = Waiter()
        return self._call


class _Read(_Operation):
    __slots__ = ("_call", "_query")

    def __init__(
        self, resource: ResourceHandle, body: bytes, consistency: Consistency, at_least: int
    ) -> None:
        self._resource, self._query = resource, (body, consistency, at_least)

    def _exchange(self, loan: Loan, progress: Progress) -> bool:
        resource = self._resource
        self.request = LentRead(
            loan.session, progress, resource.target, resource.arguments, *self._query
        )
        return loan.exchange(progress, self) and loan.commit(self)

    def result(self) -> tuple[Any, int]:
        if self._is_committed:
            return self.request.value, self.request.index
        return self._finish_in_loop(self._wait)

    # These methods run in the event loop.

    def adopt(self) -> ReadCall:
        body, consistency, at_least = self._query
        self._call = ReadCall(self._resource, "", (), consistency, at_least)
        self._call.body = body
        return self._call

    async def _wait(self, timeout_s: float | None) -> tuple[Any, int]:
        call, client = self._call, self._resource.client
        if timeout_s is not None:
            client.expire_after(call, timeout_s)
        try:
            return await call.waiter.wait(), call.index
        finally:
            if not call.done:
                client.core.reads.withdraw(call)
                call.waiter.set_result(None)  # otherwise the client would keep tracking its timeout
