"""The rate limiter's replicated half: when the next one may go, on log time.

Pure: no I/O, no clock, no randomness. `rate_limiter.py` is the other half.

Each permit takes `interval` of log time. `_next` is when all that were given out are used up, if
one is used per interval; it may lie `burst` intervals ahead. (This is known as GCRA.)

    commands   acquire(count, most_ms) -> [how many ms to wait, place]; or nothing was taken, and it
                                          is the ms alone, which are more than most_ms
               refund(count, place)
    queries    describe()

Once configured, `acquire` appends the ms that its permits take to accrue, because the client's own
settings may be outdated.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any, ClassVar, TypedDict

from folkmoot.core.errors import ConfigError, LimitExceeded
from folkmoot.core.state.machine import Context, QueryContext, command, frees, query
from folkmoot.core.state.signature import Between, Milliseconds
from folkmoot.primitives.base.settings_machine import Changes, ConfigurableMachine

COUNT_MAX = 1 << 30
Count = Annotated[int, Between(1, COUNT_MAX)]
_FREE = "free"
LONGEST = 1 << 58
"""Microseconds: what one may have to wait at most, some thousand years."""
RETURNED_MAX = 1000
SCALE = 1000
"""Log time is counted in microseconds here, so that 1000 and more per second can be told apart."""


class RateLimiterState(TypedDict):
    """The answer of a rate limiter's `describe`."""

    available: int


class RateLimiterMachine(ConfigurableMachine):
    """When the next permits are free."""

    type_name = "rate_limiter"
    can_be_tried = True
    configuration: ClassVar[Mapping[str, Any]] = {
        "rate": Count,
        "per_ms": Annotated[int, Between(1, 1 << 40)],
        "burst": Count,
    }

    def __init__(self, config: Mapping[str, Any]) -> None:
        """Take `rate` permits per `per_ms`, of which `burst` may be used at once."""
        super().__init__(config)
        self._rate: int = config.get("rate", 1)
        self._per = config.get("per_ms", 1000) * SCALE
        self._burst: int = config.get("burst", self._rate)
        self._next = 0
        self._returned: dict[int, int] = {}
        """Stretches of time that were given back while others stood behind them: end -> begin.
        Those that touch are joined.
        """
        if self._burst * self._per // self._rate > LONGEST:
            raise ConfigError(f"{config}: the burst is refilled in years: take another rate")

    @command
    def acquire(
        self, context: Context, count: Count, most_ms: Milliseconds | None
    ) -> tuple[int, int] | tuple[int, int, int] | int:
        """Take permits, which are free in so many milliseconds, unless that is too long."""
        if count > self._burst:
            raise LimitExceeded(f"{count} at once are more than the burst of {self._burst}")
        now = context.time * SCALE
        after = max(self._next, now) + count * self._per // self._rate
        wait_ms = max(0, -(-(after - now - self._burst * self._per // self._rate) // SCALE))
        if most_ms is not None and wait_ms > most_ms:
            return wait_ms
        if after - now > LONGEST:
            raise LimitExceeded("as many wait as can pass in years")
        self._set(context, after)
        if self.folkmoot_is_configured:
            return wait_ms, after, count * self._per // self._rate // SCALE
        return wait_ms, after

    @command
    @frees
    def refund(self, context: Context, count: Count, place: int) -> None:
        """Give back permits that were not used. They are free once nobody stands behind them: so
        others keep their places, and no more may pass than the rate says.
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
        """Return how many are free now."""
        ahead = max(0, self._next - context.time * SCALE)
        return {"available": max(0, self._burst - -(-ahead * self._rate // self._per))}

    def folkmoot_config(self) -> dict[str, int]:
        """Return the settings in effect."""
        return {"rate": self._rate, "per_ms": self._per // SCALE, "burst": self._burst}

    def folkmoot_load_config(self, config: Mapping[str, int]) -> None:
        """Adopt settings."""
        self._rate, self._burst = config["rate"], config["burst"]
        self._per = config["per_ms"] * SCALE

    def folkmoot_reconfigure(self, context: Context, changes: Changes) -> None:
        """Change the rate. Permits that are used or reserved are replenished at the new rate."""
        if self._burst == self._rate:
            changes = {"burst": None, **changes}  # the default burst follows the rate
        rate, per = self._rate, self._per
        config = self.folkmoot_validate(RateLimiterMachine, changes)
        context.accept()
        self.folkmoot_load_config(config)
        now = context.time * SCALE
        if self._next > now and rate * self._per != per * self._rate:
            ahead = (self._next - now) * rate * self._per // (per * self._rate)
            self._returned = {}
            self._set(context, now + min(ahead, LONGEST))

    def on_deadline(self, context: Context, key: str) -> None:
        """All that were given out are used up: it is as new."""
        self._next, self._returned = 0, {}

    def idle(self) -> bool:
        """Say whether it is as new."""
        return not (self._next or self._returned or self.folkmoot_is_configured)

    def snapshot(self) -> Any:
        """Return the time, and what was given back."""
        return self.folkmoot_wrap([self._next, sorted(self._returned.items())])

    def restore(self, data: Any) -> None:
        """Take what `snapshot` gave."""
        self._next, returned = self.folkmoot_unwrap(data)
        self._returned = dict(returned)

    def _set(self, context: Context, when: int) -> None:
        context.accept()
        self._next = max(0, when)
        context.set_deadline(_FREE, -(-self._next // SCALE))
