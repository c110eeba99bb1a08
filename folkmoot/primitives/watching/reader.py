"""The read loop and the phases that watches, views and topic subscriptions share.

Events arrive in a bounded buffer. A reader that misses some recovers at its next read, normally in
a background `Fetch`. Subclasses say what an overflow does and where to recover from: the state
(`watch.py`), a map's history (`maps/map_replay.py`) or retained messages (`subscription.py`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator
from enum import IntEnum, StrEnum, auto
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar

from anyio import CancelScope
from anyio.lowlevel import cancel_shielded_checkpoint, checkpoint

from folkmoot.client.deadline import NO_DEADLINE, Retry
from folkmoot.core.errors import ClosedError, FolkmootError, ResourceDeleted, UsageError
from folkmoot.primitives.watching.buffer_limits import buffer_limits
from folkmoot.primitives.watching.fetch import Fetch
from folkmoot.primitives.watching.following import successor, wait_until_recreated
from folkmoot.primitives.watching.pacing import STEP_BYTES
from folkmoot.primitives.watching.read_ahead import NO_ENTRIES, OFFERED_MAX, Entry, ReadAheadBatch
from folkmoot.primitives.watching.subscribe_request import SubscribeRequest
from folkmoot.runtime.system.context_managers import acyclic_contextmanager
from folkmoot.runtime.wakeup import future_maker

if TYPE_CHECKING:
    from folkmoot.client.client import ResourceHandle

E = TypeVar("E")
T = TypeVar("T")


class Phase(StrEnum):
    """The state of a reader's stream of events."""

    NEW = auto()
    ADRIFT = auto()
    """The reader is not subscribed, and must subscribe before it can receive events."""
    BEHIND = auto()
    """The reader is subscribed, but has missed events and ignores further ones."""
    RECOVERING = auto()
    """The reader buffers new events, while it fetches the state or events that precede them."""
    LIVE = auto()
    ENDED = auto()
    """No more events will come.

    Once the buffer is empty, the reader raises its error. With `follow=True`, a reader of a deleted
    resource waits for a new one instead.
    """
    TRUNCATED = auto()
    """No more events will come, as in ENDED, and some of the last events may have been missed."""
    CLOSED = auto()


class Input(IntEnum):
    """Something that happens to a reader. Its value is a column of `TRANSITIONS`."""

    ATTACH, RESUME, CATCH_UP, MISS, UNSUBSCRIBE, END, CLOSE = range(7)


NEW, ADRIFT, BEHIND, RECOVERING, LIVE, ENDED, TRUNCATED, CLOSED = Phase
TRANSITIONS: dict[Phase, tuple[Phase | None, ...]] = {
    #            ATTACH  RESUME      CATCH_UP  MISS       UNSUBSCRIBE  END        CLOSE
    NEW:        (ADRIFT, None,       None,     None,      None,        None,      None),
    ADRIFT:     (None,   RECOVERING, None,     None,      None,        TRUNCATED, CLOSED),
    BEHIND:     (None,   RECOVERING, None,     None,      ADRIFT,      TRUNCATED, CLOSED),
    RECOVERING: (None,   None,       LIVE,     BEHIND,    ADRIFT,      ENDED,     CLOSED),
    LIVE:       (None,   None,       None,     BEHIND,    ADRIFT,      ENDED,     CLOSED),
    ENDED:      (ADRIFT, None,       None,     TRUNCATED, TRUNCATED,   None,      CLOSED),
    TRUNCATED:  (ADRIFT, None,       None,     None,      None,        None,      CLOSED),
    CLOSED:     (None,   None,       None,     None,      None,        None,      None),
}  # fmt: skip
"""The next phase for each phase and input. `None` leaves it unchanged."""
BUFFERING = LIVE, RECOVERING
NOTHING: Any = object()


class Asking:
    """A wait for the cluster that another task can interrupt."""

    _scope: CancelScope | None = None

    @acyclic_contextmanager
    def until_closed(self) -> Iterator[None]:
        """Run a block that `close` cancels."""
        with CancelScope() as self._scope:
            try:
                yield
            finally:
                self._scope = None

    def close(self) -> None:
        """Cancel the block, if one is running."""
        if self._scope is not None:
            self._scope.cancel()


class Reader(Generic[E, T]):
    """Buffers events of type `E`, and yields items of type `T` to one task at a time."""

    _ITEMS, _ANOTHER = "messages", "one"  # words for error messages

    def __init__(self, resource: ResourceHandle, buffer: int | None, *, follow: bool) -> None:
        self._resource, self._follows = resource, follow
        self._phase = NEW
        self._end: FolkmootError | None = None
        self._buffer: deque[E] = deque()
        self._buffer_max, self._bytes_max, self._overhead_bytes = buffer_limits(buffer)
        self._size_bytes = 0
        self._step_bytes = 0
        """The bytes delivered since the reader last yielded to the event loop."""
        self._request: SubscribeRequest | None = None
        self._fetch: Fetch[T | None] | None = None
        self._waiter: Any = None
        """The future that the latest read has waited on, until `_wake` is called."""
        self._open_offer: ReadAheadBatch[T] | None = None
        """The items that a thread may take. Their events stay buffered until it has."""
        self._is_reading = False
        self._asking = Asking()
        self._opening = Retry(resource.client, NO_DEADLINE, is_established=False)

    def _connect(self) -> SubscribeRequest:
        """Arrange to receive the events of `_resource`, and return an unsent subscribe request."""
        raise NotImplementedError

    async def _open(self) -> None:
        """Subscribe for the first time, with the retries of `_opening`."""
        raise NotImplementedError

    def _pop(self) -> T:
        """Return the next item that is available locally, or `NOTHING` if there is none.

        Implementations add the item's size to `_step_bytes`.
        """
        raise NotImplementedError

    def _next_fetch(self) -> Callable[[], Awaitable[T | None]] | None:
        """Return the background work needed for the next item, or None to wait for events.

        The returned function either returns an item, or makes items available to `_pop`.
        """
        raise NotImplementedError

    def _remove_taken(self, count: int) -> None:
        """Remove the next `count` events, whose items a thread has taken from an offer."""
        raise NotImplementedError

    async def __aenter__(self) -> Self:
        if self._phase is not NEW:
            raise UsageError(f"{self!r} was entered before: create a new one for each block")
        self._new_future = future_maker()
        self._attach()
        try:
            with self._asking.until_closed():
                await self._open()
        except BaseException:
            self.close()
            raise
        if self._phase is CLOSED:
            raise ClosedError(f"{self!r} was closed while it was being entered")
        self._move(Input.CATCH_UP)
        return self

    async def __aexit__(self, *error: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the reader without waiting, and end any iteration. Idempotent."""
        # Drop the request, because its reference cycle with this reader keeps the resource open.
        request, self._request = self._request, None
        if request is not None:
            self._move(Input.CLOSE)
            self._drop_buffer()
            self._resource.client.requests.cancel(request)
            self._asking.close()
            if self._fetch is not None:
                self._fetch.cancel()
                self._fetch = None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        """Wait for the next item.

        Raises ResourceDeleted or ClosedError once all earlier items have been read. A watch raises
        Overloaded if changes come faster than the state can be read, and the next read retries.
        """
        if self._phase is NEW:
            raise UsageError(f"{self!r} is not entered: use `async with ... as {self._ITEMS}`")
        if self._is_reading:
            advice = f"give it {self._ANOTHER} of its own"
            raise UsageError(f"another task is reading from {self!r}: {advice}")
        if self._open_offer is not None:
            self._withdraw_offer()
        self._is_reading = True
        try:
            while self._phase is not CLOSED:
                if self._fetch is None:
                    if self._step_bytes < STEP_BYTES and (item := self._pop()) is not NOTHING:
                        return item
                    if self._step_bytes >= STEP_BYTES:
                        self._step_bytes = 0
                        await cancel_shielded_checkpoint()
                        continue
                    if self._end is not None and not self._awaits_successor:
                        raise self._end
                    if work := (self._next_fetch() if self._end is None else self._follow):
                        if (fetched := await self._start_fetch(work)) is not None:
                            return fetched
                        continue
                elif self._fetch.is_done:
                    fetch, self._fetch = self._fetch, None
                    fetched = fetch.result()
                    self._move(Input.CATCH_UP)
                    if fetched is not None:
                        return fetched
                    continue
                self._resource.client.check_process()
                self._step_bytes, self._waiter = 0, self._new_future()
                await self._waiter
            raise StopAsyncIteration
        finally:
            self._is_reading = False

    @property
    def _is_cut(self) -> bool:
        """Whether events that follow the buffered ones may be missing."""
        return self._phase not in (LIVE, RECOVERING, ENDED)

    @property
    def _is_asking(self) -> bool:
        """Whether the current read is waiting for a response, as opposed to a new event."""
        return self._waiter is None or (self._fetch is not None and self._end is None)

    @property
    def _awaits_successor(self) -> bool:
        return self._follows and isinstance(self._end, ResourceDeleted)

    def _describe_phase(self) -> str:
        return {NEW: "not entered", CLOSED: "closed"}.get(self._phase, "open")

    def _move(self, cause: Input) -> None:
        self._phase = TRANSITIONS[self._phase][cause] or self._phase
        self._wake()

    def _finish(self, error: FolkmootError) -> None:
        self._end = self._end or error
        self._move(Input.END)

    def _attach(self) -> None:
        if self._follows:
            self._resource = successor(self._resource)
        previous, self._request = self._request, self._connect()
        self._resource.client.requests.add(self._request)
        if previous is not None:
            self._resource.client.requests.cancel(previous)
            self._end = None
        self._move(Input.ATTACH)

    async def _resume(self) -> int | None:
        """Start buffering events. If that needs a new subscription, return its revision."""
        if self._end is not None or self._request is None:
            # If `close` has cancelled this task, raise that cancellation here.
            await checkpoint()
            raise self._end or ClosedError(f"{self!r} was closed")
        is_subscribed = self._phase is not ADRIFT
        self._move(Input.RESUME)
        # Reuse an active subscription, because a quota or a full disk could reject a new one.
        try:
            return None if is_subscribed else await self._request.subscribe()
        except BaseException:
            self._move(Input.UNSUBSCRIBE)
            # Subscribing failed, so there may be a gap before any events buffered meanwhile.
            self._drop_buffer()
            raise

    async def _follow(self) -> T | None:
        await wait_until_recreated(self._resource)
        if self._phase is CLOSED:
            return None
        self._attach()
        return await work() if (work := self._next_fetch()) else None

    async def _start_fetch(self, work: Callable[[], Awaitable[T | None]]) -> T | None:
        """Start the work in a `Fetch`, so that cancelling the read loses nothing.

        A subclass whose reads are never cancelled may instead do the work, and return its item.
        """
        self._fetch = Fetch(self._resource.client, partial(self._run_fetch, work), self._wake)
        return None

    async def _run_fetch(self, work: Callable[[], Awaitable[T | None]]) -> T | None:
        try:
            return await work()
        except ResourceDeleted as error:
            if not self._follows:
                raise
            self._finish(error)
            return None

    def _make_offer(
        self, events: Iterable[E], size_of: Callable[[E], int], decode: Callable[[E], Entry[T]]
    ) -> Iterator[Entry[T]]:
        """Offer the first few of `events`, which must be those that `_pop` would deliver next."""
        entries, size_bytes = [], 0
        for event in islice(events, OFFERED_MAX):
            if (size_bytes := size_bytes + size_of(event)) > STEP_BYTES:
                break
            entries.append(decode(event))
        if not entries:
            return NO_ENTRIES
        self._open_offer = ReadAheadBatch(entries)
        return self._open_offer.untaken

    def _withdraw_offer(self) -> None:
        offer, self._open_offer = self._open_offer, None
        if offer is not None:
            self._remove_taken(offer.withdraw())

    def _drop_buffer(self) -> None:
        self._withdraw_offer()
        self._buffer.clear()
        self._size_bytes = 0

    def _wake(self) -> None:
        waiter, self._waiter = self._waiter, None
        if waiter is not None and not waiter.done():
            waiter.set_result(None)
