"""The base class of proxies that wait for a condition on the servers, such as an open latch.

A timeout or cancellation withdraws the request. `waiting_machine.py` is the server side.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, ClassVar

from folkmoot.client.deadline import LAST_ANSWER_S, Deadline, Retry
from folkmoot.client.resource import Call
from folkmoot.client.session import outcomes
from folkmoot.client.session.outcomes import OutcomeTracker
from folkmoot.client.session.requests import Ending, Request
from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.internal_members import internal
from folkmoot.core.errors import (
    CommandError,
    FolkmootError,
    OperationTimeout,
    OutcomeUnknown,
    ResourceBroken,
    ResourceDeleted,
)
from folkmoot.core.protocol.choice import next_request
from folkmoot.core.types import Duration
from folkmoot.primitives.base.proxy import Proxy
from folkmoot.primitives.base.waiting_machine import WaitersState, WaitingMachine
from folkmoot.runtime import real_time
from folkmoot.runtime.wakeup import Waiter

if TYPE_CHECKING:
    from folkmoot.client.client import ResourceHandle

Answer = tuple[Any, int]
"""The result of a wait, and the revision at which its condition became true."""


@internal("all")
@lazy_attrs.frozen
class Waits:
    """A waiter at a latch or barrier."""

    session: int
    client: str
    """The name of the session's client."""
    since: float
    """Log time at which the wait began, in seconds."""

    @classmethod
    def all(cls, found: WaitersState) -> tuple[int, tuple[Waits, ...], float]:
        """Convert a query result to (number of waiters, first waiters, log time in seconds)."""
        waiters = (
            cls(session, client, since / 1000) for session, client, since in found["waiters"]
        )
        return found["waiting"], tuple(waiters), found["time"] / 1000


class Wait(Request):
    """One command that the cluster completes when its condition becomes true.

    The condition may become true between the caller's timeout and the withdrawal of the request.
    The wait then succeeds. A party that a barrier has counted is thus never told that it timed out.
    """

    resource: ResourceHandle
    key: int
    call: Call[Any]

    def __init__(
        self,
        resource: ResourceHandle,
        title: str,
        abandon: Callable[..., object],
        withdraw: Callable[..., object] = WaitingMachine.withdraw,
    ) -> None:
        """`withdraw` ends the request only while it waits, and `abandon` in any case."""
        client = self._client = resource.client
        self.resource = resource
        self.key = next_request(client.numbers, client.requests.keys_of(resource))
        self.is_accepted = False
        """Whether the cluster has responded to the command that starts the wait, without
        an error.
        """
        self._title = title
        self._abandon, self._withdraw = abandon, withdraw
        self._result = Waiter[Answer]()

    async def run(
        self, operation: Any, args: Sequence[object], left: Deadline, sent: OutcomeTracker
    ) -> Answer | None:
        """Send `operation(request, *args)` and return its answer, or None at the deadline."""
        self._client.check_alone(f"waiting for {self._title}")
        requests, left_s = self._client.requests, left.seconds()
        call = self.call = self.resource.send(operation, self.key, *args)
        requests.add(self)
        sent.add(call)
        try:
            with real_time.move_on_after(left_s) as scope:
                # Unlike `call.wait`, this does not abandon the command if the timeout expires.
                await call.waiter.wait()
                self.is_accepted = True
                answer = await call.wait() or await self._result.wait()
            if scope.cancelled_caught:
                answer = await self._withdraw_after_timeout(is_query=left_s == 0)
        except BaseException as error:
            call.withdraw()
            requests.cancel(self)
            if not isinstance(error, CommandError):  # which is the cluster's answer to the wait
                sent.report(error)
            raise
        requests.remove(self)
        return None if answer is None else (answer[0], answer[1])

    async def _withdraw_after_timeout(self, *, is_query: bool) -> Answer | None:
        """Withdraw the request after a timeout. Return its result if it completed first.

        `is_query` means that the timeout was 0: the command is still sent, to test the condition
        once. Raise OutcomeUnknown if the cluster does not respond to the withdrawal in time.
        """
        client, call = self._client, self.call
        if not is_query and not call.done and client.core.pipeline.withdraw(call):
            call.abandon()
            return None  # the command was never sent
        withdrawal = self.resource.undo(self._withdraw, self.key)
        limit_s = client.config.connect_timeout_s if is_query else LAST_ANSWER_S
        with (
            real_time.move_on_after(limit_s) as scope,
            suppress(ResourceDeleted, ResourceBroken),  # the wait may have completed earlier
        ):
            if await withdrawal.wait():
                return None
        if scope.cancelled_caught:
            raise OutcomeUnknown(
                f"{self._title}: the wait timed out, and the cluster did not confirm its "
                "withdrawal, so it may have completed"
            )
        answer: Answer | None = await call.wait()
        return await self._result.wait() if not answer and self._result.done else answer

    def undo(self) -> None:
        """Send the command that abandons the request, even if the request has completed."""
        self.resource.undo(self._abandon, self.key)

    def on_event(self, index: int, kind: str, payload: Any) -> None:
        """Complete the wait with the result in a `done` event."""
        if kind == "done":
            self._result.set_result((payload[1], index))

    def on_end(self, ending: Ending) -> None:
        """Fail the wait."""
        self._result.set_exception(ending.error(self._title))


class Waiting(Proxy):
    """Base class of proxies for a `WaitingMachine`. A subclass waits with `_wait()`."""

    _abandon: ClassVar[Callable[..., object]] = WaitingMachine.withdraw
    """The command that is sent when a wait is cancelled or fails, even if it has completed."""
    _withdraw: ClassVar[Callable[..., object]] = WaitingMachine.withdraw
    """The command that is sent after a timeout. It returns whether the request was waiting."""

    async def _wait(
        self,
        operation: Callable[..., object],
        *args: object,
        timeout: Duration | None = None,
        wanted: str = "",
        again: tuple[object, ...] | None = None,
    ) -> Answer:
        """Send a command and wait for its answer. A timeout or cancellation withdraws it.

        Args:
            operation: The machine's command, which takes `(request, *args)`.
            *args: The command's remaining arguments.
            timeout: Seconds to wait. `None` means no limit.
            wanted: What the caller waits for, as named in the timeout's message.
            again: Resend the command after a temporary error, such as a lost session. `()` repeats
                `args`. Any other tuple replaces them once the cluster has accepted the first
                command.

        Returns:
            The answer and its revision.

        Raises:
            OperationTimeout: The timeout expired and the request was withdrawn.
            OutcomeUnknown: The timeout expired and the cluster did not confirm the withdrawal.
            SessionExpired: The session was lost and `again` is `None`.
        """
        left = Deadline(timeout)
        retry = Retry(self._client, left, is_established=False)
        sent = OutcomeTracker(outcomes.ARRIVAL if again is None else outcomes.READ_ONLY)
        endings = type(self)._abandon, type(self)._withdraw  # noqa: SLF001 - its own
        while True:
            request = Wait(self._resource, repr(self), *endings)
            try:
                answer = await request.run(operation, args, left, sent)
            except FolkmootError as error:
                if again is None or not retry.covers(error):
                    raise
                if left.seconds() != 0:
                    args = again if again and request.is_accepted else args
                    await retry.after(error)
                if left.seconds() != 0:
                    continue
                answer = None
            if answer is not None:
                return answer
            where = self._client.describe_connection()
            raise OperationTimeout(f"{self!r}: timed out waiting for {wanted}; {where}")
