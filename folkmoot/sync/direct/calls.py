"""Reads and writes that the calling thread sends itself, bypassing the event loop.

The async proxy's own method runs in the calling thread, and hands its one operation to a
`DirectCall`. There are three outcomes:

    the thread gets a usable reply in time  the method continues with it
    nothing was sent                        the method starts again in the event loop
    anything else                           the loop finishes the operation, and the caller waits

`tools/generate_sync.py` lists the methods that qualify. Each sends exactly one operation, awaits
nothing else, and has no effect before that.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, TypeVar

from folkmoot.api.surroundings import SURROUNDINGS
from folkmoot.core.client.resource import (
    Call,
    ReadCall,
    ResourceHandle,
    check_explicit_codec,
    fence_pair,
)
from folkmoot.core.protocol.client_frames import weigh_operation
from folkmoot.core.runtime.backend import running_loop
from folkmoot.core.runtime.wakeup import Waiter
from folkmoot.core.session.codec_state import Encoding
from folkmoot.core.session.loan import DIRECT_CALL, LentCommand, LentRead, NeedsLoop
from folkmoot.core.session.pipeline import Command, Scope
from folkmoot.core.types import Consistency, Duration, integer, level, seconds
from folkmoot.sync.direct.exchange import Exchange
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


def may_call_directly(proxy: Any) -> bool:
    """Return whether an async proxy is built in, and any thread may run its codec."""
    if not type(proxy).__module__.startswith("folkmoot."):
        return False
    # For a missing attribute, `getattr` would build an error message, which is slow.
    inner = getattr(proxy, "__dict__", {}).get("_map", proxy)
    values = getattr(inner, "__dict__", {}).get("_values")
    return values is None or bool(getattr(values, "_is_thread_safe", False))


class _Write(Call[Any]):
    """A command that is built in the calling thread. It skips `Call.__init__`, so that it does not
    touch the client, which the event loop owns.
    """

    __slots__ = ()

    def __init__(
        self, resource: ResourceHandle, name: str, args: tuple[Any, ...], fence: Scope | None
    ) -> None:
        Command.__init__(self, resource.target, name, args, fence)
        self.resource, self.arguments = resource, resource.arguments


class DirectCall(Exchange):
    """One call of a proxy's method, in the calling thread."""

    __slots__ = ("_loan", "_operation", "_read", "pending", "resource")
    _operation: Any

    def __init__(self, loan: Loan, resource: ResourceHandle) -> None:
        self.results = []
        self.resource = resource
        self.pending: Encoding | None = None
        """How this call's values were encoded. It replaces `CodecState.pending`, which only the
        event loop may use.
        """
        self._loan = loan
        self._read: tuple[bytes, Consistency, int] | None = None

    def run(self, method: Callable[[Any], Any], proxy: object) -> Any:
        """Run the coroutine `method(proxy)` to completion in this thread, and return its result.

        Raises `NeedsLoop` if nothing was sent and the call has to be repeated in the event loop.
        """
        outer = DIRECT_CALL.get()
        try:
            DIRECT_CALL.set(self)
            awaited = method(proxy).send(None)
        except StopIteration as end:
            return end.value
        except BaseException:
            if self._loan.pending is self:
                thread.wake_loop()
            raise
        finally:
            DIRECT_CALL.set(outer)
        raise AssertionError(f"a direct call on {self.resource!r} awaited {awaited!r}")

    async def write(
        self, operation: Any, args: tuple[Any, ...], fence: object, timeout_s: float | None
    ) -> Any:
        """Send a command and return its result, as `Proxy._write` does."""
        loan, resource, name = self._loan, self.resource, operation.__name__
        target, progress = resource.target, loan.progress
        timeout_s = self._check(timeout_s)
        pair = None if fence is None else fence_pair(fence)
        call = self._operation = _Write(resource, name, args, pair)
        if self.pending is not None:
            call.is_alone = True
            call.claim_codec(self.pending, name, args, pair)
        request = self.request = LentCommand(loan.session, progress, call)
        is_answered = loan.exchange(progress, self) and not target.warns_of(request.note)
        if is_answered and loan.commit(self, loan.acknowledgement(self)):
            if target.codec.unchecked:
                check_explicit_codec(target)
            return request.value
        return self._finish_in_loop(call.wait, timeout_s)

    async def read(
        self,
        operation: Any,
        args: tuple[Any, ...],
        consistency: Consistency | str,
        at_least: int,
        timeout: Duration | None,
    ) -> tuple[Any, int]:
        """Send a query and return its result and index, as `Proxy._read` does."""
        loan, target = self._loan, self.resource.target
        progress = loan.progress
        if type(at_least) is not int or at_least:
            at_least = integer(at_least, "at_least", 0)
        timeout_s = self._check(None if timeout is None else seconds(timeout))
        if type(consistency) is not Consistency:
            consistency = level(consistency)
        body, _ = weigh_operation(operation.__name__, args)
        self._read = body, consistency, at_least
        request = LentRead(
            loan.session, progress, target, self.resource.arguments, body, consistency, at_least
        )
        self.request = request
        if loan.exchange(progress, self) and loan.commit(self):
            return request.value, request.index
        return self._finish_in_loop(self._read_in_loop, timeout_s)

    def _check(self, timeout_s: float | None) -> float | None:
        """Return the given timeout, or else the client's default.

        Raises `NeedsLoop` if the resource was deleted, or the timeout is below `TIMEOUT_MIN_S`.
        """
        assert not self.results, f"a direct call on {self.resource!r} sent a second operation"
        if timeout_s is None:
            timeout_s = self._loan.client.default_timeout_s
        if self.resource.target.deleted or (timeout_s is not None and timeout_s < TIMEOUT_MIN_S):
            raise NeedsLoop
        return timeout_s

    def _finish_in_loop(
        self, wait: Callable[[float | None], Awaitable[R]], timeout_s: float | None
    ) -> R:
        if not self.is_published:
            raise NeedsLoop
        client = self._loan.client

        def finish() -> Awaitable[R]:
            client.check_process()  # a signal handler may have forked
            if timeout_s is None:
                return wait(None)
            return wait(max(self.sent_at + timeout_s - client.now(), 0))

        return thread.run(finish)

    # These methods run in the event loop.

    def adopt(self) -> Call[Any] | ReadCall:
        """Return this request as an ordinary command or query, for the event loop to finish."""
        if self._read is None:
            self._operation.waiter = Waiter()
        else:
            body, consistency, at_least = self._read
            self._operation = ReadCall(self.resource, "", (), consistency, at_least)
            self._operation.body = body
        return self._operation  # type: ignore[no-any-return]

    async def _read_in_loop(self, timeout_s: float | None) -> tuple[Any, int]:
        call = self._operation
        if timeout_s is not None:
            self.resource.client.expire_after(call, timeout_s)
        try:
            return await call.waiter.wait(), call.index
        finally:
            if not call.done:
                self.resource.client.core.reads.withdraw(call)
                call.waiter.set_result(None)  # otherwise the client would keep tracking its timeout
