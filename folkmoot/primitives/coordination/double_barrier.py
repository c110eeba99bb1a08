"""A barrier at which a fixed number of parties start a piece of work, and finish it, together.

Guarantees:

* One log entry admits all parties of a round.
* `leave()` returns only when all parties of the round have left.
* A party whose session ends counts as having left, so a crash does not block the others forever.

`double_barrier_machine.py` is the server side.
"""

from __future__ import annotations

from contextlib import suppress
from types import TracebackType
from typing import Any, Self, Unpack
from weakref import WeakKeyDictionary, ref

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.usage_hints import refuses_with
from folkmoot.core.errors import NotHeld, SessionEnded
from folkmoot.core.public_names import publish
from folkmoot.core.types import Duration
from folkmoot.primitives.base.direct_marks import direct
from folkmoot.primitives.base.options import ReadOptions
from folkmoot.primitives.base.waiting import Waiting, Waits
from folkmoot.primitives.coordination.double_barrier_machine import (
    DoubleBarrierMachine,
    DoubleBarrierState,
)
from folkmoot.primitives.watching.callbacks import Watchable
from folkmoot.primitives.watching.watch import Resync, Watch
from folkmoot.runtime.backend import caller


@lazy_attrs.frozen
class Moved:
    """Parties arrived at, entered or left the double barrier."""

    waiting: int
    """Number of parties waiting to enter."""
    inside: int
    revision: int


@lazy_attrs.frozen
class DoubleBarrierDescription:
    """The state of a double barrier."""

    parties: int
    """Number of parties that enter together."""
    inside: int
    waiting: int
    """Number of parties waiting to enter."""
    waiters: tuple[Waits, ...]
    """The first waiters, in order of arrival."""
    time: float
    """Log time of the latest entry, in seconds. It lags a few seconds on an idle cluster."""

    @classmethod
    def of(cls, found: DoubleBarrierState) -> DoubleBarrierDescription:
        """Build a description from the result of the machine's `describe` query."""
        return cls(found["parties"], found["inside"], *Waits.all(found))


@lazy_attrs.frozen
class _Party:
    """The client's record of a party that has entered the barrier."""

    caller: ref[Any]
    """The task or thread that has entered."""
    session: int
    number: int
    has_left: bool = False
    is_past: bool = False
    """Whether the party left in an earlier round. Only the task or thread that entered may then
    resume its interrupted `leave()`.
    """


DoubleBarrierChange = Moved | Resync[DoubleBarrierDescription]
"""An event from `DoubleBarrier.watch()`."""


@refuses_with("async with barrier:")
class DoubleBarrier(Waiting, Watchable):
    """A barrier that makes a fixed number of parties start and finish together.

    Create one with `cluster.double_barrier(name, parties=3)` and use `async with barrier`. Each
    task is one party. A party whose block raises, or whose session ends, leaves without waiting for
    the others.

    A crashed party counts as present until its session expires.
    """

    _abandon = DoubleBarrierMachine.abandon

    async def enter(self, *, timeout: Duration | None = None) -> None:
        """Wait until all parties have arrived, then enter.

        A party that gives up or times out no longer counts. One that arrives while others are
        inside waits for the next round.

        Args:
            timeout: Seconds to wait for the other parties. `None` means no limit.

        Raises:
            OperationTimeout: The timeout expired.
        """
        party, _ = await self._wait(
            DoubleBarrierMachine.enter, timeout=timeout, wanted="all parties"
        )
        me, parties = caller(), _PARTIES.get(self._resource.target, [])
        parties[:] = [
            attrs.evolve(one, is_past=one.has_left)
            for one in parties
            if not (one.has_left and one.caller() in (None, me))
        ]
        self._keep(self._client.session_id, party)

    async def leave(self, *, timeout: Duration | None = None) -> None:
        """Leave the barrier and wait until all parties have left.

        The party leaves even if the call is cancelled or times out. Call `leave()` again to resume
        waiting.

        Args:
            timeout: Seconds to wait for the other parties. `None` means no limit.

        Raises:
            NotHeld: No party of this client is inside.
            OperationTimeout: The timeout expired.
        """
        self._client.check_alone(f"to leave {self!r}")
        party, wanted = self._party(), "all parties to leave"
        args = DoubleBarrierMachine.leave, 0 if party is None else party.number
        try:
            await self._wait(*args, timeout=timeout, wanted=wanted)
        except SessionEnded:
            raise
        except BaseException as error:
            if isinstance(error, NotHeld):
                if party is not None and party.has_left:
                    return  # all other parties have left since the interrupted `leave()`
                raise
            self._leave_at_once(party)
            if party is not None:
                self._keep(party.session, party.number, has_left=True)
            raise

    def _keep(self, session: int, number: int, *, has_left: bool = False) -> None:
        """Remember a party of this task or thread, and the session under which it is inside."""
        party = _Party(ref(caller()), session, number, has_left)
        _PARTIES.setdefault(self._resource.target, []).append(party)

    def _party(self) -> _Party | None:
        """Remove and return the record of the party that the calling task or thread entered as.

        If there is none, use another party of this session that did not leave in an earlier round.

        Return None if the client knows of neither. Raise NotHeld if the party entered in a session
        that has been lost, because the party then already counts as having left.
        """
        parties, me = _PARTIES.get(self._resource.target, []), ref(caller())
        mine = next((one for one in reversed(parties) if one.caller == me), None)
        here = self._client.session_id
        found = mine or next(
            (one for one in parties if one.session == here and not one.is_past), None
        )
        if found is None:
            return None
        parties.remove(found)
        if found.session != here:
            raise NotHeld(f"{self!r}: the session under which this party was inside was lost")
        return found

    def _leave_at_once(self, party: _Party | None) -> None:
        """Make the party leave if it is still inside, without waiting for the other parties."""
        if party is not None:
            self._resource.undo(DoubleBarrierMachine.abandon, party.number)

    async def _enter_party(self) -> _Party:
        """Enter a block, and return its party for `_abandon_party`."""
        await self.__aenter__()
        return _PARTIES[self._resource.target][-1]

    async def _abandon_party(self, party: _Party) -> None:
        """Make the party of an interrupted block leave, unless it has already begun to."""
        if party in (parties := _PARTIES[self._resource.target]):
            # Keep a record, or an exit that is still pending would take another thread's party.
            parties[parties.index(party)] = attrs.evolve(party, has_left=True)
            if party.session == self._client.session_id:
                self._leave_at_once(party)

    @direct
    async def describe(self, **options: Unpack[ReadOptions]) -> DoubleBarrierDescription:
        """Return the waiters and the number of parties inside."""
        found, _ = await self._read(DoubleBarrierMachine.describe, **options)
        return DoubleBarrierDescription.of(found)

    def watch(
        self, *, initial: bool = False, buffer: int | None = None, follow: bool = False
    ) -> Watch[DoubleBarrierChange]:
        """Watch the number of parties waiting and inside.

        Args:
            initial: Start with a `Resync` that contains the current state.
            buffer: Maximum number of unread events. `None` allows 64 MiB. A reader that falls
                further behind gets a `Resync`.
            follow: If the resource is deleted, wait for a new one and continue with a `Resync`.

        Returns:
            An async context manager and iterator of `Moved` events. A `Resync` replaces missed
            events; its snapshot is a `DoubleBarrierDescription`.
        """

        def moved(fields: Any, revision: int) -> Moved:
            return Moved(fields[0], fields[1], revision)

        source = DoubleBarrierMachine.describe, {"changed": moved}, DoubleBarrierDescription.of
        return self._watch(*source, initial=initial, buffer=buffer, follow=follow)

    async def __aenter__(self) -> Self:
        await self.enter()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Leave the barrier. After an error or cancellation, do not wait for the other parties."""
        if error is None:
            await self.leave()
        else:
            with suppress(NotHeld):
                self._leave_at_once(self._party())


_PARTIES: WeakKeyDictionary[object, list[_Party]] = WeakKeyDictionary()
"""For each barrier handle, the parties that are inside or whose `leave()` was interrupted."""


publish(globals())
