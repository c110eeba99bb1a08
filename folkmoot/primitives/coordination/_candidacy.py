"""The loop behind `Election.campaign()`, which the async and blocking APIs share.

    wait for a term -> lead(term) -> hold the term until it ends -> lost(term) -> release

A term is an ordinary grant whose block is that sequence. It therefore stops being `held` first, and
an orderly end elects a successor only after both functions have returned.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Generic, TypeVar

import anyio

from folkmoot.core.client.deadline import LEAVE_S, NO_DEADLINE, Retry
from folkmoot.core.client.resource import ResourceHandle
from folkmoot.core.errors import (
    ClosedError,
    ElectionTimeout,
    FolkmootError,
    LeadershipLost,
    LeaseLost,
    NotHeld,
    ResourceBroken,
    ResourceDeleted,
    SessionClosed,
    UsageError,
)
from folkmoot.core.runtime import real_time
from folkmoot.core.runtime.wakeup import Waiter
from folkmoot.core.session.claim_states import Input
from folkmoot.core.session.requests import CLOSED, EXPIRED, Ending
from folkmoot.core.types import Duration, seconds
from folkmoot.primitives.base.grant_machine import HeldMachine
from folkmoot.primitives.base.guarded_grant import Grant, claim_of
from folkmoot.primitives.base.lease import Lease, wait_until_renewed
from folkmoot.primitives.watching.callbacks import Calls, client_failure
from folkmoot.transport.backend import caller, is_stray_cancellation, running_task

T = TypeVar("T", bound=Grant)
Function = Callable[[T], Awaitable[object]]

_CLOSED = ClosedError, SessionClosed
_PERMANENT = *_CLOSED, LeaseLost, ResourceDeleted, ResourceBroken, UsageError
_FIRST_DELAY_S = 1.0
_DELAY_MAX_S = 30.0


class Candidacy(Generic[T]):
    """One candidate that rejoins the election until it is closed. Only the event loop changes it.

    - `term` is replaced only after the previous term has ended, and never becomes None again.
    """

    def __init__(
        self,
        resource: ResourceHandle,
        title: str,
        acquire: Callable[[], Awaitable[T]],
        lease: Lease | None,
    ) -> None:
        self.client, self.title, self._resource = resource.client, title, resource
        self.term: T | None = None
        self.error: Exception | None = None
        self.is_closed = False
        self.calls = Calls()
        """Tells when code that `run` waits for would wait for `run`."""
        self._acquire, self._lease = acquire, lease
        self._is_running = False
        self._leading: T | None = None
        """The term whose sequence has not finished."""
        self._between_terms: anyio.CancelScope | None = None
        self._waiters: set[Waiter[None]] = set()
        self._delay_s = 0.0

    async def run(self, lead: Function[T], lost: Function[T]) -> None:
        """Campaign until closed, or until an error that no retry can resolve."""
        self._is_running = True
        try:
            while (term := await self._next_term()) is not None:
                await self._hold(term, lead, lost)
        except _CLOSED:
            self.error = client_failure(self.client)
        except Exception as error:  # noqa: BLE001 - there is no caller to raise it to
            self.error = error
            self.client.warn(f"{self.title} has ended: {error}")
        finally:
            self.is_closed, self._is_running = True, False
            self._notify()

    async def wait_elected(self, timeout: Duration | None) -> T:
        """Return the current or next term."""
        with real_time.move_on_after(None if timeout is None else seconds(timeout)):
            await self._until(lambda: self.is_closed or self._is_leader)
        if self.term is not None and self.term.held and not self.is_closed:
            return self.term
        if self.is_closed:
            raise self.error or ClosedError(f"{self.title} is closed: start a new one")
        raise ElectionTimeout(
            f"{self.title} was not elected within timeout={timeout!r}, and remains a candidate"
        )

    async def resign(self) -> None:
        """End the current term, if any, and wait for its release."""
        if (term := self._leading) is not None:
            claim_of(term).revoke(Ending("resigned"))
            await self._wait_for_functions(lambda: self._leading is not term)

    def stop(self) -> None:
        """Begin to close it. Idempotent."""
        self.is_closed = True
        if self._between_terms is not None:
            self._between_terms.cancel()
        if self._leading is not None:
            claim_of(self._leading).revoke(Ending(CLOSED))
        self._notify()

    async def close(self) -> None:
        """Stop, and wait for the release of the current term."""
        self.stop()
        await self._wait_for_functions(lambda: not self._is_running)

    def never_elected(self) -> NotHeld:
        """Return the error for `term` before the first one. None would disable `fence=`."""
        return NotHeld(
            f"{self.title} has not been elected yet: test is_leader first, or call wait_elected()"
        )

    @property
    def _is_leader(self) -> bool:
        return self.term is not None and self.term.held

    async def _next_term(self) -> T | None:
        retry = Retry(self.client, NO_DEADLINE)
        with anyio.CancelScope() as self._between_terms:
            while not (self.is_closed or self.client.is_ending):
                try:
                    return await self._rejoin()
                except _PERMANENT:
                    raise
                except LeadershipLost:
                    pass  # it was evicted while waiting
                except FolkmootError as error:
                    self.client.check_running()  # no retry can succeed once the client has ended
                    if retry.covers(error):
                        await retry.after(error)
                    else:
                        self._back_off()
                        self.client.warn(f"{self.title} retries in {self._delay_s:g} s: {error}")
        if self._between_terms.cancelled_caught:
            # This withdraws nothing. Its answer follows that of the candidate's own withdrawal.
            barrier = self._resource.undo(HeldMachine.withdraw, next(self.client.numbers))
            with suppress(FolkmootError):
                await barrier.wait(LEAVE_S)
        return None

    async def _rejoin(self) -> T:
        if self._delay_s:
            await self.client.sleep(self._delay_s)
        ending = None if self.term is None else claim_of(self.term).ending
        if self._lease is not None and ending is not None and ending.cause == EXPIRED:
            await wait_until_renewed(self.client, self._lease)
        return await self._acquire()

    async def _hold(self, term: T, lead: Function[T], lost: Function[T]) -> None:
        claim, block = claim_of(term), anyio.CancelScope()
        term.guard(block)
        claim.on_final = block.cancel  # the application may release the term itself
        claim.enter(caller())
        if claim.owner is running_task():
            self.client.guarding.add(claim.owner, claim)
        self._leading = term
        try:
            if term.held and not self.is_closed:
                self.term, began = term, self.client.now()
                self._notify()
                has_failed = False
                with block:
                    if has_failed := not await self._call(lead, term):
                        claim.revoke(Ending("resigned"))
                    else:
                        await anyio.sleep_forever()
                if not has_failed or self.client.now() - began > _DELAY_MAX_S:
                    self._delay_s = 0.0
                if has_failed:
                    self._back_off()
                await self._call(lost, term)
        finally:
            await self._release(term)

    async def _release(self, term: T) -> None:
        claim = claim_of(term)
        ending = claim.ending
        is_client_closing = ending is not None and ending.cause == CLOSED
        if self._lease is not None and is_client_closing and not self.is_closed:
            claim.apply(Input.END_SESSION, ending)  # the lease keeps the leadership
        try:
            await claim.leave()
        finally:
            self._leading = claim.on_final = None
            self._notify()

    async def _call(self, function: Function[T], term: T) -> bool:
        """Call a function of the application, and return False if it has failed."""
        was_held = term.held
        try:
            await function(term)
        except BaseException as error:
            if not isinstance(error, Exception) and not is_stray_cancellation(error):
                raise
            if not (was_held and not term.held and isinstance(error, FolkmootError)):
                self.client.log_error(f"a function of {self.title}", error)
                return False
        return True

    def _back_off(self) -> None:
        self._delay_s = min(max(2 * self._delay_s, _FIRST_DELAY_S), _DELAY_MAX_S)

    async def _wait_for_functions(self, condition: Callable[[], bool]) -> None:
        with self.calls.waiting() as can_wait:
            if can_wait:
                await self._until(condition)

    async def _until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            self._waiters.add(waiter := Waiter[None]())
            try:
                await waiter.wait()
            finally:
                self._waiters.discard(waiter)

    def _notify(self) -> None:
        for waiter in self._waiters:
            waiter.set_result(None)
