"""RateLimiter: so many per second, or per hour, in all processes together.

WHAT IT PROMISES. Within any time no more pass than the rate gives for it, and the burst. Time is
log time, which stands still while there is no leader. A waiter that wakes too late, as after an
event loop stall, reserves again: otherwise all overdue waiters would pass together.

The machine behind it is in `rate_limiter_machine.py`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Unpack

import anyio.lowlevel
from anyio import get_cancelled_exc_class

from folkmoot.core.client.deadline import LAST_ANSWER_S, Deadline
from folkmoot.core.client.resource import Call
from folkmoot.core.diagnostics.usage_hints import instead
from folkmoot.core.errors import (
    OperationTimeout,
    OutcomeUnknown,
    Unavailable,
    UsageError,
    WouldBlock,
)
from folkmoot.core.runtime.loop_clock import loop_clock
from folkmoot.core.types import Duration, integer, seconds
from folkmoot.primitives.base.options import ReadOptions
from folkmoot.primitives.base.proxy import Proxy
from folkmoot.primitives.base.settings import read_settings, write_settings
from folkmoot.primitives.locking.rate_limiter_machine import COUNT_MAX, RateLimiterMachine

if TYPE_CHECKING:
    from folkmoot.core.client.client import ResourceHandle

LATENESS_S = 0.1
"""A waiter may always wake this late and keep its reservation, however high the rate."""


class _Acquiring(Call[Any]):
    """An `acquire` that gives back what it has taken, or will take, if nobody wants it any more."""

    __slots__ = ("_count", "_has_ended", "_is_left")
    is_plain = False

    def __init__(self, resource: ResourceHandle, count: int, most_ms: int | None) -> None:
        super().__init__(resource, RateLimiterMachine.acquire.__name__, (count, most_ms), None)
        self._count = count
        self._has_ended = self._is_left = False

    def leave(self) -> None:
        """Want it no more."""
        self._is_left = True
        if self._has_ended:
            self._refund()
        else:
            self.resource.client.core.pipeline.withdraw(self)

    def finished(self) -> None:
        """The answer is there."""
        super().finished()
        self._has_ended = True
        if self._is_left:
            self._refund()

    def _refund(self) -> None:
        if self.error is None and type(self.value) is not int:
            place = self.value[1]
            self.resource.undo(RateLimiterMachine.refund, self._count, place)


@instead(
    {
        "with": "await limiter.acquire()",
        "async with": "await limiter.acquire()",
        "await": "await limiter.acquire()",
        "try_acquire": "await limiter.acquire_nowait()",
    }
)
class RateLimiter(Proxy):
    """A rate limit shared by all clients. Create one with `cluster.rate_limiter(name, rate=10)`.

    A waiter whose process stalls may be late by 0.1 s or by the time that its permits take to
    accrue, whichever is longer. Beyond that it reserves again. The tolerance doubles with each
    miss, so a busy process still makes progress.

    Such lateness, or a delayed response from the server, can bring calls closer together than the
    rate allows. The long-term rate is not affected.

    A limiter tracks 1,000 gaps left by cancelled reservations. Beyond that, some cancelled permits
    go unused.
    """

    @staticmethod
    def configuration(rate: int, per: Duration = 1, burst: int | None = None) -> dict[str, int]:
        """Return what a limiter is made with that lets so many pass per time."""
        if seconds(per, "per") < 0.001:
            raise UsageError(f"per={per!r}: the period must be at least 0.001 seconds")
        config = {
            "rate": integer(rate, "rate", 1),
            "per_ms": round(seconds(per, "per") * 1000),
            "burst": rate if burst is None else integer(burst, "burst", 1),
        }
        RateLimiterMachine(config)
        return config

    async def acquire(self, count: int = 1, *, timeout: Duration | None = None) -> None:
        """Reserve permits and wait until they are available.

        Cancelling the call refunds the permits, unless a later request is queued behind it. A
        waiter that misses its turn because the process stalled reserves again, within `timeout`.

        Args:
            count: Number of permits.
            timeout: The longest acceptable wait, in seconds. `None` means no limit.

        Raises:
            OperationTimeout: The wait would exceed `timeout`. It is raised without waiting, and no
                permit is used.
            LimitExceeded: `count` exceeds the burst size.
        """
        wait_s = await self._acquire(count, timeout)
        if wait_s:
            raise OperationTimeout(
                f"{self._describe_wait(count, wait_s)}, but timeout={timeout}; no permit was used"
            )

    async def acquire_nowait(self, count: int = 1) -> None:
        """Take permits only if they are available now.

        Args:
            count: Number of permits.

        Raises:
            WouldBlock: The permits are not available. Its `retry_after` is the wait in seconds.
            LimitExceeded: `count` exceeds the burst size.
            Unavailable: No server responded within `connect_timeout_s`.
        """
        try:
            wait_s = await self._acquire(count, 0)
        except (OperationTimeout, OutcomeUnknown) as error:
            where = self._client.describe_connection()
            text = f"rate limiter {self.name!r}: the cluster did not respond; {where}"
            raise Unavailable(text) from error
        if wait_s:
            refusal = WouldBlock(f"{self._describe_wait(count, wait_s)}; use acquire() to wait")
            refusal.retry_after = wait_s
            raise refusal

    def _describe_wait(self, count: int, wait_s: float) -> str:
        permits = "the next permit is" if count == 1 else f"{count} permits are"
        return f"rate limiter {self.name!r}: {permits} available in {wait_s:g} s"

    async def _acquire(self, count: int, timeout: Duration | None) -> float:
        """Take permits and wait for them; return 0, or in how many seconds they would be free."""
        deadline = Deadline(timeout)
        most_ms = None if timeout is None else round(seconds(timeout) * 1000)
        if most_ms == 0:
            timeout = self._client.config.connect_timeout_s  # it does ask the cluster
        count, leniency = integer(count, "count", 1), 1
        while True:
            call = _Acquiring(self._resource, count, most_ms)
            self._client.issue(call)
            try:
                await call.waiter.wait() if timeout is None else await call.wait(timeout)
                answer = await call.wait()
                if type(answer) is int:
                    return answer / 1000
                accrual_s = answer[2] / 1000 if answer[2:] else count * self._interval_s()
                if await self._sleep(answer[0] / 1000) <= leniency * max(LATENESS_S, accrual_s):
                    return 0.0
            except get_cancelled_exc_class():
                call.leave()
                raise
            call.leave()
            leniency *= 2  # an event loop that always lags must not starve its waiters
            if (remaining_s := deadline.seconds()) is not None:
                most_ms, timeout = round(remaining_s * 1000), max(remaining_s, LAST_ANSWER_S)

    def _interval_s(self) -> float:
        """Return the time between permits, according to this client's settings."""
        config = self._resource.target.config
        return float(config.get("per_ms", 0) / 1000 / config.get("rate", 1))

    async def _sleep(self, wait_s: float) -> float:
        """Wait for a reservation, and return how many seconds late the task woke."""
        if not wait_s:
            await anyio.lowlevel.checkpoint()
            return 0.0
        now = loop_clock()
        due = now() + wait_s
        await self._client.sleep(wait_s)
        return now() - due

    async def configure(
        self,
        *,
        rate: int | None = None,
        per: Duration | None = None,
        burst: int | None = None,
        timeout: Duration | None = None,
    ) -> None:
        """Change the rate for all clients, until the limiter is deleted.

        Waiters keep their reserved times. Used and reserved permits are replenished at the new
        rate. Omitted settings stay as they are.

        Args:
            rate: Number of permits per period.
            per: The period in seconds, at least 0.001.
            burst: Maximum number of permits available at once. If omitted, a burst that equals
                the old rate becomes the new rate.
            timeout: Seconds to wait for the response. `None` means no limit.
        """
        # The most permissive values stand in for omitted ones; the server checks the combination.
        valid = self.configuration(
            COUNT_MAX if rate is None else rate, 0.001 if per is None else per, burst
        )
        given = {"rate": rate, "per_ms": per, "burst": burst}
        changes = {name: valid[name] for name, value in given.items() if value is not None}
        await write_settings(self._resource, changes, timeout)

    async def settings(self, **options: Unpack[ReadOptions]) -> dict[str, Any]:
        """Return the current `rate`, `per` and `burst`, as keyword arguments for `configure()`.

        Args:
            **options: Read options: `consistency`, `at_least` and `timeout`.
        """
        config = await read_settings(self._read, options)
        return {"rate": config["rate"], "per": config["per_ms"] / 1000, "burst": config["burst"]}

    async def describe(self, **options: Unpack[ReadOptions]) -> Any:
        """Return `{"available": n}`, the number of permits available now.

        Args:
            **options: Read options: `consistency`, `at_least` and `timeout`.
        """
        found, _ = await self._read(RateLimiterMachine.describe, **options)
        return found
