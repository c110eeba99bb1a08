"""The counter's state machine.

Pure: no I/O, no clock, no randomness. The proxy, in `counter.py`, states the guarantees for users.

The state is an integer, its bounds, the pending `wait_for` requests and the subscriptions. The
value starts at 0, or at the nearest bound if 0 is out of bounds. No write takes it out of the
bounds, but new bounds can exclude it: `add` may then only move it towards them. It is never in the
range of a pending request.

    commands   add(n) -> [value, revision]
               set(value) -> revision
               compare_and_set(expected, value) -> revision, or nil if the value differs
               wait_for(request, at_least, at_most) -> [value, revision], or nil if it must wait
               withdraw(request), subscribe, unsubscribe, folkmoot_configure
    queries    get(), describe(), folkmoot_get_settings()
    events     changed [value, old value]   to each subscriber, including the writer
               done [request, value]        to a satisfied waiter (see `base/waiting_machine.py`)

A write that leaves the value unchanged publishes no event.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import islice
from typing import Annotated, Any, ClassVar, Self, TypedDict

from folkmoot.core.errors import ConfigError, OutOfBounds
from folkmoot.core.protocol.arguments import ARGUMENTS_LEVEL
from folkmoot.core.state.contract.signature import Between, Request
from folkmoot.core.state.machine import Context, QueryContext, command, needs, query
from folkmoot.primitives.base.setting_table import Setting, SettingTable
from folkmoot.primitives.base.settings_machine import Changes, ConfigurableMachine
from folkmoot.primitives.base.waiting_machine import LISTED_MAX, WaitingMachine
from folkmoot.primitives.watching.range_waiters import RangeWaiter, Waiters

INT_MIN = -(1 << 63)
INT_MAX = (1 << 63) - 1
Integer = Annotated[int, Between(INT_MIN, INT_MAX)]
SETTINGS = SettingTable(
    low=Setting(Between(INT_MIN, INT_MAX), default=INT_MIN),
    high=Setting(Between(INT_MIN, INT_MAX), default=INT_MAX),
)


def _bounds(config: Mapping[str, int]) -> tuple[int, int]:
    settings = SETTINGS.with_defaults(config)
    return settings["low"], settings["high"]


class CounterState(TypedDict):
    """The result of a counter's `describe` query."""

    value: int
    low: int
    high: int
    waiting: int
    waiters: list[tuple[int, str, int | None, int | None, int]]
    """(session ID, client name, at_least, at_most, ms waited) for up to `LISTED_MAX` waiters."""
    watchers: int
    watched_by: list[tuple[int, str]]
    """(session ID, client name) for up to `LISTED_MAX` watching sessions."""


class CounterMachine(WaitingMachine, ConfigurableMachine):
    """A bounded integer, and the requests that wait for it to enter a range.

    - The value is within the bounds, unless they were changed to exclude it. The index of waiters
      then has no bounds.
    - The current value satisfies no waiter: the command or transaction that satisfies a waiter also
      removes it.
    """

    type_name = "counter"
    can_be_tried = True
    configuration: ClassVar[Mapping[str, Any]] = SETTINGS
    folkmoot_limited = frozenset({"add", "set", "compare_and_set", "wait_for"})
    folkmoot_has_one_limit = True

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config)
        self._low, self._high = _bounds(config)
        if self._low > self._high:
            raise ConfigError(f"bounds ({self._low}, {self._high}): the lower one comes first")
        self._initial: int = min(max(0, self._low), self._high)
        self._value: int = self._initial
        self._waits: Waiters = Waiters(self._low, self._high)

    @command
    def add(self, context: Context, n: int) -> tuple[int, int]:
        """Add `n`. Returns (new value, revision)."""
        value = self._value + n
        if self._high < value <= self._value or self._value <= value < self._low:
            context.accept()
            self._store(context, value)
        else:
            self._change(context, value)
        return self._value, context.index

    @command
    def set(self, context: Context, value: int) -> int:
        """Set the value. Returns the revision."""
        self._change(context, value)
        return context.index

    @command
    def compare_and_set(self, context: Context, expected: int, value: int) -> int | None:
        """Set the value if it equals `expected`. Returns the revision, or None if it differs."""
        if self._value != expected:
            return None
        self._change(context, value)
        return context.index

    @command
    @needs("read")
    def wait_for(
        self, context: Context, request: Request, at_least: int | None, at_most: int | None
    ) -> tuple[int, int] | None:
        """Wait until the value is in an inclusive range.

        An `at_least` or `at_most` of None stands for the counter's own bound. Raises OutOfBounds if
        no value within the counter's bounds is in the range.

        Returns (value, revision) if the value is already in the range. Otherwise returns None, and
        a "done" event follows on a match, unless the request is withdrawn or its session ends
        first.
        """
        low = self._low if at_least is None else at_least
        high = self._high if at_most is None else at_most
        if max(low, self._low) > min(high, self._high):
            raise OutOfBounds(
                f"no value lies between {low} and {high} and within {self._low} to {self._high}"
            )
        if context.folkmoot_level >= ARGUMENTS_LEVEL:  # an open end outlasts the present bounds
            low = INT_MIN if at_least is None else low
            high = INT_MAX if at_most is None else high
        self._waits.check_new(context.session, request)
        if low <= self._value <= high:
            return self.answer_now(context, request, self._value)
        waiter = RangeWaiter(context.session, request, low, high, context.time)
        self._waits.check_room()
        self._waits.check_range(waiter)
        context.accept()
        self._waits.add(context.session, request, waiter)
        return None

    @query
    def get(self, context: QueryContext) -> int:
        """Return the value."""
        return self._value

    @query
    def describe(self, context: QueryContext) -> CounterState:
        """Return the value, its bounds, the waiters in arrival order, and the watchers."""
        name = context.client_name
        waiters = islice(self._waits.all.values(), LISTED_MAX)
        watchers = self._subscriptions.everybody()
        return {
            "value": self._value,
            "low": self._low,
            "high": self._high,
            "waiting": len(self._waits),
            "waiters": [
                (
                    waiter.session,
                    name(waiter.session),
                    None if waiter.at_least in (self._low, INT_MIN) else waiter.at_least,
                    None if waiter.at_most in (self._high, INT_MAX) else waiter.at_most,
                    context.time - waiter.since,
                )
                for waiter in waiters
            ],
            "watchers": len(watchers),
            "watched_by": [(one, name(one)) for one in watchers[:LISTED_MAX]],
        }

    def folkmoot_config(self) -> dict[str, int]:
        """Return the bounds `low` and `high`, omitting any that is just the 64-bit limit."""
        bounds = ("low", self._low, INT_MIN), ("high", self._high, INT_MAX)
        return {name: bound for name, bound, default in bounds if bound != default}

    def folkmoot_load_config(self, config: Mapping[str, int]) -> None:
        """Adopt the bounds in `config`, and reindex the waiters for them."""
        self._low, self._high = _bounds(config)
        self._index_waiters()

    def folkmoot_bind(self, context: Context, config: Mapping[str, Any]) -> None:
        """Change the bounds, and keep the value even if they exclude it."""
        context.worked(len(self._waits))
        self.folkmoot_load_config(config)
        self._initial = min(max(0, self._low), self._high)

    def folkmoot_overridden_by(self, changes: Changes) -> Iterable[str]:
        """Return both bounds."""
        return self.configuration

    def folkmoot_reconfigure(self, context: Context, changes: Changes) -> None:
        """Change the bounds. Pending `wait_for` requests keep their ranges.

        Below `ARGUMENTS_LEVEL`, raise OutOfBounds if the bounds exclude the current value.
        """
        config = self.folkmoot_validate(CounterMachine, changes)
        low, high = _bounds(config)
        if not low <= self._value <= high and context.folkmoot_level < ARGUMENTS_LEVEL:
            raise OutOfBounds(
                f"the value {self._value} is outside the new bounds {low} to {high}: "
                "change the value first, or choose bounds that include it",
                self._value,
            )
        context.accept()
        context.worked(len(self._waits))
        self.folkmoot_load_config(config)

    def folkmoot_report_watches(self, changed: Callable[[int], None]) -> None:
        """Arrange to call `changed(session)` when a session's subscriptions or waits change.

        Both count towards the quota on watches.
        """
        super().folkmoot_report_watches(changed)
        self._waits.on_change = changed

    def folkmoot_share_watches(self, placeholder: Self) -> None:
        """Use the subscriptions and waits of the counter that this one may replace."""
        super().folkmoot_share_watches(placeholder)
        self._waits = placeholder._waits

    def folkmoot_adopted(self, context: Context) -> None:
        """Report an initial value other than 0, unless the command has reported a later one."""
        context.worked(len(self._waits))
        self._waits.set_bounds(self._low, self._high)
        if self._value == self._initial != 0:
            self._value = 0
            self._change(context, self._initial)

    def draft(self, empty: Self, commands: Sequence[tuple[str, list[Any]]]) -> bool:
        """Copy the value and bounds for a transaction's dry run.

        Returns False if any command does something other than change the value.
        """
        empty._low, empty._high = self._low, self._high
        empty._value = self._value
        return all(name in ("add", "set", "compare_and_set") for name, _ in commands)

    @property
    def stays_until(self) -> int:
        """The log index until which an idle counter is kept: forever if it has bounds.

        If it were removed, a client that passes no bounds would recreate it without them.
        """
        return 0 if (self._low, self._high) == (INT_MIN, INT_MAX) else INT_MAX

    @property
    def folkmoot_count(self) -> int:
        """The number of values, which is recorded if the resource is deleted."""
        return 1

    def is_empty(self) -> bool:
        """Return whether the counter is unconfigured, at its initial value and not awaited."""
        if self.folkmoot_is_configured:
            return False
        return self._value == self._initial and not self._waits

    def snapshot(self) -> Any:
        """Return the state, including configured settings."""
        return self.folkmoot_wrap(super().snapshot())

    def restore(self, data: Any) -> None:
        """Load a snapshot."""
        super().restore(self.folkmoot_unwrap(data))

    def state(self) -> Any:
        """Return the value, and the waiters in their order."""
        return [self._value, self._waits.snapshot()]

    def load(self, data: Any) -> None:
        """Restore the value and the waiters from the result of `state`."""
        self._value, waiters = data
        self._index_waiters()
        for fields in waiters:
            self._waits.add(fields[0], fields[1], RangeWaiter(*fields))

    def _change(self, context: Context, value: int) -> None:
        if not self._low <= value <= self._high:
            raise OutOfBounds(
                f"{value} is not within {self._low} to {self._high}: it stays {self._value}",
                self._value,
            )
        context.accept()
        self._store(context, value)

    def _store(self, context: Context, value: int) -> None:
        old, self._value = self._value, value
        if not self._low <= old <= self._high and self._low <= value <= self._high:
            self._index_waiters()
        until = context.folkmoot_until
        if value != old:
            self.tell(context, "changed", [value, old])
        # In a transaction, only the last command wakes waiters, even if it changes nothing itself.
        if (until == context.index) if until else (value != old):
            for waiter in self._waits.take(value):
                self.answer(context, waiter.session, waiter.request, value)

    def _index_waiters(self) -> None:
        """Tell the index of waiters which values are possible."""
        is_within = self._low <= self._value <= self._high
        self._waits.set_bounds(*((self._low, self._high) if is_within else (INT_MIN, INT_MAX)))
