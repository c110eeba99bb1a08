"""Keeps a local copy of a range of a map current, from a watch.

The copy advances by batches of events, which never end inside a transaction.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn

import anyio

from folkmoot.client.background import report_end, starting
from folkmoot.client.deadline import Deadline, Retry
from folkmoot.client.session.events import Event
from folkmoot.core.errors import ClosedError, FolkmootError, LimitExceeded, UsageError
from folkmoot.core.types import ConnectionState, Duration, integer, seconds
from folkmoot.primitives.maps.map_listing import read_range
from folkmoot.primitives.maps.map_replay import ReplayWatch
from folkmoot.primitives.maps.map_watch import MapSource
from folkmoot.primitives.maps.view_contents import Deferred, Encoded, State
from folkmoot.primitives.watching.callbacks import next_item, opening_of
from folkmoot.primitives.watching.pacing import each, slices
from folkmoot.primitives.watching.reader import CLOSED, LIVE, Input
from folkmoot.primitives.watching.watch import Source, Watch, WatchBacklog
from folkmoot.runtime import real_time
from folkmoot.runtime.cancellation.shelter import protect_task

if TYPE_CHECKING:
    from folkmoot.client.client import ResourceHandle

_ENTRY_BYTES = 250
"""The approximate memory that a view uses for each key, apart from the key and encoded value."""
_CODEC_CHECK_S = 1.0
_POLL_S = 0.25
"""Seconds between polls in `wait_for`, while the cluster has not reached the wanted revision."""


def _size(key: str, data: bytes) -> int:
    return len(key) + len(data) + _ENTRY_BYTES


class _Copy:
    """A view's local data. It builds a `State` from a full read, and from each batch of events."""

    def __init__(self, source: MapSource[Any], max_bytes: int) -> None:
        self.events, self.filter = source.events, source.filter
        self._source = source
        self._max_bytes = max_bytes
        self.clear()

    def clear(self) -> None:
        self._items: dict[str, Any] = {}
        self._data: dict[str, bytes] = {}
        self._bytes = 0
        self._codec = self._source.values.name

    @property
    def has_new_codec(self) -> bool:
        return self._codec != self._source.values.name

    def change(self, event: Event) -> NoReturn:
        raise NotImplementedError(f"a view applies batches, not the single event {event}")

    async def present(self, since: int, backlog: WatchBacklog) -> State:
        source, loaded = self._source, 0

        def count(keys: list[str], values: list[bytes]) -> None:
            nonlocal loaded
            loaded += sum(map(_size, keys, values))
            self._check(loaded)

        self.clear()
        found = await read_range(source.where, since, backlog, on_page=count)
        await self._load(part.items() for part in found.parts())
        self._check(self._bytes)
        return State(self._items, found.revision)

    async def apply(self, events: list[Event], revision: int) -> State:
        if self.has_new_codec:
            stored = self._data
            self.clear()
            await self._load(slices(stored.items()))
        elif events:
            self._items = self._items.copy()
        await each(slices(events), self._apply_all)
        self._check(self._bytes)
        return State(self._items, revision)

    async def _load(self, parts: Iterable[Iterable[tuple[str, bytes]]]) -> None:
        """Fill an empty copy in steps, yielding to the event loop between them.

        `_data` is filled before `_items`, so that no single step has to resize both dicts.
        """
        loaded: list[dict[str, bytes]] = []

        def add_data(items: Iterable[tuple[str, bytes]]) -> None:
            loaded.append(part := {key: data for key, data in items if key in self._source.where})
            self._bytes += sum(map(_size, part, part.values()))
            self._data.update(part)

        def add_items(part: dict[str, bytes]) -> None:
            self._items.update(dict.fromkeys(part, Encoded(part, self._source.values)))

        await each(parts, add_data)
        await each(loaded, add_items)

    def _apply_all(self, events: list[Event]) -> None:
        for event in events:
            if event.kind == "cleared":
                self.clear()
            elif event.kind == "set":
                self._set(*event.payload[:2])
            else:
                self._remove(event.payload[0])

    def _set(self, key: str, data: bytes) -> None:
        if key in self._source.where:
            old = self._data.get(key)
            self._bytes += _size(key, data) if old is None else len(data) - len(old)
            self._items[key], self._data[key] = Encoded(data, self._source.values), data

    def _remove(self, key: str) -> None:
        if key in self._data:
            self._bytes -= _size(key, self._data.pop(key))
            del self._items[key]

    def _check(self, size: int) -> None:
        if size > self._max_bytes:
            raise LimitExceeded(
                f"the view of {self._source.resource.name!r} needs at least {size} bytes, but "
                f"max_bytes is {self._max_bytes}: raise max_bytes or cache fewer keys"
            )


class StateWatch(ReplayWatch[State]):
    """A watch that yields the state, and then `apply(events, revision)` for each batch of events.

    If `apply` raises a `FolkmootError`, the next read reloads the state.

    The reading task makes the requests itself, because a new task for each batch would be a third
    of its cost. Cancelling a read can thus lose events, so use `read_until_closed`.
    """

    def __init__(
        self,
        like: Watch[Any],
        source: Source[State],
        apply: Callable[[list[Event], int], Awaitable[State]],
    ) -> None:
        """Create a watch with the same resource and `follow` option as the watch `like`."""
        super().__init__(like._resource, source, initial=True, follow=like._follows)  # noqa: SLF001
        self._make_batch = apply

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


class _Followers:
    """Forwards changes of the connection state to all views of one resource.

    The resource calls each of its listeners for every event, so the views share a single listener.
    """

    def __init__(self, resource: ResourceHandle) -> None:
        self.resource = resource
        self._members: dict[Follower, None] = {}

    @classmethod
    def join(cls, resource: ResourceHandle, follower: Follower) -> _Followers:
        found = next((one for one in resource.listeners if isinstance(one, cls)), cls(resource))
        found._members[follower] = None  # noqa: SLF001 - of this class
        resource.listen(found)
        return found

    def leave(self, follower: Follower) -> None:
        del self._members[follower]
        if not self._members:
            self.resource.unlisten(self)

    def on_state(self, state: ConnectionState, cause: str) -> None:
        for follower in self._members:
            follower.on_state(state, cause)

    def on_event(self, index: int, kind: str, payload: object) -> None:
        pass


class Follower:
    """Keeps a view up to date in background tasks. Any thread can read its attributes."""

    def __init__(self, watch: Watch[Any], max_bytes: int, timeout: Duration | None) -> None:
        """Take the resource, key range and `follow` option from `watch`, which is never entered."""
        source = watch.source
        assert isinstance(source, MapSource), f"{watch!r} is not a watch of a map"
        self._resource, self._client = source.resource, source.resource.client
        self._copy = _Copy(source, integer(max_bytes, "max_bytes", 1))
        self._timeout = None if timeout is None else seconds(timeout)
        self._watch = StateWatch(watch, self._copy, self._copy.apply)
        self._group: _Followers | None = None
        self._is_current = self._is_closed = False
        self._changed: anyio.Event | None = None
        self.state: State | Deferred = Deferred(partial(_raise_not_loaded, repr(self)))
        self.error: Exception | None = None
        self.publish: Callable[[State | Deferred], object] = bool
        """Receives each new `state`, from `open` until `close`."""

    @property
    def is_stale(self) -> bool:
        """Whether updates to the local copy are interrupted, as by an error or a disconnection."""
        return (
            not self._is_current
            or self._watch.is_reloading
            or self._client.state is not ConnectionState.CONNECTED
            or self._client.is_overdue()
        )

    async def open(self, publish: Callable[[State | Deferred], object] = bool) -> None:
        """Load the contents and start following changes. Does nothing if already open."""
        if isinstance(self.state, State):
            return
        if self._is_closed:
            _raise_closed(repr(self), self.error)
        self.publish = publish
        client, what = self._client, f"{self!r} was not loaded"
        try:
            deadline = self._deadline(self._timeout)
            with starting(client, what, deadline, opening_of(self._watch, client)):
                await self._watch.__aenter__()
                state = await anext(self._watch)
            self._client.start_task(self._run)
            self._client.start_task(self._follow_codec)
        except BaseException:
            self.close()
            raise
        self._update(state)

    def close(self, error: Exception | None = None) -> None:
        """Stop, and make reads raise `error` or ClosedError. Idempotent."""
        if not self._is_closed:
            self._is_closed = True
            self._watch.close()
            self._copy.clear()
            self._update(Deferred(partial(_raise_closed, repr(self), error)), error)
            self.publish = bool  # a cycle with the view would keep the resource open

    async def wait_for(self, revision: int | None, timeout: Duration | None) -> None:
        """Wait until the copy includes `revision`, or if that is None, every committed write."""
        wanted = "the latest revision" if revision is None else f"revision {revision}"
        deadline, current = self._deadline(timeout), self.state.revision
        if revision is not None and integer(revision, "revision", 0) <= current:
            return
        with deadline.limit(f"{self!r} did not reach {wanted} within the timeout", self._client):
            committed = await Retry(self._client, deadline).run(self._committed)
            revision = committed if revision is None else revision
            while self.state.revision < revision:
                if self.error is not None:
                    raise self.error.with_traceback(None)
                self._changed = changed = self._changed or anyio.Event()
                if committed >= revision:
                    # The write at `revision` sends no event if it is outside this view, so make the
                    # watch report its current revision anyway.
                    self._watch.advance()
                    await changed.wait()
                else:
                    with real_time.move_on_after(_POLL_S):
                        await changed.wait()
                    committed = await Retry(self._client, deadline).run(self._committed)

    def on_state(self, state: ConnectionState, cause: str) -> None:
        """Mark the view as stale when the connection state changes, until the watch catches up."""
        self._is_current = False
        self._watch.advance()

    def on_event(self, index: int, kind: str, payload: object) -> None:
        """Ignore the event, which the watch receives too."""

    def _deadline(self, timeout: Duration | None) -> Deadline:
        return Deadline(self._client.default_timeout_s if timeout is None else timeout)

    async def _committed(self) -> int:
        _, index = await self._client.directory.query("owes_resync", self._resource.name)
        return index

    async def _run(self) -> None:
        protect_task()
        try:
            await self._watch.read_until_closed(self._update, self._fail)
        except BaseException as error:
            reason = report_end(self._client, self, error)
            if self._client.failure is not None:
                reason = ClosedError(f"{self!r} is closed: {reason}")
            self.close(reason)
            if not isinstance(error, Exception):
                raise

    async def _follow_codec(self) -> None:
        """Poll for a change of the resource's codec, and have the values decoded again after one.

        Polling is needed because watches receive no event for such a change.
        """
        protect_task()
        while not self._is_closed:
            if self._copy.has_new_codec:
                self._watch.advance()
            await anyio.sleep(_CODEC_CHECK_S)

    def _fail(self, error: Exception) -> None:
        self._update(self.state, error)

    def _update(self, state: State | Deferred, error: Exception | None = None) -> None:
        self._listen(None if self._is_closed else self._watch.resource)
        self.state, self.error = state, error
        self.publish(state)
        self._is_current = error is None and not self._is_closed
        changed, self._changed = self._changed, None
        if changed is not None:
            changed.set()

    def _listen(self, resource: ResourceHandle | None) -> None:
        if self._group is not None and self._group.resource is not resource:
            self._group.leave(self)
            self._group = None
        if self._group is None and resource is not None:
            self._group = _Followers.join(resource, self)

    def __repr__(self) -> str:
        return f"<view of {self._resource.type_name} {self._resource.name!r}>"


def _raise_not_loaded(title: str) -> NoReturn:
    raise UsageError(f"{title} is not loaded: use `async with ... as view`, or await it")


def _raise_closed(title: str, reason: Exception | None) -> NoReturn:
    if reason is not None:
        raise reason.with_traceback(None)
    raise ClosedError(f"{title} is closed: call cached() again")
