"""Base of each proxy with operations that wait until something is true on the servers.

The machine behind it is in `_waiting_machine.py`.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, ClassVar

import anyio
import attrs
from anyio.lowlevel import checkpoint

from folkmoot.core.choice import next_request
from folkmoot.core.client.resource import Call
from folkmoot.core.errors import (
    ClosedError,
    CommandError,
    OperationTimeout,
    OutcomeUnknown,
    ResourceBroken,
    ResourceDeleted,
    SessionExpired,
    StorageFull,
)
from folkmoot.core.session.events import LAST_EVENTS, end_of_resource
from folkmoot.core.types import ConnectionState, Duration
from folkmoot.core.wakeup import Waiter
from folkmoot.primitives._options import Budget
from folkmoot.primitives._proxy import Proxy
from folkmoot.primitives._waiting_machine import WaitersState, WaitingMachine

if TYPE_CHECKING:
    from folkmoot.core.client.client import ResourceHandle

LAST_S = 1.0
"""So much longer than its timeout a call may take, to learn whether it was counted."""
Answer = tuple[Any, int]
"""What was waited for, and the revision at which it was so."""


@attrs.frozen
class Waits:
    """Who waits for something, for operators."""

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


class _Requests:
    """The requests of one proxy that wait. It listens exactly while there is one.

    A race, and why nothing is lost or left behind:

        1. the command is sent             the request is known here already
        2. it becomes true                 "done" arrives, perhaps before the task has run
        3. the task is cancelled           `withdraw` is sent, behind the command, whatever has
                                           happened to either answer
        3. or its time runs out            the same; but what had become true before counts, so that
                                           nobody is told that he was not counted, and was
    """

    def __init__(
        self, resource: ResourceHandle, title: str, abandon: Callable[..., object]
    ) -> None:
        self._resource = resource
        self._title = title
        self._abandon = abandon
        self._waiters: dict[int, Waiter[Answer]] = {}

    async def wait(
        self, operation: Any, *args: object, left_s: float | None, on_taken: Callable[[], None]
    ) -> Answer | None:
        """Send a command that takes (request, *args), and wait for its answer.

        None where it did not become true within `left_s`; 0 asks whether it is true.
        `on_taken` is called when the cluster has said that it has the command.
        """
        self._resource.client.check_alone(f"to wait for {self._title}")
        resource = self._resource
        request = next_request(resource.client.numbers, self._waiters)
        call, may_wait = resource.send(operation, request, *args), True
        if not self._waiters:
            resource.listen(self)
        waiter = self._waiters[request] = Waiter[Answer]()
        try:
            with anyio.move_on_after(left_s) as scope:
                await call.waiter.wait()  # without giving it up when the time has run out
                on_taken()
                answer = await call.wait() or await waiter.wait()
            if scope.cancelled_caught:
                answer = await self._last_answer(call, request, waiter, asks=left_s == 0)
            may_wait = False
            return None if answer is None else (answer[0], answer[1])
        except (CommandError, StorageFull, SessionExpired, OutcomeUnknown) as error:
            # Without the session, or the resource, nothing waits.
            deleted_at = error.data if isinstance(error, ResourceDeleted) else None  # of the event
            may_wait = deleted_at is not None and call.outlives(deleted_at)
            raise
        finally:
            del self._waiters[request]
            if not self._waiters:
                resource.unlisten(self)
            if may_wait and not call.withdraw():
                self._withdraw(self._abandon, request)

    async def _last_answer(
        self, call: Call[Any], request: int, waiter: Waiter[Answer], *, asks: bool
    ) -> Answer | None:
        """Withdraw a request whose time has run out; return its answer if it has one after all.

        Raises OutcomeUnknown where nobody says so in time.
        """
        client = self._resource.client
        if not asks and not call.waiter.done and client.core.pipeline.withdraw(call):
            call.abandon()
            return None  # it was never sent
        withdrawn = self._withdraw(WaitingMachine.withdraw, request)
        with anyio.move_on_after(client.config.connect_timeout_s if asks else LAST_S) as scope:
            with suppress(ResourceDeleted, ResourceBroken):  # it may have counted before that
                if await withdrawn.wait():
                    return None
        if scope.cancelled_caught:
            call.abandon()
            self._withdraw(self._abandon, request)
            raise OutcomeUnknown(f"{self._title}: the cluster has not said whether this counted")
        return await call.wait() or await waiter.wait() if waiter.done else await call.wait()

    def _withdraw(self, operation: Callable[..., object], request: int) -> Call[Any]:
        call = self._resource.insist(operation, request)
        self._resource.client.note_withdrawal(request, call)
        return call

    def on_event(self, index: int, kind: str, payload: Any) -> None:
        """Take the answer to a request, or the end of all."""
        if kind == "done":
            waiter = self._waiters.get(payload[0])
            if waiter is not None:  # else: withdrawn, or another proxy's
                waiter.set_result((payload[1], index))
        elif kind in LAST_EVENTS:
            for waiter in self._waiters.values():
                waiter.set_exception(end_of_resource(kind, payload, index, self._title))

    def on_state(self, state: ConnectionState, cause: str) -> None:
        """End all that wait with the session."""
        for waiter in self._waiters.values():
            if state is ConnectionState.EXPIRED:
                text = f"{self._title}: the session has ended while this waited: {cause}"
                waiter.set_exception(SessionExpired(text))
            elif state is ConnectionState.CLOSED:
                waiter.set_exception(ClosedError(f"{self._title}: the client was closed"))


class Waiting(Proxy):
    """What those have in common that wait."""

    _abandon: ClassVar[Callable[..., object]] = WaitingMachine.withdraw
    """The command that ends a request which nobody wants any more, whatever has become of it."""

    def __init__(self, resource: ResourceHandle) -> None:
        super().__init__(resource)
        self._requests = _Requests(resource, repr(self), type(self)._abandon)  # noqa: SLF001 - its own

    async def _wait(
        self,
        operation: Callable[..., object],
        *args: object,
        timeout: Duration | None = None,
        wanted: str = "",
        again: tuple[object, ...] | None = None,
    ) -> Answer:
        """Send a command that takes (request, *args), and wait for its answer.

        Cancelled, or out of time, it withdraws; then OperationTimeout is raised, or OutcomeUnknown
        where the cluster could not be asked whether it counted. `again`: it goes on through the
        loss of a session, after which the cluster knows nothing of it any more, with these
        arguments once it has had the first ones; else SessionExpired is raised.
        """
        budget = Budget(timeout)

        def taken() -> None:
            nonlocal args
            args = again or args

        while True:
            try:
                answer = await self._requests.wait(
                    operation, *args, left_s=budget.seconds(), on_taken=taken
                )
            except (SessionExpired, OutcomeUnknown):
                if again is None:
                    raise
                answer = None
                await checkpoint()
                if budget.seconds() != 0.0:
                    continue
            if answer is not None:
                return answer
            where = self._client.describe_connection()
            raise OperationTimeout(f"{self!r}: timed out waiting for {wanted}; {where}")
