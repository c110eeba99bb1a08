"""The live local view of an election's leader, returned by `Election.cached()`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, NoReturn, TypeVar

from folkmoot.client.session.events import Event
from folkmoot.core.public_names import publish
from folkmoot.core.types import Consistency, Duration
from folkmoot.primitives.coordination.election_machine import ElectionMachine, Reign
from folkmoot.primitives.maps.view_contents import Contents, State
from folkmoot.primitives.maps.view_watch import StateWatch
from folkmoot.primitives.maps.views import View
from folkmoot.primitives.watching.subscription_table import EVERYTHING
from folkmoot.primitives.watching.watch import WatchBacklog

if TYPE_CHECKING:
    from folkmoot.client.client import ResourceHandle

L = TypeVar("L")


class _LeaderCopy:
    """The `Copy` of an election. Its one item decodes the leader, anew for each reader."""

    events: Mapping[str, bool] = dict.fromkeys(("elected", "changed", "vacant"), False)
    filter = EVERYTHING
    overflow = ""
    has_new_codec = False

    def __init__(self, decode: Callable[[Reign], object]) -> None:
        self._decode = decode
        self.clear()

    def clear(self) -> None:
        self._reign: Reign | None = None
        self._state = State({}, 0)

    def change(self, event: Event) -> NoReturn:
        raise NotImplementedError(f"a view applies batches, not the single event {event}")

    async def present(self, since: int, backlog: WatchBacklog) -> State:
        reign, index = await backlog.resource.query(
            ElectionMachine.leader, consistency=Consistency.SEQUENTIAL, at_least=since
        )
        backlog.take_until(index)
        return self._state_of(reign, index)

    async def apply(self, events: list[Event], revision: int) -> State:
        if not events:
            return self._state.at(revision)
        return self._state_of(None if events[-1].kind == "vacant" else events[-1].payload, revision)

    def _state_of(self, reign: Reign | None, revision: int) -> State:
        if reign != self._reign:
            items = {} if reign is None else {"": partial(self._decode, reign)}
            self._reign, self._state = reign, State(items, revision)
        return self._state.at(revision)


class ElectionContents(Contents[L | None]):
    """A read-only copy of an election's leader."""

    def leader(self) -> L | None:
        """Return the leader, or `None` if there is none.

        The copy can lag, so use a term, not this, to decide whether this process leads.
        """
        return self.snapshot()

    @staticmethod
    def _freeze(state: State) -> L | None:
        return state.items[""]() if state.items else None


class ElectionView(View[L | None], ElectionContents[L]):
    """A live copy of an election's `Leader`. Any thread can read it, without I/O.

    Its snapshot is the result of `leader()`.
    """

    def __init__(
        self,
        resource: ResourceHandle,
        decode: Callable[[Reign], L],
        timeout: Duration | None,
        *,
        follow: bool,
    ) -> None:
        super().__init__(StateWatch(resource, partial(_LeaderCopy, decode), follow=follow), timeout)


publish(globals())
