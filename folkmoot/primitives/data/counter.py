"""Counter: one integer that many sessions change and wait for.

Guarantees:

* Each successful `add` is applied exactly once, despite lost messages, resends and reconnections.
* The value is a signed 64-bit integer, within any bounds set at creation or by `configure()`. A
  change that would cross a bound raises OutOfBounds and has no effect. With a lower bound of 0,
  `add(-1)` therefore safely takes one of a limited number of units.
* The servers evaluate `wait_for` after each command that changes the value, also in a transaction.
  While its session lasts, a waiter sees every match, even if the value changes again before the
  client is notified.

The state machine is in `counter_machine.py`.
"""

from __future__ import annotations

from typing import Any, Unpack

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.usage_hints import answers_guesses
from folkmoot.core.errors import ConfigError, UsageError
from folkmoot.core.public_names import publish
from folkmoot.core.types import Duration, integer
from folkmoot.primitives.base.direct_marks import direct
from folkmoot.primitives.base.options import ReadOptions, WriteOptions
from folkmoot.primitives.base.settings import Configurable, write_settings
from folkmoot.primitives.base.waiting import Waiting
from folkmoot.primitives.data.counter_machine import INT_MAX, INT_MIN, CounterMachine
from folkmoot.primitives.watching.callbacks import Watchable
from folkmoot.primitives.watching.watch import Resync, Watch

__all__ = [
    "Counted",
    "Counter",
    "CounterChange",
    "CounterDescription",
    "CounterMachine",
    "Reading",
    "Resync",
]


@lazy_attrs.frozen
class Counted:
    """The counter's value changed."""

    value: int
    old: int
    revision: int


@lazy_attrs.frozen
class Reading:
    """A counter value and the revision at which the counter had it."""

    value: int
    revision: int


@lazy_attrs.frozen
class CounterDescription:
    """The value, bounds, waiters and watchers of a counter."""

    value: int
    low: int
    high: int
    waiting: int
    waiters: tuple[tuple[int, str, int | None, int | None, float], ...]
    """`(session ID, client name, at_least, at_most, seconds waited)` for the first waiters."""
    watchers: int
    watched_by: tuple[tuple[int, str], ...]
    """`(session ID, client name)` for the first watching sessions."""


CounterChange = Counted | Resync[int]
"""An event from `Counter.watch()`."""


@answers_guesses
class Counter(Waiting, Configurable, Watchable):
    """An atomic 64-bit integer with optional bounds. Create one with `cluster.counter(name)`.

    A bounded or configured counter exists until it is deleted. Any other is removed when it is 0
    and unused.

    A counter allows 10,000 waiters, and 100 distinct ranges that have both `at_least` and
    `at_most`. Ranges of a single value, or that reach one of the counter's bounds, do not count
    towards the 100.
    """

    _waits_by = ("wait_for",)

    @staticmethod
    def configuration(bounds: tuple[int | None, int | None] | None = None) -> dict[str, int]:
        """Validate `bounds` and return them as the machine's settings, omitting any None."""
        try:
            low, high = bounds or (None, None)
        except (TypeError, ValueError):
            text = f"bounds={bounds!r}: expected (lowest, highest), with None for no bound"
            raise ConfigError(text) from None
        config = {name: one for name, one in (("low", low), ("high", high)) if one is not None}
        for name, bound in config.items():
            if wrong := CounterMachine.folkmoot_settings[name].fault(bound):
                raise ConfigError(f"bounds={bounds!r}: the {name} bound {wrong}")
        CounterMachine(config)
        return config

    @property
    def revision(self) -> int:
        """The highest revision written through this object. Pass it to a read as `at_least=`."""
        return self._revision

    @direct
    async def get(self, **options: Unpack[ReadOptions]) -> int:
        """Return the current value."""
        value, _ = await self._read(CounterMachine.get, **options)
        return value

    @direct
    async def add(self, n: int = 1, **options: Unpack[WriteOptions]) -> int:
        """Add to the counter atomically.

        Args:
            n: The amount to add, which can be negative.
            **options: Write options: `fence` and `timeout`.

        Returns:
            The new value.

        Raises:
            OutOfBounds: The new value would be outside the counter's bounds.
        """
        value, revision = await self._write(CounterMachine.add, integer(n, "n"), **options)
        self._note_revision(revision)
        return value

    @direct
    async def get_and_add(self, n: int = 1, **options: Unpack[WriteOptions]) -> int:
        """Add to the counter atomically.

        Args:
            n: The amount to add, which can be negative.
            **options: Write options: `fence` and `timeout`.

        Returns:
            The previous value.

        Raises:
            OutOfBounds: The new value would be outside the counter's bounds.
        """
        return await self.add(n, **options) - n

    @direct
    async def set(self, value: int, **options: Unpack[WriteOptions]) -> int:
        """Set the value.

        Args:
            value: The new value.
            **options: Write options: `fence` and `timeout`.

        Returns:
            The revision of the change.

        Raises:
            OutOfBounds: The new value would be outside the counter's bounds.
        """
        revision = await self._write(CounterMachine.set, integer(value, "value"), **options)
        self._note_revision(revision)
        return revision

    @direct
    async def compare_and_set(
        self, expected: int, value: int, **options: Unpack[WriteOptions]
    ) -> bool:
        """Set the value only if it currently equals `expected`.

        Args:
            expected: The value to compare with.
            value: The new value.
            **options: Write options: `fence` and `timeout`.

        Returns:
            Whether the value was set.

        Raises:
            OutOfBounds: The new value would be outside the counter's bounds.
        """
        args = integer(expected, "expected"), integer(value, "value")
        revision = await self._write(CounterMachine.compare_and_set, *args, **options)
        self._note_revision(revision or 0)
        return revision is not None

    async def wait_for(
        self,
        *,
        at_least: int | None = None,
        at_most: int | None = None,
        timeout: Duration | None = None,
    ) -> Reading:
        """Wait until the value is within a range.

        The servers check every change, so even a brief match counts. A transaction is one change.
        The wait continues after session expiry, but can miss a match between the two sessions.

        Args:
            at_least: The inclusive lower bound.
            at_most: The inclusive upper bound.
            timeout: Seconds to wait. `None` means no limit.

        Returns:
            The matching value and its revision.

        Raises:
            OperationTimeout: The timeout expired.
            OutOfBounds: No value within the counter's current bounds is in the range.
            UsageError: Neither bound was given.
        """
        if at_least is None and at_most is None:
            raise UsageError(f"{self!r}: wait_for() needs at_least= or at_most=")
        # Send the 64-bit limits instead of None. The server would replace None with the counter's
        # current bound, and the wait would miss values beyond it if configure() later widened the
        # bounds.
        low = INT_MIN if at_least is None else integer(at_least, "at_least")
        high = INT_MAX if at_most is None else integer(at_most, "at_most")
        wanted = f"at_least={at_least}, at_most={at_most}"
        found = await self._wait(
            *(CounterMachine.wait_for, low, high), timeout=timeout, wanted=wanted, again=(low, high)
        )
        return Reading(*found)

    def watch(
        self, *, initial: bool = False, buffer: int | None = None, follow: bool = False
    ) -> Watch[CounterChange]:
        """Watch the value. Iteration raises `ResourceDeleted` if the counter is deleted.

        Args:
            initial: Start with a `Resync` that contains the current state.
            buffer: Maximum number of unread events. `None` allows 64 MiB. A reader that falls
                further behind gets a `Resync`.
            follow: If the resource is deleted, wait for a new one and continue with a `Resync`.

        Returns:
            An async context manager and iterator of `Counted` events. A `Resync` replaces missed
            events; its snapshot is the current value.
        """
        changes = {"changed": lambda payload, revision: Counted(payload[0], payload[1], revision)}
        return self._watch(
            CounterMachine.get, changes, initial=initial, buffer=buffer, follow=follow
        )

    async def configure(
        self, *, bounds: tuple[int | None, int | None] | None, timeout: Duration | None = None
    ) -> None:
        """Change the bounds for all clients, whatever their arguments.

        The value is kept, even outside the new bounds: `add()` can then only move it towards them.
        Waiters continue, even if the bounds exclude their range.

        Args:
            bounds: The lowest and highest value. `None` removes one bound, or both.
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.
        """
        changes = {"low": None, "high": None, **self.configuration(bounds)}
        await write_settings(self._resource, changes, timeout)

    @direct
    async def settings(self, **options: Unpack[ReadOptions]) -> dict[str, Any]:
        """Return the current `bounds`, as keyword arguments for `configure()`."""
        config = await self._read_settings(CounterMachine, options)
        return {"bounds": (config.get("low"), config.get("high"))}

    @direct
    async def describe(self, **options: Unpack[ReadOptions]) -> CounterDescription:
        """Return the counter's value, bounds, waiters and watchers."""
        found, _ = await self._read(CounterMachine.describe, **options)
        return CounterDescription(
            value=found["value"],
            low=found["low"],
            high=found["high"],
            waiting=found["waiting"],
            waiters=tuple(
                (
                    session,
                    name,
                    None if low == INT_MIN else low,
                    None if high == INT_MAX else high,
                    since / 1000,
                )
                for session, name, low, high, since in found["waiters"]
            ),
            watchers=found["watchers"],
            watched_by=tuple((session, name) for session, name in found["watched_by"]),
        )


publish(globals())
