"""Watches: how a program reads what happens to a resource, missing nothing, in bounded memory.

This is the client's side, the same for every primitive. It does no I/O of its own and has no task:
the session's loop hands in events through `Feed`, and all else happens in the reader's own task,
inside `__anext__`.

    resource --events--> Feed --what fits its filter--> Watch (a bounded buffer) --> async for

- FEED: one per resource and client. The servers send an event once per session, however many of its
  watches want it; the feed hands it to each of them. 100 watches of one key are one event on the
  wire.
- WATCH: one reader. It is complete from `revision` on. Whenever that cannot be kept (the session
  was lost, the servers cut a session that did not read, the buffer overflowed), the watch is CUT:
  the reader's next change is a `Resync` with the present state, and then it goes on from there. An
  overflow cuts that one watch, and never slows another.
- SOURCE: what a primitive adds: which events are its watches', what change an event is to the user,
  and how the present state is read.

THE CUT AT ONE REVISION. The first state of a watch (`initial=True`), that of a Resync, and the
listing of a map that is longer than one page are made alike:

    1. subscribe, unless that still stands; all changes after some revision s come as events
    2. read the state, in pages if need be, each read at some index r >= s
    3. the events up to r have arrived before that answer (core/protocol/client_frames.py), so the
       buffer holds all changes in (s, r]: apply them to the earlier pages, and drop those that
       this page already includes; the rest of the buffer comes after r, and is for the reader
"""

from __future__ import annotations

import itertools
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, Protocol, Self, TypeVar, cast

import attrs
from anyio import CancelScope, sleep
from anyio.lowlevel import checkpoint

from folkmoot.core.client.deadline import NO_DEADLINE, Retry
from folkmoot.core.diagnostics.usage_hints import READER, instead
from folkmoot.core.errors import (
    ClosedError,
    FolkmootError,
    Overloaded,
    UsageError,
)
from folkmoot.core.runtime.wakeup import Waiter
from folkmoot.core.session.requests import Request
from folkmoot.core.state.resource_directory import Directory
from folkmoot.core.types import Consistency, integer
from folkmoot.primitives.watching.callbacks import Callback
from folkmoot.primitives.watching.subscribe_request import SubscribeRequest
from folkmoot.primitives.watching.subscription_table import (
    EVERYTHING,
    MISSED,
    Filter,
    Subscriptions,
)

if TYPE_CHECKING:
    from folkmoot.core.client.client import ResourceHandle

C = TypeVar("C")
S = TypeVar("S")
C_co = TypeVar("C_co", covariant=True)

BUFFER_EVENTS = 1024
BUFFER_BYTES = 16 << 20
"""What a watch holds for a reader that is behind; beyond either it is cut. The largest unread write
counts as one event, because its events arrive before any reader can run.
"""
_READING_EVENTS = 65_536
"""Instead of the former while the state is being read: a large map takes a while."""
_ASK_AGAIN_S = 0.05
_CUTS_MAX = 8
"""Cuts in one reading of the state; then the reader is told that he cannot keep up."""


@attrs.frozen
class Resync(Generic[S]):
    """The current state, delivered at the start of a watch or in place of missed events."""

    snapshot: S
    revision: int
    """The snapshot's revision. Later events have greater revisions."""


@attrs.frozen
class WatchEvent:
    """One event as it arrived."""

    index: int
    kind: str
    payload: Any
    size_bytes: int = 0
    """Of the keys and values in it."""


@attrs.define
class WatchBacklog:
    """One reading of the state, with the events that arrive meanwhile.

    It outlives a read that is cancelled, or who polls with a timeout would never get a large state.
    """

    _take: Callable[[int], list[WatchEvent]]
    progress: Any = None
    """A source that reads pages keeps here what it has so far, and goes on from that."""
    pages: int = 0
    present: Any = None
    """What the source has returned."""

    def take_until(self, index: int) -> list[WatchEvent]:
        """Take what happened up to `index`, in order. All of it has arrived."""
        self.pages += 1
        return self._take(index)


class Source(Protocol[C_co]):
    """The part of a watch that each primitive adds."""

    events: Mapping[str, bool]
    """The kinds of events that are for watches, and whether their payload begins with a key."""
    filter: Filter

    def change(self, event: WatchEvent) -> C_co:
        """Return what the reader gets for an event. Whatever it raises, the reader gets instead."""
        ...

    async def present(self, since: int, backlog: WatchBacklog) -> C_co:
        """Read the state at an index >= `since` and return it as a Resync; take what it covers."""
        ...


class StateSource(Generic[C_co]):
    """The source of a watch where one answer has the whole present state, and nothing has keys."""

    filter: Filter = EVERYTHING

    def __init__(
        self,
        resource: ResourceHandle,
        query: Callable[..., Any],
        changes: Mapping[str, Callable[[Any, int], C_co]],
        read: Callable[[Any], Any] = lambda answer: answer,
        *args: object,
    ) -> None:
        """`changes` make of an event's payload and revision what the reader gets, by its kind;
        `read` makes of the answer to `query(*args)` what a Resync has as its snapshot.
        """
        self.events: Mapping[str, bool] = dict.fromkeys(changes, False)
        self._resource = resource
        self._query: Any = query
        self._args = args
        self._changes = changes
        self._read = read

    def change(self, event: WatchEvent) -> C_co:
        """Return what the reader of the watch gets."""
        return self._changes[event.kind](event.payload, event.index)

    async def present(self, since: int, backlog: WatchBacklog) -> Any:
        """Read the state, at an index >= `since`."""
        answer, index = await self._resource.query(
            self._query, *self._args, consistency=Consistency.SEQUENTIAL, at_least=since
        )
        backlog.take_until(index)
        return Resync(self._read(answer), index)


class Asking:
    """Where a reader waits for the cluster, which may not answer for hours."""

    _scope: CancelScope | None = None

    @contextmanager
    def until_closed(self) -> Iterator[None]:
        """Run a block that `close` leaves."""
        with CancelScope() as self._scope:
            try:
                yield
            finally:
                self._scope = None

    def close(self) -> None:
        """End the block, if one runs."""
        if self._scope is not None:
            self._scope.cancel()


class _Cut(Exception):
    """The backlog has a hole: read the state anew."""


class Feed(Request):
    """Distributes one resource's events to this client's watches. It exists while they do."""

    reopens = receives_all_events = True
    resource: ResourceHandle

    def __init__(self, resource: ResourceHandle) -> None:
        self.resource, self.key = resource, Feed
        self._watches: dict[int, Watch[Any]] = {}
        self._filters = Subscriptions()
        self._numbers = itertools.count(1)
        self.index = 0
        """Of the last event."""

    def join(self, watch: Watch[Any]) -> int:
        """Add a watch; return its number."""
        number = next(self._numbers)
        self._filters.add(number, *watch.source.filter)  # first, as it may refuse
        if not self._watches:
            self.resource.client.requests.add(self)
        self._watches[number] = watch
        return number

    def leave(self, number: int) -> None:
        """Remove a watch."""
        del self._watches[number]
        self._filters.drop(number)
        if not self._watches:
            self.resource.client.requests.remove(self)

    def on_event(self, index: int, kind: str, payload: object) -> None:
        """Hand an event to the watches that it is for."""
        self.index = max(self.index, index)
        if kind in ("resync", MISSED):
            for watch in self._all():
                watch.cut(is_unsubscribed=kind == "resync")
        else:
            event = WatchEvent(index, kind, payload, _size_bytes(payload))
            for watch in self._addressees(event):
                watch.take(event)

    def _all(self) -> list[Watch[Any]]:
        return list(self._watches.values())

    def _addressees(self, event: WatchEvent) -> list[Watch[Any]]:
        kind = event.kind
        kinds = (watch.source.events for watch in self._watches.values())
        has_key = next((events[kind] for events in kinds if kind in events), None)
        if has_key is None:  # an event that is not for watches
            return []
        watches = self._all()
        if has_key:
            watches = [self._watches[one] for one in self._filters.matching(event.payload[0])]
        return [watch for watch in watches if kind in watch.source.events]


def feed_of(resource: ResourceHandle) -> Feed:
    """Return the one feed of a resource: all proxies of its name in a client share it."""
    feed = resource.client.requests.find(resource, Feed)
    return feed if isinstance(feed, Feed) else Feed(resource)


@instead(READER)
class Watch(Generic[C]):
    """An async iterator over a resource's changes.

    ```python
    async with flags.watch() as changes:
        async for change in changes:
            print(change)
    ```

    Only one task can read at a time. Cancelling a read loses no event.

    - The buffer holds the unread changes after `revision`, in log order. After an overflow or a
      lost subscription it stays empty until the next read resynchronizes the watch.
    - During resynchronization, buffered changes update the snapshot instead of being delivered.
    - An ended watch stays ended, but delivers its buffered changes first.
    """

    def __init__(
        self,
        resource: ResourceHandle,
        source: Source[C],
        *,
        initial: bool = False,
        buffer: int = BUFFER_EVENTS,
    ) -> None:
        self.source = source
        self.revision = 0
        """The revision after which changes are delivered. 0 until the watch is entered."""
        self._resource = resource
        self._feed: Feed
        self._request: SubscribeRequest
        self._number = 0
        self._initial = initial
        self._first: C | None = None
        self._buffer: deque[WatchEvent] = deque()
        self._buffer_max = integer(buffer, "buffer", 1)
        self._room = self._buffer_max
        self._size_bytes = 0
        self._last_extra = self._most_extra = 0
        """Events beyond the first of the latest write, and of the largest since it was empty."""
        self._is_cut = False
        self._end: FolkmootError | None = None
        self._is_open = False
        self._waiter: Waiter[None] | None = None
        self._is_reading = False
        self._is_subscribed = False
        self._backlog: WatchBacklog | None = None
        self._asking = Asking()

    async def __aenter__(self) -> Self:
        if self._number:
            raise UsageError(f"{self!r} was entered before: create a new one for each block")
        client, self._feed = self._resource.client, feed_of(self._resource)
        self._number = self._feed.join(self)
        self._request = SubscribeRequest(
            self._resource,
            self.source.filter,
            lambda: self.cut(is_unsubscribed=True),
            lambda ending: self.end(ending.error(f"{self} has ended")),
        )
        client.requests.add(self._request)
        self._is_open = True
        retry = Retry(client, NO_DEADLINE, is_established=False)
        try:
            with self._asking.until_closed(), suppress(_Cut):
                if self._initial:
                    self._first = await self._read_state(retry)
                else:
                    await retry.run(self._begin)
        except BaseException:
            self.close()
            raise
        if not self._is_open:
            raise ClosedError(f"{self!r} was closed while it was being entered")
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()

    def close(self) -> None:
        """Close the watch without waiting, and end any iteration. Idempotent."""
        if not self._is_open:
            return
        self._is_open = False
        self._forget()
        self._feed.leave(self._number)
        self._resource.client.requests.cancel(self._request)
        del self._request  # a reference cycle would keep the resource open
        self._asking.close()

    def on_change(self, function: Callable[[C], object]) -> Callback:
        """Pass each event to a function, instead of entering and reading this watch.

        Args:
            function: Called with one event at a time. If it raises, the error is logged.

        Returns:
            The callback's handle.
        """
        return Callback(self._resource.client, self, function)

    @property
    def _is_asking(self) -> bool:
        """Whether the read that is under way waits for an answer, not for something to happen."""
        return self._waiter is None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> C:
        """Return the next change, waiting for it.

        Raises ResourceDeleted or ClosedError once what came before has been read, and Overloaded
        where changes come faster than the state can be read; reading again tries that again.
        """
        if not self._number:
            raise UsageError(f"{self!r} is not entered: use `async with ... as changes`")
        if self._is_reading:
            raise UsageError(f"another task is reading from {self!r}: give it a watch of its own")
        self._is_reading = True
        try:
            if self._buffer and self._first is None and self._backlog is None:
                return self._pop()
            return await self._next()
        finally:
            self._is_reading = False

    def _pop(self) -> C:
        event = self._buffer.popleft()
        self._size_bytes -= event.size_bytes
        return self.source.change(event)

    async def _next(self) -> C:
        while self._is_open:
            if self._first is not None:
                first, self._first = self._first, None
                return first
            if self._buffer and self._backlog is None:
                return self._pop()
            if self._end is not None:
                raise self._end
            if self._is_cut or self._backlog is not None:
                with self._asking.until_closed():
                    self._first = await self._read_state(Retry(self._resource.client, NO_DEADLINE))
                continue  # it may have been closed meanwhile
            self._resource.client.check_process()
            self._waiter = Waiter()
            await self._waiter.wait()
        raise StopAsyncIteration

    # Called by the feed, from the session's loop:

    def take(self, event: WatchEvent) -> None:
        """Buffer an event; cut the watch where there is no room."""
        if self._is_cut or self._end is not None:
            return
        self._size_bytes += event.size_bytes
        if not self._buffer:
            self._last_extra = self._most_extra = 0
        elif self._buffer[-1].index == event.index:
            self._last_extra += 1
            self._most_extra = max(self._most_extra, self._last_extra)
        else:
            self._last_extra = 0
        self._buffer.append(event)
        if len(self._buffer) > self._room + self._most_extra or self._size_bytes > BUFFER_BYTES:
            self.cut()
        self._wake()

    def cut(self, *, is_unsubscribed: bool = False) -> None:
        """Forget what is buffered: the next read begins with the present state."""
        if is_unsubscribed:
            self._is_subscribed = False
        if self._end is None:
            self._forget()

    def _forget(self) -> None:
        self._is_cut = True
        self._first = self._backlog = None
        self._buffer.clear()
        self._size_bytes = 0
        self._wake()

    def end(self, error: FolkmootError) -> None:
        """End it with an error, behind what is buffered."""
        if self._end is None:
            self._end = error
            self._wake()

    # In the reader's task:

    async def _begin(self) -> None:
        """From now on miss nothing after `revision`."""
        self._is_cut = False
        if self._is_subscribed:  # another `subscribe` could be refused: by a quota, or a full disk
            self.revision = max(self.revision, self._feed.index)
        else:
            await self._subscribe()
            self._take_until(self.revision)  # of an older watch with this filter

    async def _subscribe(self) -> None:
        if self._end is not None or not self._is_open:
            await checkpoint()  # `close` has cancelled this
            raise self._end or ClosedError(f"{self!r} was closed")
        self._is_cut, self._is_subscribed = False, True
        try:
            self.revision = await self._request.subscribe()
        except BaseException:
            self._is_subscribed = False
            self._forget()
            raise

    async def _read_state(self, retry: Retry) -> C:
        """Read the present state, until that succeeds without a hole."""
        self._room = _READING_EVENTS
        try:
            for _ in range(_CUTS_MAX):
                with suppress(_Cut):
                    return await retry.run(self._read_on)
                if self._end is not None:
                    raise self._end
            raise Overloaded(f"{self!r}: changes come faster than the state can be read")
        except Exception:
            self._forget()  # also where it has ended: what is buffered lies behind a hole
            raise

    async def _read_on(self) -> C:
        """Begin to read the state, or go on where a read was cancelled."""
        if self._backlog is None:
            await self._begin()
            self._backlog = WatchBacklog(self._take_until)
        backlog = self._backlog
        if backlog.present is None:
            backlog.present = await self.source.present(self.revision, backlog)
        if backlog.pages > 1:
            await self._confirm_pages()
        self._take_until(self.revision)
        self._backlog, self._room = None, self._buffer_max
        return cast("C", backlog.present)

    async def _confirm_pages(self) -> int:
        """Pages make one state only with every event between them. Servers that leave some out say
        "resync", but perhaps some batches later: wait for that, which cuts the watch.

        Returns a revision up to which all events have arrived, unless the watch is cut.
        """
        resource = self._resource
        ask = partial(resource.client.directory.query, Directory.owes_resync, resource.name)
        while True:
            is_owed, index = await ask(consistency=Consistency.SEQUENTIAL, at_least=self.revision)
            if not is_owed:
                break
            await sleep(_ASK_AGAIN_S)
        if self._end is not None:
            raise self._end  # the resync would not come any more
        return index

    def _take_until(self, index: int) -> list[WatchEvent]:
        """Take what happened up to `index` out of the buffer."""
        if self._is_cut:
            raise _Cut
        taken = []
        while self._buffer and self._buffer[0].index <= index:
            event = self._buffer.popleft()
            self._size_bytes -= event.size_bytes
            taken.append(event)
        self.revision = max(self.revision, index)
        return taken

    def _wake(self) -> None:
        if self._waiter is not None:
            self._waiter.set_result(None)
            self._waiter = None

    def __repr__(self) -> str:
        kind, text = self.source.filter
        where = "" if self.source.filter == EVERYTHING else f" {kind}={text!r}"
        state = "open" if self._is_open else "closed" if self._number else "not entered"
        return f"<watch of {self._resource.type_name} {self._resource.name!r}{where}: {state}>"


class BatchWatch(Watch[C]):
    """A watch that yields the state, and then `apply(events, revision)` for each batch of events.

    A batch never ends inside a transaction. If `apply` raises, the next read reloads the state.
    """

    def __init__(
        self,
        resource: ResourceHandle,
        source: Source[C],
        apply: Callable[[list[WatchEvent], int], C],
    ) -> None:
        super().__init__(resource, source, initial=True, buffer=_READING_EVENTS)
        self._apply = apply
        self._must_advance = False

    @property
    def is_reloading(self) -> bool:
        """Whether events were missed and the state has not been read again."""
        return self._is_cut or self._is_reading

    def advance(self) -> None:
        """Request a batch even if there are no events."""
        self._must_advance = True
        self._wake()

    async def __anext__(self) -> C:
        while self._is_open:
            if self._end is not None:
                raise self._end
            if self._first is not None or self._is_cut:
                return await super().__anext__()
            if self._buffer or self._must_advance:
                with self._asking.until_closed(), suppress(_Cut):
                    return await self._next_batch()
            else:
                self._waiter = Waiter()
                await self._waiter.wait()
        raise StopAsyncIteration

    async def _next_batch(self) -> C:
        self._must_advance = False
        try:
            index = await Retry(self._resource.client, NO_DEADLINE).run(self._confirm_pages)
            return self._apply(self._take_until(index), index)
        except FolkmootError:
            self.cut()
            raise


def _size_bytes(payload: object) -> int:
    if type(payload) is not list:
        return 0
    return sum([len(part) for part in payload if type(part) in (bytes, str)])
