"""Watches: readers of a resource's changes that miss nothing, in bounded memory.

    resource --events--> Feed --those that match--> Watch (a bounded buffer) --> async for

A watch is complete from its `revision` on. If it loses events, because the session expired, the
servers dropped them or the buffer overflowed, the watch is *cut*: its next item is a `Resync` with
the current state. An overflow cuts only that watch. Each primitive supplies a `Source`, which
selects and decodes events and reads the state. A map with a history replays the lost events
instead (maps/map_replay.py).

An initial state, a `Resync` and a listing of several pages are all read at one revision:

    1. subscribe, unless that still stands; all changes after some revision s come as events
    2. read the state, in pages if need be, each read at some index r >= s
    3. the events up to r have arrived before that answer (core/protocol/client_frames.py), so the
       buffer holds all changes in (s, r]: apply them to the earlier pages, and drop those that
       this page already includes; the rest of the buffer comes after r, and is for the reader
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, NoReturn, Protocol, Self, TypeVar, cast

from anyio import CancelScope, sleep
from anyio.lowlevel import cancel_shielded_checkpoint, checkpoint

from folkmoot.core import lazy_attrs
from folkmoot.core.client.deadline import NO_DEADLINE, Retry
from folkmoot.core.diagnostics.internal_members import internal
from folkmoot.core.diagnostics.usage_hints import READER, instead
from folkmoot.core.errors import (
    ClosedError,
    FolkmootError,
    Overloaded,
    ResourceDeleted,
    UsageError,
)
from folkmoot.core.runtime.wakeup import Waiter
from folkmoot.core.state.resource_directory import Directory
from folkmoot.core.types import Consistency, Duration
from folkmoot.primitives.watching.buffer_limits import buffer_limits
from folkmoot.primitives.watching.callbacks import Callback
from folkmoot.primitives.watching.feed import Feed, WatchEvent, feed_of
from folkmoot.primitives.watching.fetch import Fetch
from folkmoot.primitives.watching.following import successor, wait_until_recreated
from folkmoot.primitives.watching.pacing import ITEM_BYTES, STEP_BYTES, to_list
from folkmoot.primitives.watching.subscribe_request import SubscribeRequest
from folkmoot.primitives.watching.subscription_table import EVERYTHING, Filter

if TYPE_CHECKING:
    from folkmoot.core.client.client import ResourceHandle

C = TypeVar("C")
S = TypeVar("S")
C_co = TypeVar("C_co", covariant=True)

BUFFER_EVENTS = 1024
"""Kept for custom proxies that use it as their default for `buffer=`."""
_READING_EVENTS = 65_536
"""The least room while the state is being read, which takes a while for a large map."""
_ASK_AGAIN_S = 0.05
_CUTS_MAX = 8
"""Cuts in one reading of the state; then the reader is told that he cannot keep up."""


@lazy_attrs.frozen
class Resync(Generic[S]):
    """The current state, delivered at the start of a watch or in place of missed events.

    Replace your local state with its snapshot. A watch yields one:

    * at the start, if you pass `initial=True`;
    * after the session expires;
    * if its unread events exceed 64 MiB, counting 300 bytes extra for each. With `buffer=N`, the
      limit is N events or 16 MiB instead, and the largest unread write counts as one event;
    * if the client has not acknowledged 65,536 events or 16 MiB, the default limits of a session,
      because its event loop or network is too slow;
    * if one command produces over 200,000 events. For `clear`, `delete_prefix` and the removal of a
      session's keys, the limit is 50,000 events or 1,000 keys, and `clear` also has one of 256 KiB.
      Every watch of that resource is then resynchronized.

    A map with a history replays missed events instead. A slow reader does not delay other readers.
    A `Resync` is fetched in the background, so you can poll a watch with short timeouts.

    If the resource is deleted or broken before the `Resync` is fetched, the watch raises
    `ResourceDeleted` or `ResourceBroken`, and the last changes may be missing. A watch that is
    between sessions does not see a deletion. It resumes with a `Resync` of whichever resource now
    has that name.
    """

    snapshot: S
    revision: int
    """The snapshot's revision. Later events have greater revisions."""


@lazy_attrs.define
class WatchBacklog:
    """One reading of the state, with the events that arrive meanwhile."""

    resource: ResourceHandle
    """The resource to read. It changes when a watch follows a deletion."""
    _take: Callable[[int], list[WatchEvent]]
    pages: int = 0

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
        query: Callable[..., Any],
        changes: Mapping[str, Callable[[Any, int], C_co]],
        read: Callable[[Any], Any] = lambda answer: answer,
        *args: object,
    ) -> None:
        """`changes` make of an event's payload and revision what the reader gets, by its kind;
        `read` makes of the answer to `query(*args)` what a Resync has as its snapshot.
        """
        self.events: Mapping[str, bool] = dict.fromkeys(changes, False)
        self._query: Any = query
        self._args = args
        self._changes = changes
        self._read = read

    def change(self, event: WatchEvent) -> C_co:
        """Return what the reader of the watch gets."""
        return self._changes[event.kind](event.payload, event.index)

    async def present(self, since: int, backlog: WatchBacklog) -> Any:
        """Read the state, at an index >= `since`."""
        answer, index = await backlog.resource.query(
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


def _detach(feed: Feed, number: int, request: SubscribeRequest) -> None:
    feed.leave(number)
    feed.resource.client.requests.cancel(request)


class _NoGet:
    """The hint for `watch.get`. `instead` would add a `__getattr__`, which slows every event."""

    def __get__(self, watch: object, kind: type) -> NoReturn:
        text = f"{kind.__name__!r} object has no attribute 'get': write `{READER['get']}`"
        raise AttributeError(text, name="get", obj=watch)


@internal("take", "cut", "end", "source", "get")
@instead({slip: form for slip, form in READER.items() if slip != "get"})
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

    if not TYPE_CHECKING:
        get = _NoGet()

    def __init__(
        self,
        resource: ResourceHandle,
        source: Source[C],
        *,
        initial: bool = False,
        buffer: int | None = None,
        follow: bool = False,
    ) -> None:
        self.source = source
        self.revision = 0
        """The revision after which changes are delivered. 0 until the watch is entered."""
        self._resource = resource
        self._feed: Feed
        self._request: SubscribeRequest
        self._number = 0
        self._initial = initial
        self._follows = follow
        self._first: C | None = None
        self._buffer: deque[WatchEvent] = deque()
        self._buffer_max, self._bytes_max, self._overhead_bytes = buffer_limits(buffer)
        self._room = self._buffer_max
        self._size_bytes = 0
        self._last_index = 0
        """The revision of the latest event that was buffered."""
        self._last_extra = self._most_extra = 0
        """Events beyond the first of the latest write, and of the largest since it was empty.

        The largest unread write counts as one event, because it arrives before a reader can run.
        """
        self._step_bytes = 0
        """How much was delivered since the event loop last ran."""
        self._is_cut = False
        self._end: FolkmootError | None = None
        self._is_open = False
        self._waiter: Waiter[None] | None = None
        self._is_reading = False
        self._is_subscribed = False
        self._fetch: Fetch[C | None] | None = None
        self._asking = Asking()
        self._opening = Retry(self._resource.client, NO_DEADLINE, is_established=False)
        self._make_batch: Callable[[list[WatchEvent], int], Awaitable[Any]] | None = None
        """If set, an item is made of all events up to a revision, and not of one event."""
        self._make_resync: Callable[[Any], Any] = lambda state: state
        self._wants_batch = False
        """Whether to make a batch even if there are no events."""

    async def __aenter__(self) -> Self:
        if self._number:
            raise UsageError(f"{self!r} was entered before: create a new one for each block")
        self._attach()
        self._is_open = True
        retry = self._opening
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
        _detach(self._feed, self._number, self._request)
        del self._request  # a reference cycle would keep the resource open
        self._asking.close()
        if self._fetch is not None:
            self._fetch.cancel()
        self._fetch = self._make_batch = None

    def _attach(self) -> None:
        if self._follows:
            self._resource = successor(self._resource)
        self._feed = feed_of(self._resource)
        self._number = self._feed.join(self, self.source.events, self.source.filter)
        self._request = SubscribeRequest(
            self._resource,
            self.source.filter,
            lambda: self.cut(is_unsubscribed=True),
            lambda ending: self.end(ending.error(f"{self} has ended")),
        )
        self._resource.client.requests.add(self._request)

    def batches(self) -> Watch[list[C]]:
        """Yield lists of events that never split a write or a transaction. Call it before entering.

        A list has all events that have arrived, so it can hold several writes. Each list costs one
        small read. Events that are unread when the resource is deleted are dropped.

        Returns:
            This watch. A `Resync` arrives in a list like any other event.
        """
        if self._number or self._make_batch is not None:
            raise UsageError(f"{self!r}: call batches() once, before entering the watch")
        change = self.source.change
        self._make_batch = lambda events, _: to_list(map(change, events))
        self._make_resync = lambda state: [state]
        return cast("Watch[list[C]]", self)

    def on_change(
        self, function: Callable[[C], object], *, timeout: Duration | None = None
    ) -> Callback:
        """Pass each event to a function, instead of entering and reading this watch.

        Args:
            function: Called with one event at a time. If it raises, the error is logged.
            timeout: Seconds allowed for subscribing. `None` means no limit.

        Returns:
            The callback's handle.
        """
        return Callback(self._resource.client, self, function, timeout)

    @property
    def _is_asking(self) -> bool:
        """Whether the read that is under way waits for an answer, not for something to happen."""
        return self._waiter is None or (self._fetch is not None and self._end is None)

    @property
    def _awaits_successor(self) -> bool:
        return self._follows and isinstance(self._end, ResourceDeleted)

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
            while self._is_open:
                if self._fetch is not None:
                    if self._fetch.is_done:
                        fetch, self._fetch = self._fetch, None
                        if (item := fetch.result()) is not None:
                            return item
                        continue
                elif self._first is not None:
                    first, self._first = self._first, None
                    return first
                elif self._buffer and self._make_batch is None:
                    if self._step_bytes < STEP_BYTES:
                        event = self._buffer.popleft()
                        self._size_bytes -= event.size_bytes + self._overhead_bytes
                        self._step_bytes += event.size_bytes + ITEM_BYTES
                        return self.source.change(event)
                    self._step_bytes = 0
                    await cancel_shielded_checkpoint()
                    continue
                elif self._is_cut or self._end or self._buffer or self._wants_batch:
                    self._start_fetch()
                self._resource.client.check_process()
                self._step_bytes, self._waiter = 0, Waiter()
                await self._waiter.wait()
            raise StopAsyncIteration
        finally:
            self._is_reading = False

    def _start_fetch(self) -> None:
        if self._end is not None and not self._awaits_successor:
            raise self._end
        read = self._read_batch if self._end is None and not self._is_cut else self._resync
        self._fetch = Fetch(self._resource.client, partial(self._read_or_follow, read), self._wake)

    # Called by the feed, from the session's loop:

    def take(self, event: WatchEvent) -> None:
        """Buffer an event; cut the watch where there is no room."""
        if self._is_cut or self._end is not None:
            return
        self._size_bytes += event.size_bytes + self._overhead_bytes
        if not self._buffer:
            self._most_extra = 0
        if self._last_index == event.index:
            self._last_extra += 1
            if self._last_extra > self._most_extra:
                self._most_extra = self._last_extra
        else:
            self._last_index, self._last_extra = event.index, 0
        self._buffer.append(event)
        if len(self._buffer) > self._room + self._most_extra or self._size_bytes > self._bytes_max:
            self.cut()
        elif self._waiter is not None:
            self._wake()

    def cut(self, *, is_unsubscribed: bool = False) -> None:
        """Note that events are being missed, and stop buffering."""
        if is_unsubscribed:
            self._is_subscribed = False
        if self._end is None:
            self._interrupt()

    def _interrupt(self) -> None:
        self._start_over()

    def _start_over(self) -> None:
        """Make the next read begin with the present state."""
        self._forget()

    @contextmanager
    def _starting_over_on_error(self) -> Iterator[None]:
        try:
            yield
        except FolkmootError:
            if self._end is None:
                self._start_over()
            raise

    def _forget(self) -> None:
        self._is_cut = True
        self._first = None
        self._buffer.clear()
        self._size_bytes = 0
        self._wake()

    def end(self, error: FolkmootError) -> None:
        """End it with an error, behind what is buffered."""
        if self._end is None:
            self._end = error
            self._wake()

    # In the task that enters the watch, or in a fetch:

    async def _read_or_follow(self, read: Callable[[], Awaitable[C | None]]) -> C | None:
        """Return the next item, or None if the reader should look again."""
        try:
            return await read()
        except ResourceDeleted as error:
            if not self._follows:
                raise
            self.end(error)
            return None

    async def _resync(self) -> C | None:
        if self._awaits_successor:
            await wait_until_recreated(self._resource)
            if not self._is_open:
                return None
            previous = self._feed, self._number, self._request
            self._attach()
            _detach(*previous)
            self._end = None
            self.cut(is_unsubscribed=True)
        return await self._read_state(Retry(self._resource.client, NO_DEADLINE))

    async def _read_batch(self) -> C | None:
        """A transaction's commands have separate revisions, and nothing marks its last event. A
        read, however, never falls inside a transaction, and its answer follows all earlier events.
        """
        make, self._wants_batch = self._make_batch, False
        assert make is not None, f"{self!r} does not read batches"
        with suppress(_Cut), self._starting_over_on_error():
            index = await Retry(self._resource.client, NO_DEADLINE).run(self._confirm_events)
            return cast("C", await make(self._take_until(index), index))
        return None

    async def _begin(self) -> None:
        """From now on miss nothing after `revision`."""
        self._is_cut = False
        if self._is_subscribed:  # another `subscribe` could be refused: by a quota, or a full disk
            self.revision = max(self.revision, self._feed.index)
        else:
            self.revision = await self._subscribe()
            self._take_until(self.revision)  # of an older watch with this filter

    async def _subscribe(self) -> int:
        if self._end is not None or not self._is_open:
            await checkpoint()  # `close` has cancelled this
            raise self._end or ClosedError(f"{self!r} was closed")
        self._is_cut, self._is_subscribed = False, True
        try:
            return await self._request.subscribe()
        except BaseException:
            self._is_subscribed = False
            self._forget()
            raise

    async def _read_state(self, retry: Retry) -> C:
        """Read the present state, until that succeeds without a hole."""
        self._room = max(self._buffer_max, _READING_EVENTS)
        try:
            for _ in range(_CUTS_MAX):
                with suppress(_Cut):
                    return await retry.run(self._read_once)
                if self._end is not None:
                    raise self._end
            raise Overloaded(f"{self!r}: changes come faster than the state can be read")
        except Exception:
            self._forget()  # also where it has ended: what is buffered lies behind a hole
            raise

    async def _read_once(self) -> C:
        await self._begin()
        backlog = WatchBacklog(self._resource, self._take_until)
        state = await self.source.present(self.revision, backlog)
        if backlog.pages > 1:
            await self._confirm_events()
        self._take_until(self.revision)
        self._room = self._buffer_max
        return cast("C", self._make_resync(state))

    async def _confirm_events(self) -> int:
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
            self._size_bytes -= event.size_bytes + self._overhead_bytes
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
