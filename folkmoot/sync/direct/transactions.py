"""Commits a transaction from the calling thread, without the event loop.

Each operation's method runs up to its command, as it does in the loop. If the transaction is not
simply applied, the loop takes the commands over and resumes the methods.
"""

# ruff: noqa: SLF001 - this is the direct form of `Transaction._commit()`

from __future__ import annotations

import types
from collections.abc import Awaitable, Callable, Generator, Sequence
from contextlib import suppress
from contextvars import copy_context
from typing import TYPE_CHECKING, Any, NoReturn

from folkmoot.api.transaction import Begun, Transaction, finish_steps
from folkmoot.client.deadline import Deadline
from folkmoot.client.resource import (
    NO_TIMEOUT,
    Call,
    ResourceHandle,
    check_explicit_codec,
    fence_pair,
)
from folkmoot.client.session.codec_state import Encoding
from folkmoot.client.session.loan import DIRECT_CALL, NeedsLoop
from folkmoot.client.session.loan_transactions import LentTransaction
from folkmoot.core.types import seconds
from folkmoot.primitives.values.comparisons import Comparisons
from folkmoot.runtime.wakeup import Waiter
from folkmoot.sync.direct.calls import TIMEOUT_MIN_S
from folkmoot.sync.direct.exchange import Exchange, new_command
from folkmoot.sync.runtime import thread

if TYPE_CHECKING:
    from folkmoot.sync.direct.loan import Loan


class DirectTransaction(Exchange):
    """The first attempt to commit a transaction. Its methods see it as their `DirectCall`."""

    __slots__ = (
        "_is_committed",
        "_loan",
        "_marker",
        "_resources",
        "_transaction",
        "calls",
        "pending",
    )
    request: LentTransaction
    is_alone = False

    def __init__(
        self, loan: Loan, transaction: Transaction, resources: Sequence[ResourceHandle]
    ) -> None:
        """`resources` has the resource of each operation."""
        self.results = []
        self.calls: list[Call[Any]] = []
        self.pending: Encoding | None = None
        self._loan, self._transaction, self._resources = loan, transaction, resources
        self._is_committed = False

    def run(self) -> None:
        """Commit the transaction. Raises `NeedsLoop` if nothing was sent."""
        transaction, comparisons = self._transaction, Comparisons()
        timeout_s = None if transaction._timeout is None else seconds(transaction._timeout)
        limit_s = self._loan.client.default_timeout_s if timeout_s is None else timeout_s
        if limit_s is not None and limit_s < TIMEOUT_MIN_S:
            raise NeedsLoop
        context, begun = copy_context(), Begun()
        try:
            context.run(self._send, comparisons, begun)
        except BaseException:
            if self._loan.pending is self:
                thread.wake_loop()
            raise
        if self._is_committed:
            with suppress(StopIteration):
                awaited = context.run(finish_steps(begun).send, None)
                raise AssertionError(f"an operation of a transaction awaited {awaited!r}")
        elif self.is_published:
            thread.run(lambda: self._finish(comparisons, begun, timeout_s))
        else:
            raise NeedsLoop

    def _send(self, comparisons: Comparisons, begun: Begun) -> None:
        loan, progress = self._loan, self._loan.progress
        DIRECT_CALL.set(self)
        self._transaction._begin(self.calls, comparisons, begun)
        self.request = LentTransaction(loan.session, progress, self.calls)
        if loan.exchange(progress, self):
            self._is_committed = loan.commit(self, loan.acknowledgement(self))

    # The operations' methods use these members.

    @property
    def resource(self) -> ResourceHandle:
        """The resource of the operation that is starting."""
        return self._resources[min(len(self.calls), len(self._resources) - 1)]

    async def write(self, operation: Any, args: tuple[Any, ...], fence: object, _: object) -> Any:
        """Add a command, and return its result once the transaction has one."""
        resource, position = self.resource, len(self.calls)
        if resource.target.deleted:
            raise NeedsLoop
        name = operation if type(operation) is str else operation.__name__
        pair = None if fence is None else fence_pair(fence)
        call = new_command(resource, name, args, pair, self.pending)
        call.is_alone, self.pending = False, None
        self.calls.append(call)
        await _suspend()
        if not self._is_committed:
            return await call.wait(NO_TIMEOUT)
        if resource.target.codec.unchecked:
            check_explicit_codec(resource.target)
        return self.request.members[position].value

    def read(self, *_: object) -> NoReturn:
        """Leave it to the event loop to refuse an operation that is not a write."""
        raise NeedsLoop

    def in_loop(self, _: Callable[[], Awaitable[object]]) -> NoReturn:
        """Leave it to the event loop to refuse an operation that is not a single command."""
        raise NeedsLoop

    # These methods run in the event loop.

    def adopt(self) -> list[Call[Any]]:
        """Take the commands over in the event loop."""
        for call in self.calls:
            call.waiter = Waiter()
        self._marker = new_marker(self._loan, len(self.calls))
        return [self._marker, *self.calls]

    async def _finish(
        self, comparisons: Comparisons, begun: Begun, timeout_s: float | None
    ) -> None:
        client = self._loan.client
        client.check_process()  # a signal handler may have forked
        deadline = Deadline(None if timeout_s is None else self.time_left(client, timeout_s))
        refused = await self._marker.wait(self.time_left(client, timeout_s))
        await finish_steps(begun)
        await self._transaction._conclude(self.calls, refused, comparisons, deadline)


def new_marker(loan: Loan, count: int) -> Call[int | None]:
    """Return the command that makes a transaction of the next `count`. Only for the event loop."""
    return Call(loan.client.directory, "together", (count,), None)


@types.coroutine
def _suspend() -> Generator[None, None, None]:
    yield
