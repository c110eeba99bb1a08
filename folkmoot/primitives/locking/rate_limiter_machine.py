"""The rate limiter's state machine, which uses the generic cell rate algorithm (GCRA).

Pure: no I/O, no clock, no randomness. `rate_limiter.py` is the client side.

One permit accrues in each interval of `per_ms / rate` of log time. `_next` is the time by which all
permits issued so far will have accrued. The invariant is that permits become usable only when they
leave `_next` at most `burst` intervals in the future.

From feature level 6, callers wait in a queue and get their permits only when these are due, so a
waiter that leaves costs nothing. Earlier levels and clients reserve ahead with `acquire`. Issued
permits return only by `refund`, never at the end of a session, whose process may still use them.

    state      the settings, `_next`, the refunded time ranges, and the queue of waiters
    commands   acquire(count, most_ms) -> [ms to wait, place]; or the ms alone, if they exceed
                                          most_ms and nothing was taken
               enqueue(request, count, most_ms) -> the same, or [log time] if it is queued
               withdraw(request) -> [log time, whether it was queued]
               refund(count, place)
               inherited: folkmoot_configure (`base/settings_machine.py`)
    queries    describe(), and the inherited folkmoot_get_settings()
    events     done [request, ms to wait, place, ms to accrue, log time, whether to confirm]
               absent [request]     the waiter was dropped because its session seems dead

`place` is the value of `_next` after a reservation, and identifies the reservation in a refund.
Once the limiter has been reconfigured, `acquire` also returns the ms that its permits take to
accrue, because the client's own settings may be outdated.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Annotated, Any, ClassVar, TypedDict

from folkmoot.core.errors import ConfigError, LimitExceeded
from folkmoot.core.state.contract.signature import Between, Milliseconds, Request
from folkmoot.core.state.machine import Context, QueryContext, command, frees, needs_level, query
from folkmoot.primitives.base.settings_machine import Changes, ConfigurableMachine
from folkmoot.primitives.locking._permit_queue import PermitQueue

COUNT_MAX = 1 << 30
Count = Annotated[int, Between(1, COUNT_MAX)]
_FREE = "free"
LONGEST = 1 << 58
"""The longest possible wait in microseconds, about 9,000 years."""
RETURNED_MAX = 1000
SCALE = 1000
"""Microseconds per millisecond. Counting in microseconds allows rates above 1,000 per second."""
QUEUE_LEVEL = 6
QUEUED_MAX = 100_000
"""The most waiters of one limiter. Further callers receive the expected wait, and retry."""
SERVED_MAX = 1000
"""The most waiters that one call of `_serve` handles. The next deadline continues with the rest."""
CONFIRM_MS = 3000
"""How long a session with further waiters has to confirm that it received permits. After that it
may be dead, so its waiters are dropped when their turn comes.
"""
CATCH_UP_MS = 50
"""How late the timer that serves waiters may fire without lowering the rate. Permits are backdated
by up to this much, so that the following waiters catch up.
"""
WAITER_BYTES = 24
GRANTED, ABSENT = "done", "absent"


class RateLimiterState(TypedDict):
    """The result of a rate limiter's `describe` query."""

    available: int


class RateLimiterMachine(ConfigurableMachine):
    """The replicated state of one rate limiter."""

    type_name = "rate_limiter"
    can_be_tried = True
    configuration: ClassVar[Mapping[str, Any]] = {
        "rate": Count,
        "per_ms": Annotated[int, Between(1, 1 << 40)],
        "burst": Count,
    }

    def __init__(self, config: Mapping[str, Any]) -> None:
        """Read the settings: `rate` permits accrue per `per_ms`, up to a stock of `burst`."""
        super().__init__(config)
        self._rate: int = config.get("rate", 1)
        self._per = config.get("per_ms", 1000) * SCALE
        self._burst: int = config.get("burst", self._rate)
        self._next = 0
        self._queue = PermitQueue()
        self._returned: dict[int, int] = {}
        """Refunded time ranges that cannot be reused yet, because later reservations follow them.
        Maps the end of each range to its start. Adjacent ranges are merged.
        """
        if self._burst * self._per // self._rate > LONGEST:
            raise ConfigError(f"{config}: the burst is refilled in years: take another rate")

    @command
    def acquire(
        self, context: Context, count: Count, most_ms: Milliseconds | None
    ) -> tuple[int, int] | tuple[int, int, int] | int:
        """Reserve permits. Return the wait in ms, and `place`, which identifies them in `refund`.

        If the limiter has been reconfigured, also return the ms that the permits take to accrue. If
        the wait would exceed `most_ms`, reserve nothing and return only the wait.
        """
        wait_ms = self._wait_behind_queue(context, count)
        if most_ms is not None and wait_ms > most_ms:
            return wait_ms
        self._accept(context, count)
        # Reserve for the queued waiters first, or direct reservations would starve them.
        self._serve(context, until=math.inf)
        wait_ms = self._wait_ms(context, count)
        self._next = max(self._next, context.time * SCALE) + self._accrual(count)
        self._schedule(context)
        if self.folkmoot_is_configured:
            return wait_ms, self._next, self._accrual(count) // SCALE
        return wait_ms, self._next

    @command
    @needs_level(QUEUE_LEVEL)
    def enqueue(
        self, context: Context, request: Request, count: Count, most_ms: Milliseconds | None
    ) -> tuple[int, ...] | int:
        """Take permits if they are available now, or else queue the request.

        If the wait would exceed `most_ms` or the queue is full, only return the expected wait in
        ms.
        """
        wait_ms = self._wait_behind_queue(context, count)
        if not wait_ms:
            return self.acquire(context, count, 0)
        if (most_ms is not None and wait_ms > most_ms) or len(self._queue) >= QUEUED_MAX:
            return wait_ms
        self._accept(context, count)
        self._queue.add(context.session, request, count)
        if most_ms is not None:
            self._queue.promised_until = max(self._queue.promised_until, context.time + most_ms)
        self._queue.unconfirmed.pop(context.session, None)
        self._schedule(context)
        return (context.time,)

    @command
    @frees
    @needs_level(QUEUE_LEVEL)
    def withdraw(self, context: Context, request: int) -> tuple[int, bool]:
        """Remove a request if it is queued. Return (log time, whether it was queued).

        Clients also send this to confirm that they have received permits, and so are still alive.
        """
        queue, session = self._queue, context.session
        was_queued = request in queue.requests_of(session)
        if was_queued or session in queue.unconfirmed:
            context.accept()
            queue.remove(session, request)
            queue.unconfirmed.pop(session, None)
            self._schedule(context)
        return context.time, was_queued

    @command
    @frees
    def refund(self, context: Context, count: Count, place: int) -> None:
        """Refund the unused permits of the reservation that ends at `place`.

        They become available only if no later reservation remains. Other callers thus keep their
        reserved times, and the rate is not exceeded.
        """
        now = context.time * SCALE
        if count > self._burst or not now < place <= self._next:
            return
        context.accept()
        context.worked(len(self._returned) // 16)
        returned = {end: begin for end, begin in self._returned.items() if end > now}
        begin = place - count * self._per // self._rate
        begin = returned.pop(begin, begin)
        end = min((end for end, its_begin in returned.items() if its_begin == place), default=place)
        returned.pop(end, None)
        if end < self._next and len(returned) < RETURNED_MAX:
            returned[end] = begin
        self._returned = returned
        self._set(context, self._next if end < self._next else begin)

    @query
    def describe(self, context: QueryContext) -> RateLimiterState:
        """Return the number of permits available now, after those that waiters have requested."""
        ahead = max(0, self._next - context.time * SCALE)
        used = -(-ahead * self._rate // self._per)
        return {"available": max(0, self._burst - used - self._queue.permits)}

    def folkmoot_config(self) -> dict[str, int]:
        """Return the settings in effect."""
        return {"rate": self._rate, "per_ms": self._per // SCALE, "burst": self._burst}

    def folkmoot_load_config(self, config: Mapping[str, int]) -> None:
        """Load the settings that `folkmoot_config` returned."""
        self._rate, self._burst = config["rate"], config["burst"]
        self._per = config["per_ms"] * SCALE

    def folkmoot_reconfigure(self, context: Context, changes: Changes) -> None:
        """Change the rate. Permits that are used or reserved are replenished at the new rate."""
        if self._burst == self._rate:
            changes = {"burst": None, **changes}  # the default burst follows the rate
        rate, per = self._rate, self._per
        config = self.folkmoot_validate(RateLimiterMachine, changes)
        context.accept()
        had_waiters = bool(self._queue)
        if config["rate"] * per < rate * config["per_ms"] * SCALE or config["burst"] < self._burst:
            # Waiters were queued because the old rate could serve them within their timeouts.
            # Reserve their permits at that rate before lowering it.
            self._serve(context, until=self._queue.promised_until)
        self.folkmoot_load_config(config)
        now = context.time * SCALE
        if self._next > now and rate * self._per != per * self._rate:
            ahead = (self._next - now) * rate * self._per // (per * self._rate)
            self._returned = {}
            self._set(context, now + min(ahead, LONGEST))
        elif had_waiters:
            self._schedule(context)

    def on_deadline(self, context: Context, key: str) -> None:
        """Serve the waiters that are due. Without waiters, the whole burst is available again."""
        if self._queue:
            self._serve(context)
            self._schedule(context)
        else:
            self._next, self._returned = 0, {}

    def session_ended(self, context: Context, session: int) -> None:
        """Remove the session's waiters."""
        if requests := sorted(self._queue.requests_of(session)):
            context.worked(len(requests))
            for request in requests:
                self._queue.remove(session, request)
            self._schedule(context)

    @property
    def snapshot_bytes(self) -> int:
        """The estimated size of the queue of waiters in a snapshot."""
        return WAITER_BYTES * len(self._queue)

    def idle(self) -> bool:
        """Return whether the limiter is in its initial state, so that it can be discarded."""
        return not (self._next or self._returned or self._queue or self.folkmoot_is_configured)

    def snapshot(self) -> Any:
        """Return the time by which all issued permits accrue, the refunded time ranges, the queue,
        and any configured settings.
        """
        returned = sorted(self._returned.items())
        return self.folkmoot_wrap([self._next, returned, *self._queue.snapshot()])

    def restore(self, data: Any) -> None:
        """Load the result of `snapshot()`."""
        self._next, returned, *queue = self.folkmoot_unwrap(data)
        self._returned = dict(returned)
        self._queue.restore(queue)

    def _accrual(self, count: int) -> int:
        return int(count * self._per // self._rate)

    def _ahead(self, context: Context, count: int) -> int:
        """Return the microseconds until all issued permits, and `count` more, have accrued."""
        return max(0, self._next - context.time * SCALE) + self._accrual(count)

    def _wait_ms(self, context: Context, count: int) -> int:
        return max(0, -(-(self._ahead(context, count) - self._accrual(self._burst)) // SCALE))

    def _wait_behind_queue(self, context: Context, count: int) -> int:
        if count > self._burst:
            raise LimitExceeded(f"{count} at once are more than the burst of {self._burst}")
        return min(self._wait_ms(context, self._queue.permits + count), LONGEST)

    def _accept(self, context: Context, count: int) -> None:
        if self._ahead(context, self._queue.permits + count) > LONGEST:
            raise LimitExceeded("as many wait as can pass in years")
        context.accept()

    def _due_ms(self) -> int:
        """Return when the first waiter is due, or without one, when the burst is replenished."""
        due = self._next
        if self._queue:
            count = min(self._queue.first()[2], self._burst)  # the burst may have been lowered
            due += self._accrual(count) - self._accrual(self._burst)
        return max(0, -(-due // SCALE))

    def _serve(self, context: Context, *, until: float = 0) -> None:
        """Grant permits to the waiters that are due, and reserve for those due by log time `until`.

        Handle at most `SERVED_MAX` waiters. Drop a waiter whose session has ended, or has left
        earlier permits unconfirmed for more than `CONFIRM_MS`.
        """
        queue, now = self._queue, context.time
        for _ in range(min(len(queue), SERVED_MAX)):
            wait_ms = max(0, self._due_ms() - now)
            if wait_ms and now + wait_ms > until:
                break
            session, request, count = queue.first()
            is_absent = now - queue.unconfirmed.get(session, now) > CONFIRM_MS
            queue.remove(session, request)
            context.worked(1)
            if is_absent or not context.lives(session):
                context.publish(session, ABSENT, [request], keep=True)
                continue
            must_confirm = bool(queue.requests_of(session)) and session not in queue.unconfirmed
            if must_confirm:
                queue.unconfirmed[session] = now
            accrual = min(self._accrual(count), LONGEST)
            start = max(self._next, (now - CATCH_UP_MS) * SCALE)
            self._next = min(start + accrual, now * SCALE + LONGEST)
            grant = [request, wait_ms, self._next, accrual // SCALE, now, must_confirm]
            context.publish(session, GRANTED, grant, keep=True)

    def _schedule(self, context: Context) -> None:
        context.set_deadline(_FREE, self._due_ms())

    def _set(self, context: Context, when: int) -> None:
        context.accept()
        self._next = max(0, when)
        self._schedule(context)
