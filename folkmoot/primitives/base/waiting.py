"""Base of each proxy with operations that wait until something is true on the servers.

The machine behind it is in `waiting_machine.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, ClassVar

from folkmoot.core import lazy_attrs
from folkmoot.core.client.deadline import LAST_ANSWER_S, Deadline, Retry
from folkmoot.core.client.resource import Call
from folkmoot.core.diagnostics.internal_members import internal
from folkmoot.core.errors import (
    FolkmootError,
    OperationTimeout,
    OutcomeUnknown,
    ResourceBroken,
    ResourceDeleted,
)
from folkmoot.core.protocol.choice import next_request
from folkmoot.core.runtime import real_time
from folkmoot.core.runtime.wakeup import Waiter
from folkmoot.core.session.requests import Ending, Request
from folkmoot.core.types import Duration
from folkmoot.primitives.base.proxy import Proxy
from folkmoot.primitives.base.waiting_machine import WaitersState, WaitingMachine

if TYPE_CHECKING:
    from folkmoot.core.client.client import ResourceHandle

Answer = tuple[Any, int]
"""What was waited for, and the revision at which it was so."""


@internal("all")
@lazy_attrs.frozen
class Waits:
    """A waiter at a latch or barrier."""

    session: int
    client: str
    """The name of the session's client."""
    since: float
    """Log time in seconds."""

    @classmethod
    def all(cls, found: WaitersState) -> tuple[int, tuple[Waits, ...], float]:
        """Return what the cluster says: how many wait, the first of them, and its log time."""
        waiters = (
            cls(session, client, since / 1000) for session, client, since in found["waiters"]
        )
        return found["waiting"], tuple(waiters), found["time"] / 1000


class _Wait(Request):
    """One command that the cluster answers when its condition becomes true.

    The condition may become true while the caller gives up. After a timeout that still counts, so
    a party is never told that it was not counted when it was.
    """

    resource: ResourceHandle
    key: int
    call: Call[Any]

    def __init__(
        self, resource: ResourceHandle, title: str, abandon: Callable[..., object]
    ) -> None:
        client = self._client = resource.client
        self.resource = resource
        self.key = next_request(client.numbers, client.requests.keys_of(resource))
        self.is_accepted = False
        """Whether the cluster has confirmed the command."""
        self._title = title
        self._abandon = abandon
        self._result = Waiter[Answer]()

    async def run(self, operation: Any, args: Sequence[object], left: Deadline) -> Answer | None:
        """Send `operation(request, *args)` and return its answer, or None at the deadline."""
        self._client.check_alone(f"waiting for {self._title}")
        requests, left_s = self._client.requests, left.seconds()
        call = self.call = self.resource.send(operation, self.key, *args)
        requests.add(self)
        try:
            with real_time.move_on_after(left_s) as scope:
                await call.waiter.wait()  # unlike `call.wait`, a timeout does not give it up
                self.is_accepted = True
                answer = await call.wait() or await self._result.wait()
            if scope.cancelled_caught:
                answer = await self._last_answer(is_query=left_s == 0)
        except BaseException:
            call.withdraw()
            requests.cancel(self)
            raise
        requests.remove(self)
        return None if answer is None else (answer[0], answer[1])

    async def _last_answer(self, *, is_query: bool) -> Answer | None:
        """Withdraw it after a timeout, and return its answer if that came first."""
        client, call = self._client, self.call
        if not is_query and not call.done and client.core.pipeline.withdraw(call):
            call.abandon()
            return None  # it was never sent
        withdrawal = self.resource.undo(WaitingMachine.withdraw, self.key)
        limit_s = client.config.connect_timeout_s if is_query else LAST_ANSWER_S
        with (
            real_time.move_on_after(limit_s) as scope,
            suppress(ResourceDeleted, ResourceBroken),  # it may have counted before that
        ):
            if await withdrawal.wait():
                return None
        if scope.cancelled_caught:
            raise OutcomeUnknown(f"{self._title}: the cluster has not said whether this counted")
        answer: Answer | None = await call.wait()
        return await self._result.wait() if not answer and self._result.done else answer

    def undo(self) -> None:
        """Abandon it, whether or not it has been answered."""
        self.resource.undo(self._abandon, self.key)

    def on_event(self, index: int, kind: str, payload: Any) -> None:
        """Deliver its answer."""
        if kind == "done":
            self._result.set_result((payload[1], index))

    def on_end(self, ending: Ending) -> None:
        """Fail the wait."""
        self._result.set_exception(ending.error(self._title))


class Waiting(Proxy):
    """Base class of proxies for a `WaitingMachine`. A subclass waits with `_wait()`."""

    _abandon: ClassVar[Callable[..., object]] = WaitingMachine.withdraw
    """The command that ends a request which nobody wants any more, whatever has become of it."""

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
            again: Resend the command if the session is lost. `()` repeats `args`. Any other tuple
                replaces them once the cluster has accepted the first command.

        Returns:
            The answer and its revision.

        Raises:
            OperationTimeout: The timeout expired and the request was withdrawn.
            OutcomeUnknown: The timeout expired and the cluster did not confirm the withdrawal.
            SessionExpired: The session was lost and `again` is `None`.
        """
        left = Deadline(timeout)
        retry = Retry(self._client, left, is_established=False)
        while True:
            request = _Wait(self._resource, repr(self), type(self)._abandon)  # noqa: SLF001 - its own
            try:
                answer = await request.run(operation, args, left)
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
