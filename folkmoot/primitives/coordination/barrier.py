"""A reusable barrier, similar to `asyncio.Barrier`. `barrier_machine.py` is the server side.

Guarantees:

* One log entry releases all parties of a round, and gives each a distinct position.
* A waiting party that is cancelled, or whose session ends, no longer counts. The others keep
  waiting for a replacement. Call `abort()` if none will come.
"""

from __future__ import annotations

from typing import Any, Unpack

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.usage_hints import answers_guesses, refuses_with
from folkmoot.core.errors import BarrierBroken
from folkmoot.core.public_names import publish
from folkmoot.core.types import Duration
from folkmoot.primitives.base.direct_marks import direct
from folkmoot.primitives.base.options import ReadOptions, WriteOptions
from folkmoot.primitives.base.waiting import Waiting, Waits
from folkmoot.primitives.coordination.barrier_machine import BarrierMachine, BarrierState
from folkmoot.primitives.watching.callbacks import Watchable
from folkmoot.primitives.watching.watch import Resync, Watch


@lazy_attrs.frozen
class Gathered:
    """The number of waiters changed, or the barrier was broken or reset."""

    waiting: int
    is_broken: bool
    revision: int


@lazy_attrs.frozen
class BarrierDescription:
    """The state of a barrier."""

    parties: int
    """Number of parties needed to pass the barrier."""
    is_broken: bool
    waiting: int
    """Total number of waiters."""
    waiters: tuple[Waits, ...]
    """The first waiters, in order of arrival."""
    time: float
    """Log time of the latest entry, in seconds. It lags a few seconds on an idle cluster."""

    @classmethod
    def of(cls, found: BarrierState) -> BarrierDescription:
        """Build a description from the result of the machine's `describe` query."""
        return cls(found["parties"], found["is_broken"], *Waits.all(found))


BarrierChange = Gathered | Resync[BarrierDescription]
"""An event from `Barrier.watch()`."""


@answers_guesses
@refuses_with("await barrier.wait()", and_async=True)
class Barrier(Waiting, Watchable):
    """A reusable barrier at which a fixed number of parties wait for each other.

    Create one with `cluster.barrier(name, parties=3)`. Each waiting task is one party.

    A crashed party counts until its session expires. A round can complete in that interval, and may
    count both the crashed process and its replacement. No live party then has the crashed party's
    arrival position.

    A barrier allows 10,000 waiters.
    """

    async def wait(self, *, timeout: Duration | None = None) -> int:
        """Wait until all parties have arrived.

        A party that gives up, times out or loses its session no longer counts. The others keep
        waiting.

        Args:
            timeout: Seconds to wait. `None` means no limit.

        Returns:
            This party's arrival position, from 0 to `parties - 1`, unique within the round.

        Raises:
            BarrierBroken: The barrier is broken, or was aborted or reset during the wait.
            OperationTimeout: The timeout expired.
        """
        position, _ = await self._wait(BarrierMachine.wait, timeout=timeout, wanted="all parties")
        if position is None:
            raise BarrierBroken(f"{self!r} was aborted or reset during the wait")
        return int(position)

    @direct
    async def abort(self, **options: Unpack[WriteOptions]) -> None:
        """Break the barrier. Current and future waiters get `BarrierBroken` until `reset()`."""
        await self._write(BarrierMachine.abort, **options)

    @direct
    async def reset(self, **options: Unpack[WriteOptions]) -> None:
        """Restore the barrier to its initial state. Current waiters get `BarrierBroken`."""
        await self._write(BarrierMachine.reset, **options)

    @direct
    async def describe(self, **options: Unpack[ReadOptions]) -> BarrierDescription:
        """Return the barrier's state and waiters."""
        found, _ = await self._read(BarrierMachine.describe, **options)
        return BarrierDescription.of(found)

    def watch(
        self, *, initial: bool = False, buffer: int | None = None, follow: bool = False
    ) -> Watch[BarrierChange]:
        """Watch the number of waiters.

        Args:
            initial: Start with a `Resync` that contains the current state.
            buffer: Maximum number of unread events. `None` allows 64 MiB. A reader that falls
                further behind gets a `Resync`.
            follow: If the resource is deleted, wait for a new one and continue with a `Resync`.

        Returns:
            An async context manager and iterator of `Gathered` events. A `Resync` replaces missed
            events; its snapshot is a `BarrierDescription`.
        """

        def gathered(fields: Any, revision: int) -> Gathered:
            return Gathered(fields[0], fields[1], revision)

        source = BarrierMachine.describe, {"changed": gathered}, BarrierDescription.of
        return self._watch(*source, initial=initial, buffer=buffer, follow=follow)


publish(globals())
