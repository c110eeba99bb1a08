"""The streams of states behind views: of one resource, and of several at one revision.

Both advance by batches of events, which never end inside a transaction.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Any, Protocol, Self

from folkmoot.client.deadline import NO_DEADLINE, Retry
from folkmoot.client.session.events import Event
from folkmoot.core.errors import FolkmootError
from folkmoot.primitives.maps.map_replay import ReplayWatch
from folkmoot.primitives.maps.view_contents import State
from folkmoot.primitives.watching.callbacks import next_item
from folkmoot.primitives.watching.reader import CLOSED, LIVE, Asking, Input
from folkmoot.primitives.watching.watch import Source
from folkmoot.runtime.wakeup import future_maker

if TYPE_CHECKING:
    from folkmoot.client.client import ResourceHandle


class Copy(Source[State], Protocol):
    """A view's local data. It builds a `State` from a full read, and from each batch of events."""

    overflow: str
    """Why the contents do not fit into the view. Empty while they fit."""

    @property
    def has_new_codec(self) -> bool:
        """Whether the values must be decoded again, which the next `apply` does."""

    async def apply(self, events: list[Event], revision: int) -> State:
        """Apply all events up to `revision`. After a `FolkmootError`, the state is read again."""

    def clear(self) -> None:
        """Drop the contents."""


class StateWatch(ReplayWatch[State]):
    """A watch that yields the state of one resource, and a new state for each batch of events.

    The reading task makes the requests itself, because a new task for each batch would be a third
    of its cost. Cancelling a read can thus lose events, so use `read_until_closed`.
    """

    def __init__(
        self, resource: ResourceHandle, make_copy: Callable[[], Copy], *, follow: bool
    ) -> None:
        self._make_copy, self._copy = make_copy, make_copy()
        super().__init__(resource, self._copy, initial=True, follow=follow)
        self._make_batch = self._copy.apply
        self.copies: Sequence[Copy] = (self._copy,)
        self.title = f"{resource.type_name} {resource.name!r}"

    def again(self, *, follow: bool) -> StateWatch:
        """Return a new watch with the same options, which also follows a deletion if `follow`."""
        return StateWatch(self._resource, self._make_copy, follow=follow or self._follows)

    @property
    def resource(self) -> ResourceHandle:
        """The watched resource. With `follow=True`, a recreated resource replaces a deleted one."""
        return self._resource

    @property
    def is_reloading(self) -> bool:
        """Whether the watch is not live: it is not open yet, is catching up, or has ended."""
        return self._phase is not LIVE

    def advance(self) -> None:
        """Make the watch yield a state at the current revision, even if no event has arrived."""
        self._wants_batch = True
        self._wake()

    async def read_until_closed(
        self, update: Callable[[State], object], fail: Callable[[Exception], object]
    ) -> None:
        """Pass each state to `update`, and each error that will be retried to `fail`."""
        with self._asking.until_closed():
            while True:
                update(await next_item(self, self._resource.client, fail))

    # A `CombinedWatch` uses the following in place of a read, while this watch is live.

    @property
    def last_buffered(self) -> int:
        """The revision of the last buffered event, or 0 if there is none."""
        return self._buffer[-1].index if self._buffer else 0

    def complete_on_wake(self, future: Any) -> None:
        """Complete a future at the next event or change of phase."""
        self._waiter = future

    async def confirmed_revision(self) -> int:
        """Ask for a revision up to which all events have arrived, or their loss is known."""
        return await Retry(self._resource.client, NO_DEADLINE).run(self._confirm_events)

    async def state_at(self, revision: int) -> State:
        """Apply the buffered events up to `revision`, all of which must have arrived."""
        try:
            return await self._copy.apply(self._take_until(revision), revision)
        except FolkmootError:
            self._batch_failed()
            raise

    async def _start_fetch(self, work: Callable[[], Awaitable[State | None]]) -> State | None:
        # A response that arrives just before `close` overtakes the cancellation, and is dropped.
        try:
            state = await self._run_fetch(work)
        except FolkmootError:
            if self._phase is CLOSED:
                return None
            raise
        self._move(Input.CATCH_UP)
        return None if self._phase is CLOSED else state


class CombinedWatch:
    """Yields states whose items are the states of several resources at one revision, by position.

    A session receives the events of all resources in one chain, in log order. So each part first
    loads or catches up by itself, to whichever revision. Once all are live, a later revision is
    chosen that is outside any transaction, and each part applies its events up to that one.
    """

    def __init__(self, parts: Sequence[StateWatch]) -> None:
        self._parts = parts
        self.copies: Sequence[Copy] = [copy for part in parts for copy in part.copies]
        self.title = ", ".join(part.title for part in parts)
        self._opening = Retry(self.resource.client, NO_DEADLINE, is_established=False)
        self._asking = Asking()
        self._state = State({}, 0)
        self._must_ask = True
        """Whether the next state is due even without events, and needs a query for its revision."""
        self._is_aligned = False
        """Whether a state was yielded since the last time that a part had to catch up."""

    @property
    def resource(self) -> ResourceHandle:
        """The first of the resources."""
        return self._parts[0].resource

    @property
    def is_reloading(self) -> bool:
        """Whether any part is not live, or has yet to reach the revision of the others."""
        return not self._is_aligned or any(part.is_reloading for part in self._parts)

    def advance(self) -> None:
        """Make the watch yield a state at the current revision, even if no event has arrived."""
        self._must_ask = True
        self._parts[0]._wake()  # noqa: SLF001 - of this module

    async def read_until_closed(
        self, update: Callable[[State], object], fail: Callable[[Exception], object]
    ) -> None:
        """Pass each state to `update`, and each error that will be retried to `fail`."""
        with self._asking.until_closed():
            while True:
                update(await next_item(self, self.resource.client, fail))

    def close(self) -> None:
        """Close the watch without waiting. Idempotent."""
        self._asking.close()
        self._state = State({}, 0)
        for part in self._parts:
            part.close()

    async def __aenter__(self) -> Self:
        self._new_future = future_maker()
        for part in self._parts:
            part._opening = self._opening  # noqa: SLF001 - so that a long wait logs its reason
            await part.__aenter__()
            await anext(part)
        return self

    async def __anext__(self) -> State:
        parts = self._parts
        while True:
            if behind := next((part for part in parts if part.is_reloading), None):
                self._is_aligned, self._must_ask = False, True
                await anext(behind)
            elif not (self._must_ask or any(part.last_buffered for part in parts)):
                woken = self._new_future()
                for part in parts:
                    part.complete_on_wake(woken)
                await woken
            elif (state := await self._next_state()) is not None:
                self._is_aligned = True
                return state

    async def _next_state(self) -> State | None:
        """Bring all parts to one revision. Return None if one of them stops being live."""
        states: dict[int, State] = {}
        try:
            revision = await self._next_revision()
            for position, part in enumerate(self._parts):
                if part.is_reloading:
                    return None
                states[position] = await part.state_at(revision)
        except FolkmootError:
            self._must_ask = True
            # A part that has ended raises its own error at its next read, or follows a deletion.
            if any(part._end is not None for part in self._parts):  # noqa: SLF001
                return None
            raise
        old = self._state.items
        if not old or any(one.items is not old[at].items for at, one in states.items()):
            self._state = State(states, revision)
        return self._state.at(revision)

    async def _next_revision(self) -> int:
        """Return a revision outside any transaction, up to which every part has its events."""
        must_ask, self._must_ask = self._must_ask, False
        complete = self.resource.client.events_complete_at
        if not must_ask and all(part.last_buffered <= complete for part in self._parts):
            return complete
        # The earliest answer is the only one that holds for all parts.
        return min([await part.confirmed_revision() for part in self._parts])

    def __repr__(self) -> str:
        return f"<watch of {self.title}>"
