"""A countdown latch. `latch_machine.py` is the server side.

Guarantees:

* The log entry that brings the count to 0 releases all current waiters, even if the latch is reset
  immediately afterwards.
* Each successful `count_down()` counts exactly once. Calls with the same key count once in total.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Unpack

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.usage_hints import answers_guesses, refuses_with
from folkmoot.core.errors import UsageError
from folkmoot.core.public_names import publish
from folkmoot.core.types import Duration, check_text, integer
from folkmoot.primitives.base.direct_marks import direct
from folkmoot.primitives.base.options import ReadOptions, WriteOptions
from folkmoot.primitives.base.waiting import Waiting, Waits
from folkmoot.primitives.coordination.latch_machine import LatchMachine, LatchState
from folkmoot.primitives.watching.callbacks import Watchable
from folkmoot.primitives.watching.watch import Resync, Watch

if TYPE_CHECKING:
    from folkmoot.client.client import ResourceHandle


@lazy_attrs.frozen
class CountedDown:
    """The latch's count changed."""

    count: int | None
    """The remaining count, or `None` if no client has set the initial count."""
    revision: int


@lazy_attrs.frozen
class LatchDescription:
    """The count and waiters of a latch."""

    count: int | None
    """The remaining count, or `None` if no client has set the initial count."""
    done: int
    """The total counted down so far."""
    waiting: int
    """Total number of waiters."""
    waiters: tuple[Waits, ...]
    """The first waiters, in order of arrival."""
    time: float
    """Log time of the latest entry, in seconds. It lags a few seconds on an idle cluster."""


LatchChange = CountedDown | Resync[LatchDescription]
"""An event from `Latch.watch()`."""


@answers_guesses
@refuses_with("await latch.wait()", and_async=True)
class Latch(Waiting, Watchable):
    """A countdown latch that releases its waiters when the count reaches 0.

    Create one with `cluster.latch(name, count=3)`. Only one client needs to supply the count, and
    others can count down before it does. A latch with a count of 1 acts as a gate: `count_down()`
    opens it and `reset(1)` closes it.

    The count comes from a client that passes `count=` and calls `wait()` or `count_down()`, or from
    `reset()`. Creating the proxy or calling `count()` does not store it. Waiters are released when
    the count reaches 0, even if the latch is reset immediately.

    A latch allows 10,000 waiters and 10,000 keys. Keys count towards a byte quota. An exhausted
    quota also rejects `reset()`; delete the latch instead.
    """

    _waits_by = ("wait",)

    def __init__(self, resource: ResourceHandle, count: int | None = None) -> None:
        super().__init__(resource)
        self._count = None if count is None else integer(count, "count", 0)

    @direct
    async def count_down(
        self, n: int = 1, *, key: str = "", **options: Unpack[WriteOptions]
    ) -> int | None:
        """Decrease the count, stopping at 0.

        Args:
            n: The amount to subtract. Must be 1 if `key` is given.
            key: An idempotency key. Repeated calls with the same key count once.
            **options: Write options: `fence` and `timeout`.

        Returns:
            The remaining count, or `None` if no client has set the initial count.

        Raises:
            ConditionFailed: The latch was already given a different initial count.
        """
        check_text(key, "key")
        if key and n != 1:
            raise UsageError(f"count_down({n}, key={key!r}): n must be 1 when a key is given")
        args = integer(n, "n", 1), key, self._count
        return await self._write(LatchMachine.count_down, *args, **options)

    @direct
    async def reset(self, count: int, **options: Unpack[WriteOptions]) -> None:
        """Restart the countdown for all clients.

        Args:
            count: The new initial count.
            **options: Write options: `fence` and `timeout`.
        """
        await self._write(LatchMachine.reset, integer(count, "count", 0), **options)
        if self._count is not None:
            self._count = count

    async def wait(self, *, timeout: Duration | None = None) -> None:
        """Wait until the count is 0.

        The wait continues after session expiry, but can miss a latch that opened and was reset
        between the two sessions.

        Args:
            timeout: Seconds to wait. `None` means no limit.

        Raises:
            OperationTimeout: The timeout expired.
            ConditionFailed: The latch was already given a different initial count.
        """
        operation = LatchMachine.wait, self._count
        await self._wait(*operation, timeout=timeout, wanted="a count of 0", again=(None,))

    @direct
    async def count(self, **options: Unpack[ReadOptions]) -> int | None:
        """Return the remaining count, or `None` if the initial count is not known yet."""
        found = await self.describe(**options)
        if found.count is None and self._count is not None:
            return max(0, self._count - found.done)
        return found.count

    @direct
    async def describe(self, **options: Unpack[ReadOptions]) -> LatchDescription:
        """Return the count and the waiters."""
        found, _ = await self._read(LatchMachine.describe, **options)
        return _description(found)

    def watch(
        self, *, initial: bool = False, buffer: int | None = None, follow: bool = False
    ) -> Watch[LatchChange]:
        """Watch the count.

        Args:
            initial: Start with a `Resync` that contains the current state.
            buffer: Maximum number of unread events. `None` allows 64 MiB. A reader that falls
                further behind gets a `Resync`.
            follow: If the resource is deleted, wait for a new one and continue with a `Resync`.

        Returns:
            An async context manager and iterator of `CountedDown` events. A `Resync` replaces
            missed events; its snapshot is a `LatchDescription`.
        """
        source = LatchMachine.describe, {"changed": CountedDown}, _description
        return self._watch(*source, initial=initial, buffer=buffer, follow=follow)


def _description(found: LatchState) -> LatchDescription:
    return LatchDescription(found["count"], found["done"], *Waits.all(found))


publish(globals())
