"""The blocking form of `cached()`: a local copy of a resource that stays up to date.

The event loop stores each new state on the view, where any thread reads it without waiting.
"""

from __future__ import annotations

import asyncio
import sys
import weakref
from collections.abc import Callable
from functools import partial
from typing import NoReturn, Self, TypeVar

from folkmoot.core.errors import ClosedError, UsageError
from folkmoot.core.types import Duration
from folkmoot.primitives.maps import views
from folkmoot.primitives.maps.view_contents import (
    Contents,
    Deferred,
    MapContents,
    SetContents,
    State,
    ValueContents,
)
from folkmoot.primitives.maps.view_follower import Follower
from folkmoot.runtime.system.processes import at_fork
from folkmoot.sync.cluster import ClusterBase
from folkmoot.sync.runtime import thread
from folkmoot.sync.runtime.process import Process

V = TypeVar("V")

_CONNECTORS: weakref.WeakSet[_Connector] = weakref.WeakSet()


class _Connector:
    """Connects a view to a `Follower`, which loads the contents and applies changes.

    Each process gets its own follower. The connector does not keep the view alive.
    """

    def __init__(self, view: View, cluster: ClusterBase, make: Callable[[], views.View]) -> None:
        self.cluster = cluster
        self.title = repr(cluster.make(make))  # also validates the arguments
        self.is_closed = False
        self._view = weakref.ref(view)
        self._make = make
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
        if self.is_closed:
            raise ClosedError(f"{self.title} is closed: call cached() again")
        return self._followers[process]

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
        follower = self._make()._follower  # noqa: SLF001
        await follower.open()
        self._followers[process] = follower
        # uWSGI forks without running Python's hooks, so a child would keep reading its parent's
        # last state. There, leave each read going through `follower()`, which detects the fork.
        if "uwsgi" not in sys.modules:
            follower.publish = self._publish
            self._publish(follower.state)

    def _state(self) -> State:
        state = self.follower().state
        return state.resolve() if isinstance(state, Deferred) else state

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


class View(Contents):
    """A local copy that follows the cluster. `with`, or the first use in a process, loads it."""

    def __init__(self, cluster: ClusterBase, make: Callable[[], views.View]) -> None:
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


class MapView(View, MapContents[V]):
    """A live, read-only `Mapping` of a map or registry. Any thread can read it, without I/O.

    One look-up, iteration, `items()` or `values()` sees one revision. Separate look-ups may not.
    `dict(view)` makes one per key, so in a thread it can mix revisions, and raises `KeyError` if a
    key is deleted meanwhile. To read related keys together, use `view.snapshot()` or
    `dict(view.snapshot())`. Separate views advance independently.
    """


class SetView(View, SetContents):
    """A live, read-only set. Any thread can read it, without I/O."""


class ValueView(View, ValueContents[V]):
    """A live, read-only value. Any thread can read it, without I/O."""
