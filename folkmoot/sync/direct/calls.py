"""Reads and writes on the direct path.

The async proxy's own method runs in the calling thread, and hands its one operation to a
`DirectCall`. There are three outcomes:

    the reply arrives, and is committed     the method continues with it
    nothing was published                   the method starts again in the event loop
    anything else                           the loop adopts the operation, and the caller waits

`tests/sync/generator.py` lists the methods that qualify. Each sends exactly one operation, awaits
nothing else, and has no effect before that.
"""

from __future__ import annotations

import sys
import threading
from asyncio import _get_running_loop  # what `asyncio` offers to event loops
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, TypeVar

from folkmoot.api.surroundings import SURROUNDINGS
from folkmoot.core.client.resource import Call, ReadCall, ResourceHandle, fence_pair
from folkmoot.core.errors import FolkmootError, UsageError
from folkmoot.core.protocol.client_frames import weigh_operation
from folkmoot.core.protocol.codec_record import DEFAULT_CODEC
from folkmoot.core.session.loan import DIRECT_CALL, NeedsLoop
from folkmoot.core.types import Consistency, Duration, integer, level, seconds
from folkmoot.primitives.values.encoding import DecodeError
from folkmoot.sync import thread
from folkmoot.sync.direct.exchange import Exchange
from folkmoot.sync.direct.lender import Lane
from folkmoot.sync.process import Process, this_process

if TYPE_CHECKING:
    from folkmoot.sync.direct.loan import Loan

R = TypeVar("R")

TIMEOUT_MIN_S = 0.05
"""A call with a shorter timeout goes through the event loop, because a borrower waits longer."""
_CODEC_ERRORS = (FolkmootError, TypeError, ValueError, OverflowError, RecursionError)


def borrow(lane: Lane | None, process: Process, *, is_cleanup: bool = False) -> Loan | None:
    """Return the loan if the calling code may use it now. Otherwise the loop knows what to do."""
    if lane is None:
        return None
    loan = lane.loan  # first: if the loop changes anything that is checked below, it has ended
    if loan is None:
        lane.want()
        return None
    loop, client = process.thread, loan.client
    if (
        process is not this_process()
        or loop is None
        or loop.posted  # a direct call must not overtake an abandoned one
        or client._dropped  # noqa: SLF001 - the next turn closes these resources
        or client.now() >= loan.session.until
        or (client.telemetry is not None and client.telemetry.is_active)
        or loop.lock_type is not threading.Lock
        or SURROUNDINGS.get() is not None
        or _get_running_loop() is not None
        or ("trio" in sys.modules and thread.is_in_trio())
    ):
        return None
    if not is_cleanup and process.blocks.may_enclose():
        for block in process.blocks.enclosing(loop.host.local.caller):
            if block.why_lost() is not None:
                return None
    return loan


def is_plain(proxy: Any) -> bool:
    """Return whether an async proxy runs no code of the application to encode and decode values."""
    if not type(proxy).__module__.startswith("folkmoot."):
        return False
    # For a missing attribute, `getattr` would build an error message, which is slow.
    inner = getattr(proxy, "__dict__", {}).get("_map", proxy)
    values = getattr(inner, "_values", None)
    return values is None or bool(getattr(values, "_is_plain", False))


class DirectCall(Exchange):
    """One call of a proxy's method, in the calling thread."""

    __slots__ = ("_adopted", "_body", "_fence", "_loan", "_read", "resource")
    _adopted: Any
    _body: bytes
    _fence: tuple[int, int] | None

    def __init__(self, loan: Loan, resource: ResourceHandle) -> None:
        self.results = []
        self.resource = resource
        self._loan = loan
        self._read: tuple[Consistency, int] | None = None

    def run(self, method: Callable[[Any], Any], proxy: object) -> Any:
        """Return the result of `await method(proxy)`. Raises NeedsLoop."""
        if self.resource.target.codec.followed != DEFAULT_CODEC:
            raise NeedsLoop  # a mix of codecs takes any exception for a reason to try the other
        outer = DIRECT_CALL.get()
        try:
            DIRECT_CALL.set(self)
            awaited = method(proxy).send(None)
        except StopIteration as end:
            return end.value
        except BaseException as error:
            if self._loan.pending is self:
                thread.wake_loop()
            if isinstance(error, UsageError | DecodeError):
                _raise_interruption(error)
            raise
        finally:
            DIRECT_CALL.set(outer)
        raise AssertionError(f"a direct call on {self.resource!r} awaited {awaited!r}")

    async def write(
        self, operation: Any, args: tuple[Any, ...], fence: object, timeout_s: float | None
    ) -> Any:
        """Send a command and return its result, as `Proxy._write` does."""
        loan, resource = self._loan, self.resource
        target, session, progress = resource.target, loan.session, loan.progress
        timeout_s = self._check(timeout_s)
        if not target.known or target.codec.pending is not None or target.codec.unchecked:
            raise NeedsLoop
        self._fence = fence = None if fence is None else fence_pair(fence)
        self._body, parts = weigh_operation(operation.__name__, args, fence)
        packed = session.operation(target, self._body, parts, fenced=fence is not None)
        self.frame, self.sent_at = session.command_frame(progress, packed), loan.client.now()
        answer = session.command_answer(progress, loan.exchange(progress, self))
        if answer is not None and loan.commit(answer[2], loan.acknowledgement(self)):
            return answer[0]
        return self._finish_in_loop(lambda left_s: self._adopted.wait(left_s), timeout_s)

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
        session, progress, codec = loan.session, loan.progress, target.codec
        if type(at_least) is not int or at_least:
            at_least = integer(at_least, "at_least", 0)
        timeout_s = self._check(None if timeout is None else seconds(timeout))
        if type(consistency) is not Consistency:
            consistency = level(consistency)
        self._read = consistency, at_least
        has_record = not target.known and codec.is_supported
        if has_record and (codec.hint or not codec.index):
            raise NeedsLoop
        self._body, parts = weigh_operation(operation.__name__, args)
        packed = session.operation(target, self._body, parts, fenced=False)
        self.frame = session.read_frame(progress, packed, consistency, at_least)
        self.sent_at = loan.client.now()
        answer = session.read_answer(progress, loan.exchange(progress, self))
        if answer is not None:
            value, index, progress = answer
            is_expected = not has_record or (type(value) is list and value[1:] == [codec.record])
            if is_expected and loan.commit(progress):
                return value[0] if has_record else value, index
        return self._finish_in_loop(self._read_in_loop, timeout_s)

    def _check(self, timeout_s: float | None) -> float | None:
        """Return the timeout that applies. Raises NeedsLoop for what only the loop handles."""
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

    # In the event loop

    def adopt(self) -> Call[Any] | ReadCall:
        """Return an ordinary operation with the bytes that were sent."""
        if self._read is None:
            self._adopted = Call(self.resource, "", (), self._fence)
        else:
            self._adopted = ReadCall(self.resource, "", (), *self._read)
        self._adopted.body = self._body
        return self._adopted  # type: ignore[no-any-return]

    async def _read_in_loop(self, timeout_s: float | None) -> tuple[Any, int]:
        call = self._adopted
        if timeout_s is not None:
            self.resource.client.expire_after(call, timeout_s)
        try:
            return await call.waiter.wait(), call.index
        finally:
            if not call.done:
                self.resource.client.core.reads.withdraw(call)
                call.waiter.set_result(None)  # or it would stay among the timeouts


def _raise_interruption(error: BaseException) -> None:
    """Raise a signal handler's exception that a codec has reported as its own failure."""
    cause = error.__cause__
    if type(cause) is TypeError:  # a typed value is read back, and that failed
        cause = cause.__cause__
    if cause is not None and not isinstance(cause, _CODEC_ERRORS):
        raise cause from None
