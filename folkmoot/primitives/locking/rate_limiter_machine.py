"""The rate limiter's state machine, which uses the generic cell rate algorithm (GCRA).

Pure: no I/O, no clock, no randomness. `rate_limiter.py` is the client side.

One permit accrues in each interval of `per_ms / rate` of log time. `_next` is the time by which all
permits issued so far will have accrued. The invariant is that permits become usable only when they
leave `_next` at most `burst` intervals in the future.

From feature level 6, callers wait in a queue and get their permits only when these are due, so a
waiter that leaves costs nothing. Earlier levels and clients reserve ahead with `acquire`. Issued
permits return only by `refund`, never at the end of a session, whose process may still use them.

With `window_ms` or `calendar`, the limiter is a quota: it admits `rate` permits in each window of
Unix time, and has no queue. `_meters.py` counts those, and the permits under other limits. From
feature level 10, waiters keep their rate when a caller brings another, and all rates share a
ceiling (`_shared_rates.py`). Before, such waiters got reservations at once.

    state      the settings, `_next`, the refunded time ranges, the queue of waiters, the meters,
               the lanes of other rates, the ceiling
    commands   acquire(count, most_ms) -> [ms to wait, place]; or the ms alone, if they exceed
                                          most_ms and nothing was taken
               enqueue(request, count, most_ms) -> the same, or [log time] if it is queued
               withdraw(request) -> [log time, whether it was queued]
               refund(count, place)
               folkmoot_acquire(count, boundaries) -> [receipt, *status], or raises `NoPermits`
               folkmoot_enqueue(request, count, most_ms) -> [the result of enqueue, *status]
               folkmoot_refund(count, receipt)
               inherited: folkmoot_configure (`base/settings_machine.py`)
    queries    describe(), folkmoot_describe(limit), and the inherited folkmoot_get_settings()
    events     done [request, ms to wait, place, ms to accrue, log time, whether to confirm]
               absent [request]     the waiter was dropped because its session seems dead

`place` is the value of `_next` after a reservation, and identifies the reservation in a refund.
Once the limiter has been reconfigured, `acquire` also returns the ms that its permits take to
accrue, because the client's own settings may be outdated. `refund` returns permits that a caller
never received, and `folkmoot_refund` those that it did not use. A receipt is the `place`, or the
end of a quota's window. The status is the limit, the permits that remain, and the ms until a reset.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from types import SimpleNamespace
from typing import Annotated, Any, ClassVar, Self, TypedDict

import attrs

from folkmoot.core.errors import BadCommand, CommandError, ConfigError, LimitExceeded
from folkmoot.core.state.contract import signature
from folkmoot.core.state.contract.signature import Between, Milliseconds, Request
from folkmoot.core.state.machine import Context, QueryContext, command, frees, needs_level, query
from folkmoot.primitives.base.settings_machine import Changes
from folkmoot.primitives.locking._meters import (
    KINDS_LEVEL,
    LONGEST,
    METERS_MAX,
    RATES,
    SCALE,
    Window,
    kind_of,
)
from folkmoot.primitives.locking._shared_rates import Ceiling
from folkmoot.primitives.locking.permit_ledger import (
    COUNT_MAX,
    METERS,
    QUOTA_MAX,
    SETTINGS,
    PermitLedger,
    moment_of,
    quota_name,
    rate_setting,
)

Count = Annotated[int, Between(1, COUNT_MAX)]
LARGE_QUOTA_LEVEL = 10
"""From this feature level, a quota can exceed `COUNT_MAX`. It then has `large_rate` for `rate`."""
Amount = Annotated[int, Between(0, QUOTA_MAX)]
Boundaries = Annotated[list[Annotated[int, Between(0, 1 << 48)]], signature.Count(8)]
"""For a calendar, the Unix times in ms at which the windows around the client's time begin."""
RETURNED_MAX = 1000
_DRAFTED = "folkmoot_acquire", "folkmoot_refund"


def _level_for(count: int, *_: object) -> int:
    return LARGE_QUOTA_LEVEL if count > COUNT_MAX else 1


class NoPermits(CommandError):
    """The permits are not available now. `data` is the wait in ms, followed by the status."""

    code = "folkmoot.no_permits"


class RateLimiterState(TypedDict):
    """The result of a rate limiter's `describe` query."""

    available: int


class RateLimiterMachine(PermitLedger):
    """The replicated state of one rate limiter."""

    type_name = "rate_limiter"
    can_be_tried = True
    configuration: ClassVar[Mapping[str, Any]] = SETTINGS
    folkmoot_limited = frozenset(
        {"acquire", "enqueue", "folkmoot_acquire", "folkmoot_enqueue", "folkmoot_refund"}
    )
    folkmoot_has_one_limit = True
    folkmoot_setting_levels: ClassVar[Mapping[str, int]] = {"large_rate": LARGE_QUOTA_LEVEL}

    @command
    def acquire(
        self, context: Context, count: Count, most_ms: Milliseconds | None
    ) -> tuple[int, int] | tuple[int, int, int] | int:
        """Reserve permits. Return the wait in ms, and `place`, which identifies them in `refund`.

        If the limiter has been reconfigured, also return the ms that the permits take to accrue. If
        the wait would exceed `most_ms`, reserve nothing and return only the wait. A ceiling allows
        no reservations at all, because it counts permits at the time of their use.
        """
        wait_ms = self._wait_behind_queue(context, count)
        if (most_ms is not None and wait_ms > most_ms) or (wait_ms and self._ceiling):
            return wait_ms
        self._check_backlog(context, count)
        context.accept()
        # Reserve for the queued waiters first, or direct reservations would starve them.
        self._serve(context, until=math.inf)
        wait_ms = self._wait_ms(context, count)
        self._next = max(self._next, context.time * SCALE) + self._accrual(count)
        self._charge_ceiling(context.time, count)
        self._charge_meters(context, count)
        self._schedule(context)
        if self.folkmoot_is_configured:
            return wait_ms, self._next, self._accrual(count) // SCALE
        return wait_ms, self._next

    @command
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
        if (most_ms is not None and wait_ms > most_ms) or self._is_full:
            return wait_ms
        self._check_backlog(context, count)
        context.accept()
        self._queue.add(context.session, request, count, context.index if self._lanes else 0)
        if most_ms is not None:
            self._queue.promised_until = max(self._queue.promised_until, context.time + most_ms)
        self._queue.unconfirmed.pop(context.session, None)
        self._schedule(context)
        return (context.time,)

    @command
    @needs_level(_level_for)
    def folkmoot_acquire(
        self, context: Context, count: Amount, boundaries: Boundaries
    ) -> tuple[int, int, int, int]:
        """Take permits that are available now, or raise NoPermits. A count of 0 only reports."""
        if count and self._drafted is not None and (kind := self._kind(context)) is not None:
            limit = self.folkmoot_config()
            if (other := self._drafted.setdefault(kind, limit)) != limit:
                raise BadCommand(
                    f"this transaction takes permits of one rate limiter under both {other} and "
                    f"{limit}, so each would count twice: give each limit its own name"
                )
        self.folkmoot_check(context, count, boundaries)
        if count and self._quota and context.folkmoot_level >= KINDS_LEVEL:
            self._check_room_for_quota(context)
        context.accept()
        receipt = 0
        if count and self._quota:
            receipt = self._count_in_window(context, count, boundaries)
        elif count:
            self.acquire(context, count, 0)
            receipt = self._next
        return receipt, *self._status(context, boundaries)

    def _check_room_for_quota(self, context: Context) -> None:
        if not self._meters.has_room_for_quota(moment_of(context), self._quota):
            raise LimitExceeded(
                f"this rate limiter already counts {METERS_MAX} quotas with other windows than "
                f"{self._quota}: give this quota its own name"
            )

    def folkmoot_check(self, context: QueryContext, count: int, boundaries: Sequence[int]) -> None:
        """Raise the error of `folkmoot_acquire`, if it would have one."""
        if not self._quota:
            wait_ms = self._wait_behind_queue(context, count) if count else 0
            if count and not wait_ms:
                self._check_backlog(context, count)
        elif count > self._rate:
            raise LimitExceeded(
                f"requested {count} permits, but the quota is {self._rate}; request fewer at a time"
            )
        else:
            _, remaining, reset_ms = self._status(context, boundaries)
            wait_ms = reset_ms if count > remaining else 0
        if wait_ms:
            raise NoPermits("too few permits", [wait_ms, *self._status(context, boundaries)])

    @command
    def folkmoot_enqueue(
        self, context: Context, request: Request, count: Count, most_ms: Milliseconds | None
    ) -> tuple[tuple[int, ...] | int, int, int, int]:
        """Like `enqueue`, and also return the status with which the permits are issued."""
        answer = self.enqueue(context, request, count, most_ms)
        if self._queue:
            return answer, self._burst, 0, self._accrual(self._burst) // SCALE
        return answer, *self._status(context, ())

    @command
    @frees
    @needs_level(_level_for)
    def folkmoot_refund(self, context: Context, count: Amount, receipt: int) -> None:
        """Return permits, unless their window is over or they have accrued again since."""
        context.accept()
        if not self._quota:
            unreplenished = min(receipt, self._next) - context.time * SCALE
            if (credit := min(self._accrual(count), unreplenished)) > 0:
                self._returned = {}
                self._credit(context, self._next - credit)
        elif isinstance(window := self._meters.get(self._quota), Window) and window.end == receipt:
            window.count = max(0, window.count - count)

    @command
    @frees
    def withdraw(self, context: Context, request: int) -> tuple[int, bool]:
        """Remove a request if it is queued. Return (log time, whether it was queued).

        Clients also send this to confirm that they have received permits, and so are still alive.
        """
        queues, session = self._queues, context.session
        was_queued = any(request in queue.requests_of(session) for queue in queues)
        if was_queued or any(session in queue.unconfirmed for queue in queues):
            context.accept()
            for queue in queues:
                queue.remove(session, request)
                queue.unconfirmed.pop(session, None)
            self._close_lanes(context)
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
        self._credit(context, self._next if end < self._next else begin)

    @query
    def describe(self, context: QueryContext) -> RateLimiterState:
        """Return the number of permits available now, after those that waiters have requested."""
        if self._quota:
            window = self._meters.get(self._quota)
            return {
                "available": max(0, self._rate - (window.used(moment_of(context)) if window else 0))
            }
        return {"available": self._status(context, ())[1]}

    @query
    def folkmoot_describe(
        self,
        context: QueryContext,
        limit: Annotated[dict[str, int | str], signature.Count(len(SETTINGS))],
    ) -> RateLimiterState:
        """Like `describe`, under a caller's limit instead of the one that was used last."""
        if self.folkmoot_is_configured or not limit or limit == self.folkmoot_config():
            return self.describe(context)
        try:
            limit = RateLimiterMachine(limit).folkmoot_config()
        except ConfigError as error:
            raise BadCommand(f"{limit} is not a limit: check its names and ranges") from error
        view = RateLimiterMachine(self.folkmoot_config())
        view._next, view._queue = self._next, self._queue
        view._meters.update(self._meters)
        view._lanes.update(self._lanes)
        view._switch(context, limit)
        if self._ceiling:
            view._ceiling = attrs.evolve(self._ceiling)
            view._ceiling.fit(moment_of(context), [self._ceiling, view._present])
        return view.describe(context)

    def folkmoot_usage(self, now_ms: int, unix_offset: int, listed: int) -> dict[str, Any]:
        """Return the last limit, its use, and the sessions of `listed` waiters, for monitoring.

        `next_ms` is a new caller's wait for one permit, and `reset_ms` the wait for all of them.
        `others` is the number of other limits against which permits still count.
        """
        now: Any = SimpleNamespace(time=now_ms, unix_offset=unix_offset)
        if self._quota:
            window = self._meters.get(self._quota)
            used = window.used(moment_of(now)) if window else 0
            reset_ms = window.remaining_ms(moment_of(now)) if window and used else 0
            next_ms = reset_ms if used >= self._rate else 0
        else:
            burst, available, reset_ms = self._status(now, ())
            used, next_ms = burst - available, self._wait_behind_queue(now, 1)
        queues = filter(None, self._queues) if listed else ()
        sessions = [one[0] for queue in queues for one in queue.snapshot()[0][:listed]]
        others = [meter for name, meter in self._meters.items() if name != self._quota]
        return {
            "limit": self.folkmoot_config(),
            "others": sum(meter.used(moment_of(now)) > 0 for meter in others),
            "used": used,
            "next_ms": next_ms,
            "reset_ms": reset_ms,
            "waiting": sum(map(len, self._queues)),
            "waiters": sessions[:listed],
        }

    def folkmoot_overridden_by(self, changes: Changes) -> Iterable[str]:
        """Return the whole rate. A quota's window is always its caller's."""
        if self._quota:
            return "rate", *rate_setting(self._rate)
        return "rate", "per_ms", "burst"

    def folkmoot_bind(self, context: Context, config: Mapping[str, Any]) -> None:
        """Switch to a caller's limit, and keep counting for the previous one.

        A rate that comes into use starts with the permits that other limits count as used, up to
        its burst. The waiters keep their own rate.
        """
        if config == self.folkmoot_config():
            return
        self._check_configured_kind(context, config)
        if not self._quota:
            if context.folkmoot_level < KINDS_LEVEL:
                self._serve(context, until=math.inf)
                self._dismiss(context, self._queue)
            elif self._ceiling is None:
                self._ceiling = Ceiling(self._rate, self._per, self._burst, self._next)
        self._switch(context, config)
        self._merge_lanes(context)
        self._schedule(context)
        self._prune_meters(context)

    def _check_configured_kind(self, context: Context, config: Mapping[str, Any]) -> None:
        """Refuse a limit into which an operator's settings for another kind have been merged."""
        is_configured = self.folkmoot_is_configured or self._is_draft_of_configured
        kind = self._kind(context)
        if is_configured and kind not in (None, kind_of(quota_name(config))):
            raise BadCommand(
                f"configure() has set this rate limiter to {self.folkmoot_config()}, so it cannot "
                "count another kind of limit: give each limit its own name, or call "
                "reset_settings()"
            )

    def _check_only_kind(self, context: Context) -> None:
        """Refuse an operator's settings if they would also override another kind of limit."""
        if (kind := self._kind(context)) is None:
            return
        kinds = self._meters.kinds(moment_of(context)) | ({RATES} if self._lanes else set())
        if kinds - {kind}:
            raise BadCommand(
                "this rate limiter is in use with several kinds of limits, such as a rate and a "
                "quota, and configure() would change them all: give each limit its own name"
            )

    def folkmoot_impose(self, context: Context, config: Mapping[str, Any]) -> None:
        """Switch to an operator's limit."""
        self.folkmoot_bind(context, config)

    def folkmoot_reconfigure(self, context: Context, changes: Changes) -> None:
        """Change the rate. Permits that are used or reserved are replenished at the new rate."""
        self._check_only_kind(context)
        is_large = changes.keys() == {"large_rate"} and context.folkmoot_level >= LARGE_QUOTA_LEVEL
        if self._quota and is_large:
            changes = {"rate": None, **changes}
        elif self._quota and changes.keys() != {"rate"}:
            raise BadCommand("this rate limiter is a quota: configure only its rate")
        if self._burst == self._rate:
            changes = {"burst": None, **changes}  # the default burst follows the rate
        rate, per = self._rate, self._per
        config = self.folkmoot_validate(RateLimiterMachine if self._quota else _only_rate, changes)
        context.accept()
        had_waiters = self.folkmoot_has_waiters
        for queue in self._lanes.queues():  # they ask again, and get the new rate
            self._dismiss(context, queue)
        self._close_lanes(context)
        is_slower = not self._quota and config["rate"] * per < rate * config["per_ms"] * SCALE
        if self._queue and (is_slower or config["burst"] < self._burst):
            # Waiters were queued because the old rate could serve them within their timeouts.
            # Reserve their permits at that rate before lowering it.
            self._serve(context, until=self._queue.promised_until)
        self.folkmoot_load_config(config)
        if self._ceiling:
            self._prune_meters(context)
        now = context.time * SCALE
        if self._next > now and rate * self._per != per * self._rate:
            ahead = (self._next - now) * rate * self._per // (per * self._rate)
            self._returned = {}
            self._set(context, now + min(ahead, LONGEST))
        elif had_waiters:
            self._schedule(context)

    def on_deadline(self, context: Context, key: str) -> None:
        """Serve the waiters that are due. Without waiters, the whole burst is available again."""
        if key == METERS:
            self._prune_meters(context)
        elif self._lanes:
            self._serve_lanes(context)
            self._schedule(context)
        elif self._queue:
            self._serve(context)
            self._schedule(context)
        else:
            self._next, self._returned = 0, {}

    def session_ended(self, context: Context, session: int) -> None:
        """Remove the session's waiters."""
        requests = [(one, request) for one in self._queues for request in one.requests_of(session)]
        if requests:
            context.worked(len(requests))
            for queue, request in requests:
                queue.remove(session, request)
            self._close_lanes(context)
            self._schedule(context)

    def draft(self, empty: Self, commands: Sequence[tuple[str, list[Any]]]) -> bool:
        """Copy the counts for a transaction's dry run, unless callers are waiting."""
        empty.folkmoot_load_config(self.folkmoot_config())
        empty._next, empty._drafted = self._next, {}
        empty._is_draft_of_configured = self.folkmoot_is_configured
        empty._ceiling = self._ceiling and attrs.evolve(self._ceiling)
        empty._meters.update((name, attrs.evolve(one)) for name, one in self._meters.items())
        return not self.folkmoot_has_waiters and all(name in _DRAFTED for name, _ in commands)


def _only_rate(config: Changes) -> RateLimiterMachine:
    if "window_ms" in config or "calendar" in config:
        raise ConfigError("only an argument makes a rate limiter a quota")
    return RateLimiterMachine(config)
