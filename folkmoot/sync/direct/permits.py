"""Takes a rate limiter's permits in the calling thread, if they are available at once."""

# ruff: noqa: SLF001 - this is the direct form of `RateLimiter.acquire()`

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

from folkmoot.client.resource import Call
from folkmoot.client.session.loan import LentCommand, NeedsLoop
from folkmoot.core.errors import ClosedError
from folkmoot.core.protocol.choice import next_request
from folkmoot.core.types import Duration, integer, seconds
from folkmoot.primitives.locking._permit_request import PermitRequest
from folkmoot.primitives.locking.allowance import Allowance
from folkmoot.primitives.locking.rate_limiter import RateLimiter
from folkmoot.primitives.locking.rate_limiter_machine import RateLimiterMachine
from folkmoot.sync.direct.exchange import Exchange, new_command, unsent
from folkmoot.sync.runtime import thread

if TYPE_CHECKING:
    from folkmoot.sync.direct.loan import Loan


class DirectPermits(Exchange):
    """One request for the permits of a rate. The event loop takes it over if it has to wait."""

    __slots__ = ("_adopted", "_args", "_limiter", "_loan", "_timeout")

    def __init__(
        self, loan: Loan, limiter: RateLimiter, count: int, timeout: Duration | None
    ) -> None:
        self.results = []
        self._loan, self._limiter, self._timeout = loan, limiter, timeout
        self._adopted: PermitRequest | None = None
        client, count = loan.client, integer(count, "count", 1)
        key = next_request(client.numbers, client.requests.keys_of(limiter._resource))
        self._args = key, count, None if timeout is None else round(seconds(timeout) * 1000)

    def run(self) -> Allowance:
        """Return the permits. Raises `NeedsLoop` if nothing was sent."""
        process = thread.this_process()
        try:
            if (allowance := self._exchange()) is not None:
                return allowance
            if not self.is_published:
                raise NeedsLoop
            return thread.run(self._finish)
        except BaseException:
            if self.is_published and process.thread and process is thread.this_process():
                with suppress(ClosedError):
                    process.thread.post(self._give_up)
            raise

    def _exchange(self) -> Allowance | None:
        loan, resource = self._loan, self._limiter._resource
        progress = loan.progress
        if resource.target.deleted:
            return None
        call = new_command(resource, RateLimiterMachine.folkmoot_enqueue.__name__, self._args)
        request = self.request = LentCommand(loan.session, progress, call)
        if not loan.exchange(progress, self) or resource.target.warns_of(request.note):
            return None
        match request.value:
            case [[0, place, *_], *status] if loan.commit(self, loan.acknowledgement(self)):
                return self._limiter._allowance(self._args[1], status, place)
        return None

    # These methods run in the event loop.

    def adopt(self) -> Call[Any]:
        """Take the request over in the event loop."""
        key, count, most_ms = self._args

        def request() -> None:
            resource = self._limiter._resource
            self._adopted = PermitRequest(resource, count, most_ms, queues=True, key=key)

        return unsent(self._loan.client, request)

    async def _finish(self) -> Allowance:
        self._loan.client.check_process()  # a signal handler may have forked
        request, self._adopted = self._adopted, None  # from now on, the limiter gives it up
        return await self._limiter._wait(self._args[1], self._timeout, request)

    def _give_up(self) -> None:
        if self._adopted is not None:
            self._adopted.leave()
