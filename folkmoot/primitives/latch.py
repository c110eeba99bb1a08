"""Latch: tasks wait until others have counted it down to 0.

WHAT IT PROMISES. The count is decided on the servers: who waits goes on from the very entry that
made it 0, also if it is reset right after. Each `count_down` that was answered counts once.

The machine behind it is in `latch_machine.py`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Unpack

import attrs

from folkmoot.core.errors import UsageError
from folkmoot.core.types import Duration, check_text, integer
from folkmoot.core.usage_hints import instead
from folkmoot.primitives._options import ReadOptions, WriteOptions
from folkmoot.primitives._waiting import Waiting, Waits
from folkmoot.primitives._watch import BUFFER_EVENTS, Resync, Watch
from folkmoot.primitives.latch_machine import LatchMachine, LatchState

if TYPE_CHECKING:
    from folkmoot.core.client.client import ResourceHandle


@attrs.frozen
class CountedDown:
    """Something was counted."""

    count: int | None
    """The rest; None while nobody has said how much there is in all."""
    revision: int


@attrs.frozen
class LatchDescription:
    """A latch's count and waiters, for operators."""

    count: int | None
    """The rest; None while nobody has said how much there is in all."""
    done: int
    """What was counted."""
    waiting: int
    """How many wait."""
    waiters: tuple[Waits, ...]
    """The first of them, in order."""
    time: float
    """Log time of the last entry, in seconds. While there are no writes, that is some seconds ago.
    """


LatchChange = CountedDown | Resync[LatchDescription]


@instead({"with": "await latch.wait()", "async with": "await latch.wait()"})
class Latch(Waiting):
    """A number that is counted down, and waited for to be 0.

    Making one does no I/O, and one object serves any number of tasks. Who counts need not know the
    `count`: it is said by the first operation of a latch that was given one, also if that comes
    last. With a count of 1 it is a gate: `count_down()` opens it, and `reset(1)` closes it again.

    Any operation may raise ResourceDeleted, ResourceTypeError and ClosedError (not applied), and,
    when the session is lost, SessionExpired (not applied) or OutcomeUnknown (perhaps applied); and
    ConditionFailed (not applied) where the latch was given another count before.
    """

    _waits_by = ("wait",)

    def __init__(self, resource: ResourceHandle, count: int | None = None) -> None:
        super().__init__(resource)
        self._count = None if count is None else integer(count, "count", 0)

    async def count_down(
        self, n: int = 1, *, key: str = "", **options: Unpack[WriteOptions]
    ) -> int | None:
        """Count down by `n`, not below 0; return the rest. At 0, all who wait go on.

        `key`: what is counted, which is 1, and once however often it is said: so that work that is
        done again counts once.
        """
        check_text(key, "key")
        if key and n != 1:
            raise UsageError(f"count_down({n}, key={key!r}): a key counts 1")
        args = integer(n, "n", 1), key, self._count
        return await self._write(LatchMachine.count_down, *args, **options)

    async def reset(self, count: int, **options: Unpack[WriteOptions]) -> None:
        """Count anew, down from this, for everybody."""
        await self._write(LatchMachine.reset, integer(count, "count", 0), **options)
        if self._count is not None:
            self._count = count

    async def wait(self, *, timeout: Duration | None = None) -> None:
        """Wait until the count is 0, at most for `timeout`; then OperationTimeout is raised.

        It goes on through the loss of a session: then a 0 that came and went between may be missed.
        """
        operation = LatchMachine.wait, self._count
        await self._wait(*operation, timeout=timeout, wanted="a count of 0", again=(None,))

    async def count(self, **options: Unpack[ReadOptions]) -> int | None:
        """Return the rest; None if this latch has no `count`, and nobody has said one yet."""
        found = await self.describe(**options)
        if found.count is None and self._count is not None:
            return max(0, self._count - found.done)
        return found.count

    async def describe(self, **options: Unpack[ReadOptions]) -> LatchDescription:
        """Return the count, and who waits."""
        found, _ = await self._read(LatchMachine.describe, **options)
        return _description(found)

    def watch(self, *, initial: bool = False, buffer: int = BUFFER_EVENTS) -> Watch[LatchChange]:
        """Return a watch of the count, to be entered with `async with`.

        It yields CountedDown and, where changes were missed, Resync with a description as its
        snapshot. With `initial`, a Resync comes first.
        """
        source = LatchMachine.describe, {"changed": CountedDown}, _description
        return self._watch(*source, initial=initial, buffer=buffer)


def _description(found: LatchState) -> LatchDescription:
    return LatchDescription(found["count"], found["done"], *Waits.all(found))
