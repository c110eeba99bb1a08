"""The blocking form of `cached()`: a local copy of a resource that stays up to date.

The event loop stores each new state on the view, where any thread reads it without waiting.
"""

from __future__ import annotations

import asyncio
import sys
import weakref
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Generic, NoReturn, Protocol, Self, TypeAlias, TypeVar, TypeVarTuple

from folkmoot.client.deadline import NO_DEADLINE, Deadline
from folkmoot.core.errors import ClosedError, UsageError
from folkmoot.core.types import Duration
from folkmoot.primitives.coordination.election_view import ElectionContents
from folkmoot.primitives.maps import views
from folkmoot.primitives.maps.view_contents import (
    CombinedContents,
    Contents,
    Deferred,
    MapContents,
    SetContents,
    State,
    ValueContents,
    ViewSnapshot,
)
from folkmoot.primitives.maps.view_follower import Follower
from folkmoot.primitives.watching.callbacks import check_callback
from folkmoot.runtime.system.processes import at_fork
from folkmoot.sync.cluster import ClusterBase
from folkmoot.sync.proxy import Proxy
from folkmoot.sync.runtime import thread
from folkmoot.sync.runtime.process import Process

V = TypeVar("V")
L = TypeVar("L")
S = TypeVar("S")
S_co = TypeVar("S_co", covariant=True)
Parts = TypeVarTuple("Parts")

_CONNECTORS: weakref.WeakSet[_Connector] = weakref.WeakSet()


class _Connector:
    """Connects a view to a `Follower`, which loads the contents and applies changes.

    Each process gets its own follower. The connector does not keep the view alive.
    """

    def __init__(
        self, view: View[Any], cluster: ClusterBase, make: Callable[[], views.View[Any]]
    ) -> None:
        self.cluster = cluster
        self.title = repr(cluster.make(make))  # also validates the arguments
        self.is_closed = False
        self._view = weakref.ref(view)
        self.make = make
        self._loading: dict[Process, asyncio.Task[None]] = {}
        self._followers: dict[Process, Follower] = {}
        self.defer()
        _CONNECTORS.add(self)

    def defer(self) -> None:
        """Make the view's reads call `follower()`, which loads the view or raises if it is
        closed.
        """
        self._publish(Deferred(self._state))

    def follower(self) -> Follower:
        """Return the object that keeps the view up to date in this process.

        The first call loads the contents. Raises `ClosedError` if the view is closed.
        """
        process = thread.this_process()
        if process not in self._followers and not self.is_closed:
            self.cluster.run(partial(self._join_load, process))
        self.check_not_closed()
        return self._followers[process]

    def check_not_closed(self) -> None:
        if self.is_closed:
            raise ClosedError(f"{self.title} is closed: call cached() again")

    async def next_state(self, last: State | None, deadline: Deadline = NO_DEADLINE) -> State:
        """Load the view in this process if necessary, and wait as `Follower.next_state` does."""
        process, client = thread.this_process(), self.cluster.session().cluster.client
        with views.limit_step(self.title, deadline, last, client):
            await self._join_load(process)
            self.check_not_closed()
            return await self._followers[process].next_state(last)

    def close(self) -> None:
        self.is_closed = True
        self.defer()
        thread.run_later(self._close)

    async def _close(self) -> None:
        process = thread.this_process()
        if process in self._loading:
            self._loading.pop(process).cancel()
        if process in self._followers:
            self._followers[process].close()

    async def unload(self) -> None:
        """Stop updating the view in this process, so that the next read loads it again."""
        await self._close()
        self._followers.pop(thread.this_process(), None)
        self.defer()

    async def _join_load(self, process: Process) -> None:
        """Load the view. Concurrent first readers share one attempt, and therefore one timeout."""
        if process in self._followers or self.is_closed:
            return
        task = self._loading.get(process)
        if task is None or task.done():
            task = self._loading[process] = asyncio.create_task(self._load(process))
            task.add_done_callback(partial(self._forget_load, process))
        try:
            await asyncio.wait([task])
            if not self.is_closed:
                task.result()
        finally:
            # The task's error refers to this frame, and that cycle would keep the resource open.
            del task

    def _forget_load(self, process: Process, task: asyncio.Task[None]) -> None:
        if self._loading.get(process) is task:
            del self._loading[process]

    async def _load(self, process: Process) -> None:
        follower = self.make()._follower  # noqa: SLF001
        await follower.open()
        self._followers[process] = follower
        # uWSGI forks without running Python's hooks, so a child would keep reading its parent's
        # last state. There, leave each read going through `follower()`, which detects the fork.
        if "uwsgi" not in sys.modules:
            follower.publish = self._publish
            self._publish(follower.state)

    def _state(self) -> State:
        return self.follower().state.resolve()

    def _publish(self, state: State | Deferred) -> None:
        if (view := self._view()) is not None:
            view._state = Deferred(self._state) if self.is_closed else state  # noqa: SLF001


async def _unload_all() -> None:
    """Make every view reload on its next read, because its cluster has a new session."""
    for connector in list(_CONNECTORS):
        await connector.unload()


def _after_fork() -> None:
    for connector in list(_CONNECTORS):
        connector.defer()


at_fork(after_in_child=_after_fork)


class Snapshots(Generic[S_co]):
    """An iterator over the snapshots of a view. Interrupting a read loses no change."""

    def __init__(self, view: View[S_co]) -> None:
        self._view = view
        self._last: State | None = None

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> S_co:
        connector = self._view._connector  # noqa: SLF001 - of this module
        try:
            state = connector.cluster.run(partial(connector.next_state, self._last))
        except ClosedError:
            if connector.is_closed:
                raise StopIteration from None
            raise
        snapshot = self._view._freeze(state)  # noqa: SLF001
        self._last = state
        return snapshot


class View(Contents[S_co]):
    """A local copy that follows the cluster. `with`, or the first use in a process, loads it."""

    def __init__(self, cluster: ClusterBase, make: Callable[[], views.View[Any]]) -> None:
        self._connector = _Connector(self, cluster, make)
        weakref.finalize(self, self._connector.close).atexit = False

    @property
    def is_stale(self) -> bool:
        """Whether updates are interrupted. Reads then return the last known contents."""
        return self._connector.is_closed or self._connector.follower().is_stale

    @property
    def error(self) -> Exception | None:
        """The error that prevents updates, if any. A lost connection is not an error."""
        return None if self._connector.is_closed else self._connector.follower().error

    def wait_for(self, revision: int | None = None, *, timeout: Duration | None = None) -> None:
        """Wait until the view includes every write up to a revision.

        Args:
            revision: The revision of a write to any resource. `None` means the latest.
            timeout: Seconds to wait once the view is loaded. `None` means no limit.

        Raises:
            OperationTimeout: The timeout expired.
            LimitExceeded: The contents have outgrown `max_bytes`.
        """
        follower = self._connector.follower()
        self._connector.cluster.run(lambda: follower.wait_for(revision, timeout))

    def snapshots(self) -> Snapshots[S_co]:
        """Iterate over the contents: as they are now, and again after each change.

        The first snapshot includes every acknowledged write, and each later one includes this
        client's own. All changes that arrive while the loop's body runs cause one more snapshot.
        Any number of loops can share a view.

        The loop waits through an outage, and ends when any thread closes the view. It raises
        whatever a read of the view would, such as `ResourceDeleted`.

        Returns:
            An iterator of the results of `snapshot()`.
        """
        self._connector.check_not_closed()
        return Snapshots(self)

    def wait_until(
        self, predicate: Callable[[S_co], object], *, timeout: Duration | None = None
    ) -> S_co:
        """Wait until the contents satisfy a condition. One that holds only briefly can be missed.

        Args:
            predicate: Called in this thread with each snapshot, as from `snapshots()`. Its
                exceptions propagate.
            timeout: Seconds to wait. `None` means no limit. The first check may take a second
                even with a shorter timeout, so 0 checks once.

        Returns:
            The first snapshot for which the predicate is true.

        Raises:
            OperationTimeout: The timeout expired.
            ClosedError: The view or its cluster was closed.
        """
        check_callback(predicate)
        connector, state = self._connector, None

        async def start_deadline() -> Deadline:  # its clock belongs to the event loop
            return Deadline(timeout)

        deadline = connector.cluster.run(start_deadline)
        while True:
            state = connector.cluster.run(partial(connector.next_state, state, deadline))
            if views.is_satisfied(predicate, snapshot := self._freeze(state)):
                return snapshot

    def close(self) -> None:
        """Unsubscribe and free the contents. Later reads raise `ClosedError`. Idempotent.

        This also happens when the view is garbage collected.
        """
        self._connector.close()

    def __enter__(self) -> Self:
        self._connector.follower()
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return self._connector.title

    def __reduce__(self) -> NoReturn:
        raise UsageError(f"{self!r} cannot be copied or pickled: copy its contents instead")


class MapView(View[ViewSnapshot[V]], MapContents[V]):
    """A live, read-only `Mapping` of a map, registry or group. Any thread reads it without I/O.

    One look-up, iteration, `items()` or `values()` sees one revision. Separate look-ups may not.
    `dict(view)` makes one per key, so in a thread it can mix revisions, and raises `KeyError` if a
    key is deleted meanwhile. To read related keys together, use `view.snapshot()` or
    `dict(view.snapshot())`. Separate views advance independently, unlike the parts of
    `cluster.cached()`.
    """


class SetView(View[frozenset[str]], SetContents):
    """A live, read-only set. Any thread can read it, without I/O. Its snapshot is a `frozenset`."""


class ValueView(View[V | None], ValueContents[V]):
    """A live, read-only value. Any thread can read it, without I/O.

    Its snapshot is the value itself, `None` if that is unset, or an `Undecodable`.
    """


class ElectionView(View[L | None], ElectionContents[L]):
    """A live copy of an election's `Leader`. Any thread can read it, without I/O.

    Its snapshot is the result of `leader()`.
    """


class CombinedView(View[tuple[*Parts]], CombinedContents[*Parts]):
    """A live copy of several resources at one revision, returned by `cluster.cached()`.

    Its snapshot is a tuple with the snapshot of each resource. Any thread can take one, without
    I/O.
    """

    def __init__(
        self, cluster: ClusterBase, parts: Sequence[object], timeout: Duration | None, follow: bool
    ) -> None:
        def make() -> views.CombinedView[*Parts]:
            client = cluster.session().cluster.client
            return views.CombinedView(client, [*map(_counterpart, parts)], timeout, follow=follow)

        super().__init__(cluster, make)
        self._freezers = cluster.make(make)._freezers  # noqa: SLF001


def _counterpart(part: object) -> object:
    """Return the async form, in this process, of an argument of `cluster.cached()`."""
    if isinstance(part, View):
        return part._connector.make()  # noqa: SLF001
    return part._async if isinstance(part, Proxy) else part  # noqa: SLF001


class Cacheable(Protocol[S_co]):
    """A resource whose view has snapshots of type `S_co`."""

    def cached(self) -> View[S_co]:
        """Return a view of the whole resource."""
        ...


ViewPart: TypeAlias = Cacheable[S] | View[S]
"""An argument of `cluster.cached()`."""
