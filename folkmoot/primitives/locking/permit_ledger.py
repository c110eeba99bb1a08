"""The permits that a rate limiter has issued, and the steps that count them and serve its waiters.

Pure: no I/O, no clock, no randomness.

`rate_limiter_machine.py` describes the algorithm, and builds its commands from these steps.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import TYPE_CHECKING, Any

import attrs

from folkmoot.core.errors import BadCommand, ConfigError, LimitExceeded
from folkmoot.core.state.contract.signature import Between, Size
from folkmoot.core.state.machine import Context, QueryContext
from folkmoot.primitives.base.setting_table import Setting, SettingTable
from folkmoot.primitives.base.settings_machine import ConfigurableMachine
from folkmoot.primitives.locking._meters import (
    KINDS_LEVEL,
    LONGEST,
    RATES,
    SCALE,
    Bucket,
    Meters,
    Moment,
    Rate,
    Window,
    kind_of,
)
from folkmoot.primitives.locking._permit_queue import PermitQueue
from folkmoot.primitives.locking._shared_rates import LANES_MAX, Ceiling, Lane, Lanes

if TYPE_CHECKING:
    from fractions import Fraction

COUNT_MAX = 1 << 30
QUOTA_MAX = 1 << 53
PERIOD_MAX_MS = 1 << 40
SETTINGS = SettingTable(
    rate=Setting(Between(1, COUNT_MAX), default=1),
    per=Setting(Between(1, PERIOD_MAX_MS), default=1000, unit="seconds"),
    burst=Setting(Between(1, COUNT_MAX)),
    window=Setting(Between(1, PERIOD_MAX_MS), unit="seconds", is_fixed=True),
    calendar=Setting(Size(128, 1), is_fixed=True),
    large_rate=Setting(Between(COUNT_MAX + 1, QUOTA_MAX), is_fixed=True),
)
Status = tuple[int, int, int]
_FREE, METERS = "free", "meters"
_CEILING, _LANES = "ceiling", "lanes"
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
_NO_RANGES: Mapping[int, int] = {}


def rate_setting(rate: int) -> dict[str, int]:
    """Return the setting that stores a number of permits."""
    return {"large_rate" if rate > COUNT_MAX else "rate": rate}


def quota_name(config: Mapping[str, Any]) -> str:
    """Return the name of a quota's meter, or "" for a rate."""
    window_ms = config.get("window_ms")
    return config.get("calendar") or (f"{window_ms} ms" if window_ms else "")


class PermitLedger(ConfigurableMachine):
    """The base of `RateLimiterMachine`, with its state."""

    def __init__(self, config: Mapping[str, Any]) -> None:
        """Read the settings: `rate` permits accrue per `per_ms`, up to a stock of `burst`."""
        super().__init__(config)
        self.folkmoot_load_config(config)
        self._meters = Meters()
        self._next = 0
        self._queue = PermitQueue()
        self._lanes = Lanes()
        self._ceiling: Ceiling | None = None
        """Exists from a change of rate until only one is in use, and all permits have accrued."""
        self._drafted: dict[str, dict[str, Any]] | None = None
        """In a copy made by `draft`, the limit of each kind that the transaction has used."""
        self._is_draft_of_configured = False
        self._returned = _NO_RANGES
        """Refunded time ranges that cannot be reused yet, because later reservations follow them.
        Maps the end of each range to its start. Adjacent ranges are merged.
        """
        if "large_rate" in config and not self._quota:
            raise ConfigError(f"a rate is at most {COUNT_MAX}: for more, use a quota")
        if self._burst * self._per // self._rate > LONGEST:
            raise ConfigError(f"{config}: the burst is refilled in years: take another rate")

    def folkmoot_config(self) -> dict[str, Any]:
        """Return the settings in effect."""
        if self._calendar:
            return {**rate_setting(self._rate), "calendar": self._calendar}
        if self._window_ms:
            return {**rate_setting(self._rate), "window_ms": self._window_ms}
        return {"rate": self._rate, "per_ms": self._per // SCALE, "burst": self._burst}

    def folkmoot_load_config(self, config: Mapping[str, Any]) -> None:
        """Load valid settings."""
        settings = SETTINGS.with_defaults(config)
        # An operator's `rate` overrides a caller's `large_rate`.
        self._rate: int = config.get("rate") or settings["large_rate"] or settings["rate"]
        self._per: int = settings["per_ms"] * SCALE
        self._burst: int = settings["burst"] or self._rate
        self._window_ms: int = settings["window_ms"] or 0
        self._calendar: str = settings["calendar"] or ""
        self._quota = quota_name(config)
        """The name of the quota's meter, or "" if the limiter is not a quota."""

    @property
    def snapshot_bytes(self) -> int:
        """The estimated size of the queue of waiters in a snapshot."""
        return WAITER_BYTES * sum(map(len, self._queues))

    @property
    def folkmoot_has_waiters(self) -> bool:
        """Whether any caller is queued."""
        return bool(self._queue or self._lanes)

    def idle(self) -> bool:
        """Return whether the limiter is in its initial state, so that it can be discarded."""
        has_state = self._next or self._returned or self._queue or self._meters or self._ceiling
        return not (has_state or self.folkmoot_is_configured)

    def snapshot(self) -> Any:
        """Return the time by which all issued permits accrue, the refunded time ranges, the queue,
        and any meters, lanes, ceiling and configured settings.
        """
        state = [self._next, sorted(self._returned.items()), *self._queue.snapshot()]
        if self._ceiling:
            shared = {_CEILING: attrs.astuple(self._ceiling), _LANES: self._lanes.snapshot()}
            state.append({METERS: self._meters.snapshot(), **shared})
        elif self._meters:
            state.append({METERS: self._meters.snapshot()})
        return self.folkmoot_wrap(state)

    def restore(self, data: Any) -> None:
        """Load the result of `snapshot()`."""
        self._next, returned, *queue = self.folkmoot_unwrap(data)
        self._returned = dict(returned)
        if queue and type(queue[-1]) is dict:
            others = queue.pop()
            self._meters.restore(others[METERS])
            if _CEILING in others:
                self._ceiling = Ceiling(*others[_CEILING])
                self._lanes.restore(others[_LANES])
        self._queue.restore(queue)

    @property
    def _rate_name(self) -> str:
        return f"{self._rate} per {self._per} up to {self._burst}"

    @property
    def _present(self) -> Rate:
        return Rate(self._rate, self._per, self._burst, self._next)

    @property
    def _queues(self) -> list[PermitQueue]:
        return [self._queue, *self._lanes.queues()]

    @property
    def _is_full(self) -> bool:
        return sum(map(len, self._queues)) >= QUEUED_MAX

    def _kind(self, context: Any) -> str | None:
        """Return the kind of the present limit (see `_meters.py`)."""
        # A prediction of refusals has no level. It may miss one, but must never invent one.
        level = getattr(context, "folkmoot_level", KINDS_LEVEL)
        return kind_of(self._quota) if level >= KINDS_LEVEL else None

    def _switch(self, context: QueryContext, config: Mapping[str, Any]) -> None:
        """Make another limit the present one. The present rate becomes a lane, or a meter."""
        now = moment_of(context)
        if self._queue:
            self._lanes[self._rate_name] = Lane(Bucket.replaced(now, self._present), self._queue)
            self._queue = PermitQueue()
        elif not self._quota:
            bucket = Bucket.replaced(now, self._present)
            self._meters.add(now, self._rate_name, bucket, self._kind(context))
        self.folkmoot_load_config(config)
        self._next, self._returned = 0, {}
        if self._quota:
            return
        if lane := self._lanes.pop(self._rate_name, None):
            self._next, self._queue = lane.bucket.next, lane.queue
        elif isinstance(former := self._meters.pop(self._rate_name, None), Bucket):
            self._next = former.next
        elif used := min(self._inherited(context), self._burst):
            self._next = now.log * SCALE + used * self._per // self._rate

    def _inherited(self, context: QueryContext) -> Fraction | int:
        """Return the permits that a rate counts as used when it comes into use."""
        if self._kind(context) is None:
            return self._meters.used_since(moment_of(context), None)
        # If this were rounded up, a rate that changes with every call might never accrue a permit.
        return self._meters.used_of_rates(moment_of(context))

    def _merge_lanes(self, context: Context) -> None:
        """If there is one lane too many, join the two with the closest rates."""
        if len(self._lanes) > LANES_MAX:
            slower, faster = self._lanes.closest()
            context.worked(self._lanes.move_waiters(faster, slower))
            self._close_lanes(context)

    def _close_lanes(self, context: Context) -> None:
        """Turn each lane that has lost its last waiter into a meter."""
        for name in [name for name, lane in self._lanes.items() if not lane.queue]:
            now = moment_of(context)
            self._meters.add(now, name, Bucket.replaced(now, self._lanes.pop(name).bucket), RATES)
            self._prune_meters(context)

    def _status(self, context: QueryContext, boundaries: Sequence[int]) -> Status:
        if self._quota:
            now = moment_of(context)
            window = self._window(context, boundaries)
            return self._rate, max(0, self._rate - window.count), window.end - now.unix
        ahead = self._ahead(context, 0)
        used = -(-ahead * self._rate // self._per) + self._queue.permits
        if self._ceiling:
            used = max(
                used, self._burst - self._ceiling.burst + self._ceiling.used(moment_of(context))
            )
        reset_ms = -(-min(ahead + self._accrual(self._queue.permits), LONGEST) // SCALE)
        return self._burst, max(0, self._burst - used), reset_ms

    def _window(self, context: QueryContext, boundaries: Sequence[int]) -> Window:
        """Return the quota's present window. If it is a new one, it is not stored yet."""
        now, window = moment_of(context), self._meters.get(self._quota)
        if isinstance(window, Window) and window.remaining_ms(now) > 0:
            return window
        if not self._calendar:
            start = now.unix - now.unix % self._window_ms
            boundaries = start, start + self._window_ms
        for start, end in pairwise(boundaries):
            if start <= now.unix < end:
                used = self._meters.used_since(now, self._kind(context), start)
                return Window(start, end, now.unix, used)
        raise BadCommand(
            f"the cluster's clock shows the Unix time {now.unix // 1000}, and this client's is off "
            "by a whole window or more: correct the clock that is wrong"
        )

    def _count_in_window(self, context: Context, count: int, boundaries: Sequence[int]) -> int:
        """Count permits of a quota, and return the end of their window."""
        window = self._window(context, boundaries)
        if window is not self._meters.get(self._quota):
            self._meters.add(moment_of(context), self._quota, window, self._kind(context))
            self._prune_meters(context)
        self._charge_meters(context, count)
        return window.end

    def _charge_meters(self, context: Context, count: int) -> None:
        if self._meters:
            for meter in self._meters.of_kind(self._kind(context)):
                meter.charge(moment_of(context), count)

    def _charge_ceiling(self, time_ms: int, count: int) -> None:
        if ceiling := self._ceiling:
            start = max(ceiling.next, time_ms * SCALE)
            ceiling.next = min(start + ceiling.accrual(count), time_ms * SCALE + LONGEST)

    def _prune_meters(self, context: Context) -> None:
        """Forget the limits that are no longer in use, and fit the ceiling to the others."""
        now = moment_of(context)
        remaining = [self._meters.prune(now)]
        if ceiling := self._ceiling:
            others: list[Rate] = [one for one in self._meters.values() if isinstance(one, Bucket)]
            others += [lane.bucket for lane in self._lanes.values()]
            if rates := others if self._quota else [*others, self._present]:
                ceiling.fit(now, rates)
            if self.folkmoot_has_waiters:
                self._schedule(context)
            if not others and ceiling.used(now):
                remaining.append(ceiling.due_ms(ceiling.burst) - now.log)
            elif not others:
                self._ceiling = None
        if waits := [wait_ms for wait_ms in remaining if wait_ms is not None]:
            context.set_deadline(METERS, context.time + min(waits))

    def _dismiss(self, context: Context, queue: PermitQueue) -> None:
        """Empty a queue. Its waiters must ask again."""
        context.worked(len(queue))
        while queue:
            session, request, _ = queue.first()
            queue.remove(session, request)
            context.publish(session, ABSENT, [request], keep=True)

    def _accrual(self, count: int) -> int:
        return int(count * self._per // self._rate)

    def _ahead(self, context: QueryContext, count: int) -> int:
        """Return the microseconds until all issued permits, and `count` more, have accrued."""
        return max(0, self._next - context.time * SCALE) + self._accrual(count)

    def _wait_ms(self, context: QueryContext, count: int) -> int:
        return max(0, -(-(self._ahead(context, count) - self._accrual(self._burst)) // SCALE))

    def _wait_behind_queue(self, context: QueryContext, count: int) -> int:
        if self._quota:
            raise BadCommand("this rate limiter is a quota, which has no queue: pass its window")
        if count > self._burst:
            raise LimitExceeded(f"{count} at once are more than the burst of {self._burst}")
        permits = self._queue.permits + count
        wait_ms = self._wait_ms(context, permits)
        if self._ceiling:
            permits += self._lanes.due_permits(context.time)
            wait_ms = max(wait_ms, self._ceiling.due_ms(permits) - context.time)
        return min(wait_ms, LONGEST)

    def _check_backlog(self, context: QueryContext, count: int) -> None:
        if self._ahead(context, self._queue.permits + count) > LONGEST:
            raise LimitExceeded("as many wait as can pass in years")

    def _due_ms(self) -> int:
        """Return when the first waiter is due, or without one, when the burst is replenished."""
        if self._queue:
            return self._first_due_ms(self._present, self._queue)
        return -(-self._next // SCALE)

    def _first_due_ms(self, rate: Rate, queue: PermitQueue) -> int:
        """Return when both its rate and the ceiling admit a queue's first waiter."""
        buckets = [rate, self._ceiling] if self._ceiling else [rate]
        return max(one.due_ms(_first_count(one, queue)) for one in buckets)

    def _next_turn(self, now_ms: int) -> tuple[Rate, PermitQueue]:
        """Return the queue to serve next: that of the oldest waiter whom its own rate admits."""

        def rank(turn: tuple[Rate, PermitQueue]) -> tuple[int, int]:
            rate, queue = turn
            return max(now_ms, rate.due_ms(_first_count(rate, queue))), queue.first_arrival()

        turns = [
            (self._present, self._queue),
            *((one.bucket, one.queue) for one in self._lanes.values()),
        ]
        return min((turn for turn in turns if turn[1]), key=rank)

    def _serve_lanes(self, context: Context) -> None:
        """Grant permits to the due waiters of all rates, each as the present one."""
        config = self.folkmoot_config()
        for _ in range(min(sum(map(len, self._queues)), SERVED_MAX)):
            rate, queue = self._next_turn(context.time)
            if self._first_due_ms(rate, queue) > context.time:
                break
            if queue is not self._queue:
                limit = {"rate": rate.rate, "per_ms": rate.per // SCALE, "burst": rate.burst}
                self._switch(context, limit)
            self._serve(context, most=1)
        if config != self.folkmoot_config():
            self._switch(context, config)
        self._prune_meters(context)

    def _serve(self, context: Context, *, until: float = 0, most: int | None = None) -> None:
        """Grant permits to the waiters that are due, and reserve for those due by log time `until`.

        Handle at most `most` waiters, or `SERVED_MAX`. Drop a waiter whose session has ended, or
        has left earlier permits unconfirmed for more than `CONFIRM_MS`.
        """
        queue, now = self._queue, context.time
        for _ in range(min(len(queue), most or SERVED_MAX)):
            due_ms = self._due_ms()
            wait_ms = max(0, due_ms - now)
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
            # `due_ms` is rounded up, which would lower a rate of several permits a millisecond.
            self._charge_ceiling(max(due_ms - 1, now - CATCH_UP_MS), count)
            self._charge_meters(context, count)
            grant = [request, wait_ms, self._next, accrual // SCALE, now, must_confirm]
            context.publish(session, GRANTED, grant, keep=True)

    def _schedule(self, context: Context) -> None:
        turn = self._next_turn(context.time) if self._lanes else None
        context.set_deadline(_FREE, self._first_due_ms(*turn) if turn else self._due_ms())

    def _credit(self, context: Context, when: int) -> None:
        """Move `_next` back for a refund, and return as many permits to the ceiling."""
        if ceiling := self._ceiling:
            credit = (self._next - when) * self._rate * ceiling.per // (self._per * ceiling.rate)
            ceiling.next = max(0, ceiling.next - credit)
        self._set(context, when)

    def _set(self, context: Context, when: int) -> None:
        context.accept()
        self._next = max(0, when)
        self._schedule(context)


def _first_count(rate: Rate, queue: PermitQueue) -> int:
    return min(queue.first()[2], rate.burst)  # configure() or a merge can lower the burst


def moment_of(context: Any) -> Moment:
    """Return the log time and the Unix time of an entry or query."""
    return Moment(context.time, context.time + context.unix_offset)
