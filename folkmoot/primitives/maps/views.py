"""Live local views, returned by `cached()`."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Generator, Sequence
from contextlib import AbstractContextManager
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, Protocol, Self, TypeAlias, TypeVar, TypeVarTuple

from folkmoot.client.deadline import LAST_ANSWER_S, Deadline
from folkmoot.core.diagnostics.usage_hints import refuses_with
from folkmoot.core.errors import ClosedError, UsageError
from folkmoot.core.public_names import publish
from folkmoot.core.types import Duration
from folkmoot.primitives.base.proxy import Proxy
from folkmoot.primitives.maps.map_watch import MapSource
from folkmoot.primitives.maps.view_contents import (
    CombinedContents,
    Contents,
    MapContents,
    SetContents,
    State,
    ValueContents,
    ViewSnapshot,
)
from folkmoot.primitives.maps.view_copy import MapCopy
from folkmoot.primitives.maps.view_follower import Follower
from folkmoot.primitives.maps.view_watch import CombinedWatch, StateWatch
from folkmoot.primitives.watching.callbacks import check_callback
from folkmoot.primitives.watching.watch import Watch

if TYPE_CHECKING:
    from folkmoot.client.client import Client
    from folkmoot.client.driver import SessionDriver

V = TypeVar("V")
S = TypeVar("S")
S_co = TypeVar("S_co", covariant=True)
Parts = TypeVarTuple("Parts")


def is_satisfied(predicate: Callable[[S], object], snapshot: S) -> bool:
    """Call the predicate of `wait_until()`. An async one would always seem true, so it raises."""
    result = predicate(snapshot)
    if inspect.iscoroutine(result):
        result.close()
        raise UsageError(f"the predicate {predicate!r} is async: pass a regular function")
    return bool(result)


def limit_step(
    title: str, deadline: Deadline, last: State | None, client: SessionDriver[Any]
) -> AbstractContextManager[None]:
    """Limit the wait for one snapshot of `wait_until()`. Even `timeout=0` allows the first."""
    if last is not None:
        return deadline.limit(f"{title} did not satisfy the predicate within the timeout", client)
    message = f"{title} was stale until the timeout, so the predicate was never called"
    return Deadline(deadline.seconds(LAST_ANSWER_S)).limit(message, client)


class Snapshots(Generic[S_co]):
    """An async iterator over the snapshots of a view. Cancelling a read loses no change."""

    def __init__(self, view: View[S_co]) -> None:
        self._view = view
        self._last: State | None = None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> S_co:
        follower = self._view._follower  # noqa: SLF001 - of this module
        try:
            self._last = await follower.next_state(self._last)
        except ClosedError:
            if follower.is_dismissed:
                raise StopAsyncIteration from None
            raise
        return self._view._freeze(self._last)  # noqa: SLF001


@refuses_with("async with resource.cached() as view:")
class View(Contents[S_co]):
    """A local copy that follows the cluster. Await it or enter it with `async with` to load it."""

    def __init__(self, watch: StateWatch | CombinedWatch, timeout: Duration | None) -> None:
        self._watch = watch
        self._follower = Follower(watch, timeout)
        self._state = self._follower.state

    @property
    def is_stale(self) -> bool:
        """Whether updates are interrupted. Reads then return the last known contents."""
        return self._follower.is_stale

    @property
    def error(self) -> Exception | None:
        """The error that prevents updates, if any. A lost connection is not an error."""
        return self._follower.error

    async def wait_for(
        self, revision: int | None = None, *, timeout: Duration | None = None
    ) -> None:
        """Wait until the view includes every write up to a revision.

        Args:
            revision: The revision of a write to any resource. `None` means the latest.
            timeout: Seconds to wait. `None` uses `client.operation_timeout_s`.

        Raises:
            OperationTimeout: The timeout expired.
            LimitExceeded: The contents have outgrown `max_bytes`.
        """
        await self._follower.wait_for(revision, timeout)

    def snapshots(self) -> Snapshots[S_co]:
        """Iterate over the contents: as they are now, and again after each change.

        The first snapshot includes every acknowledged write, and each later one includes this
        client's own. All changes that arrive while the loop's body runs cause one more snapshot.
        Any number of loops can share a view.

        The loop waits through an outage, and ends when the view is closed. It raises whatever a
        read of the view would, such as `ResourceDeleted`.

        Returns:
            An async iterator of the results of `snapshot()`.
        """
        if self._follower.is_dismissed:
            raise ClosedError(f"{self!r} is closed: call cached() again")
        return Snapshots(self)

    async def wait_until(
        self, predicate: Callable[[S_co], object], *, timeout: Duration | None = None
    ) -> S_co:
        """Wait until the contents satisfy a condition. One that holds only briefly can be missed.

        Args:
            predicate: Called with each snapshot, as from `snapshots()`. Its exceptions propagate.
            timeout: Seconds to wait. `None` means no limit. The first check may take a second
                even with a shorter timeout, so 0 checks once.

        Returns:
            The first snapshot for which the predicate is true.

        Raises:
            OperationTimeout: The timeout expired.
            ClosedError: The view or its cluster was closed.
        """
        check_callback(predicate)
        deadline, state = Deadline(timeout), None
        while True:
            with limit_step(repr(self), deadline, state, self._watch.resource.client):
                state = await self._follower.next_state(state)
            if is_satisfied(predicate, snapshot := self._freeze(state)):
                return snapshot

    def close(self) -> None:
        """Unsubscribe and free the contents. Later reads raise `ClosedError`. Idempotent."""
        self._follower.dismiss()
        self._state = self._follower.state

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        await self._follower.open(partial(setattr, self, "_state"))
        return self

    async def __aexit__(self, *error: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return repr(self._follower)


class _RangeView(View[S_co]):
    def __init__(self, like: Watch[Any], max_bytes: int | None, timeout: Duration | None) -> None:
        """Take the resource, key range and `follow` option from `like`, which is never entered."""
        source, follow = like.source, like._follows  # noqa: SLF001
        assert isinstance(source, MapSource), f"{like!r} is not a watch of a map"
        make_copy = partial(MapCopy, source, max_bytes)
        super().__init__(StateWatch(source.resource, make_copy, follow=follow), timeout)


class MapView(_RangeView[ViewSnapshot[V]], MapContents[V]):
    """A live, read-only `Mapping` of a map, registry or group. Any thread reads it without I/O.

    `max_bytes` counts keys, encoded values and 250 bytes per entry. Decoded objects are extra, and
    a reload briefly holds two copies. Each burst of changes costs a shallow copy of the view's
    dict. `snapshot()` copies nothing.

    Scalars, tuples and frozen classes of them are decoded once. Mutable values, such as dicts, are
    copied or decoded on every read. All this also applies to the views of sets and values.

    One look-up, iteration, `items()` or `values()` sees one revision. Separate look-ups may not.
    `dict(view)` makes one look-up per key, so in a thread it can mix revisions, and raises
    `KeyError` if a key is deleted meanwhile. To read related keys together, use `view.snapshot()`
    or `dict(view.snapshot())`. Separate views advance independently, unlike the parts of
    `cluster.cached()`.
    """


class SetView(_RangeView[frozenset[str]], SetContents):
    """A live, read-only set. Any thread can read it, without I/O. Its snapshot is a `frozenset`."""


class ValueView(_RangeView[V | None], ValueContents[V]):
    """A live, read-only value. Any thread can read it, without I/O.

    Its snapshot is the value itself, `None` if that is unset, or an `Undecodable`.
    """


class CombinedView(View[tuple[*Parts]], CombinedContents[*Parts]):
    """A live copy of several resources at one revision, returned by `cluster.cached()`.

    Its snapshot is a tuple with the snapshot of each resource. Any thread can take one, without
    I/O.
    """

    def __init__(
        self, client: Client, parts: Sequence[object], timeout: Duration | None, *, follow: bool
    ) -> None:
        if not parts:
            raise UsageError("cached() needs at least one resource, as in cluster.cached(a, b)")
        found = [_part_of(client, part) for part in parts]
        self._freezers = [freeze for _, freeze in found]
        super().__init__(CombinedWatch([watch.again(follow=follow) for watch, _ in found]), timeout)


def _part_of(client: Client, part: object) -> tuple[StateWatch, Callable[[State], object]]:
    """Return the watch of an argument of `cluster.cached()`, and what makes its snapshots."""
    view = part.cached() if isinstance(part, Proxy) and hasattr(part, "cached") else part
    if not (isinstance(view, View) and isinstance(watch := view._watch, StateWatch)):  # noqa: SLF001
        raise UsageError(
            f"cached() cannot copy {part!r}: pass a map, set, value, registry, group or election "
            "of this cluster, or the result of its cached()"
        )
    if watch.resource.client is not client:
        raise UsageError(f"{part!r} belongs to another cluster object: open it on this one")
    return watch, view._freeze  # noqa: SLF001


class Cacheable(Protocol[S_co]):
    """A resource whose view has snapshots of type `S_co`."""

    def cached(self) -> View[S_co]:
        """Return a view of the whole resource."""
        ...


ViewPart: TypeAlias = Cacheable[S] | View[S]
"""An argument of `cluster.cached()`."""


publish(globals())
