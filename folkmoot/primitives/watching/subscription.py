"""A client's subscription to a topic: live messages, and retained ones where it missed some.

The reader's *position* is the revision of the last message that it got. What follows comes from:

    position | page | missed | buffer | dropped | cut

- `page`: retained messages that were fetched from the servers.
- `missed`: messages up to `_missed_upto` did not arrive as events, and are fetched page by page.
- `buffer`: consecutive messages that arrived as events. They are never discarded.
- `dropped`: the buffer was full for the messages up to `_dropped_upto`.
- `cut`: the servers no longer send events. The reader subscribes again when it gets here.

The last two become `missed` once the buffer is empty. A message is therefore lost only if it was
neither buffered nor retained, and the reader then gets a `Gap`. One session has one subscription
on the servers, however many readers it has.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar

from anyio.lowlevel import cancel_shielded_checkpoint, checkpoint

from folkmoot.core import lazy_attrs
from folkmoot.core.client.deadline import NO_DEADLINE, Retry
from folkmoot.core.errors import (
    ClosedError,
    FolkmootError,
    ResourceDeleted,
    UsageError,
)
from folkmoot.core.runtime.wakeup import Waiter
from folkmoot.core.session.requests import Ending
from folkmoot.core.types import Consistency, integer
from folkmoot.primitives.messaging.topic_machine import TopicMachine
from folkmoot.primitives.watching.buffer_limits import buffer_limits
from folkmoot.primitives.watching.fetch import Fetch
from folkmoot.primitives.watching.following import successor, wait_until_recreated
from folkmoot.primitives.watching.pacing import ITEM_BYTES, STEP_BYTES
from folkmoot.primitives.watching.subscribe_request import SubscribeRequest
from folkmoot.primitives.watching.subscription_table import EVERYTHING
from folkmoot.primitives.watching.watch import Asking

if TYPE_CHECKING:
    from folkmoot.core.client.client import ResourceHandle

M = TypeVar("M")

PAGE_MESSAGES = 256
"""Messages that are read at once."""


@lazy_attrs.frozen
class Gap:
    """Messages that are no longer retained: those with `after < revision <= upto`."""

    after: int
    upto: int


Raw = tuple[int, int, bytes]
"""revision, log time (ms), message."""


class _MessagesRequest(SubscribeRequest):
    """A subscription that passes its topic's events to the reader."""

    receives_all_events = True

    def __init__(self, resource: ResourceHandle, reader: Subscription[Any]) -> None:
        super().__init__(resource, EVERYTHING, reader.cut, reader.end)
        self._reader = reader

    def on_event(self, index: int, kind: str, payload: Any) -> None:
        """Buffer a message, or note that the servers have dropped the subscription."""
        if kind == "message":
            self._reader.take(payload)
        elif kind == "resync":
            self._reader.cut()


class Subscription(Generic[M]):
    """A reader of a topic, to be entered with `async with`. One task reads at a time.

    Cancelling a read loses nothing. The buffer can hold messages at or below the position, which
    are skipped.
    """

    def __init__(
        self,
        resource: ResourceHandle,
        make: Callable[[int, int, bytes], M],
        since: int | None,
        buffer: int | None,
        *,
        follow: bool = False,
    ) -> None:
        self._resource = resource
        self._make = make
        self._follows = follow
        self._position = None if since is None else integer(since, "since", 0)
        self._page: deque[Raw] = deque()
        self._buffer: deque[Raw] = deque()
        self._buffer_max, self._bytes_max, self._overhead_bytes = buffer_limits(buffer)
        self._size_bytes = 0
        self._step_bytes = 0
        """How much was delivered since the event loop last ran."""
        self._missed_upto = self._dropped_upto = 0
        self._lost_upto = 0
        """Missed messages up to this revision are no longer retained."""
        self._latest = 0
        """Messages after this revision have yet to arrive as events."""
        self._wants_retained = since == 0
        """Whether the first page is still to be read, and nothing before it counts as missed."""
        self._restarts = 0
        self._is_cut = True
        self._is_open = self._was_entered = self._is_reading = False
        self._end: FolkmootError | None = None
        self._waiter: Waiter[None] | None = None
        self._fetch: Fetch[None] | None = None
        self._asking = Asking()
        self.opening = Retry(self._resource.client, NO_DEADLINE, is_established=False)
        self._request: _MessagesRequest | None = None

    @property
    def position(self) -> int:
        """The revision of the last message that was read, or from which on reading began."""
        return self._position or 0

    @property
    def is_ready(self) -> bool:
        """Whether the next message is there, without asking the cluster or waiting."""
        if self._page:
            return True
        if self._fetch is not None or self._missed_upto > self.position or not self._buffer:
            return False
        return self._buffer[-1][0] > self.position

    @property
    def is_asking(self) -> bool:
        """Whether the read that is under way waits for an answer, not for something to happen."""
        return self._waiter is None or (self._fetch is not None and self._end is None)

    async def __aenter__(self) -> Self:
        if self._was_entered:
            raise UsageError(f"{self!r} was entered before: create a new one for each block")
        self._was_entered = self._is_open = True
        self._attach()
        retry = self.opening
        try:
            with self._asking.until_closed():
                await retry.run(self._begin)
                if self._wants_retained:  # now: what goes from here on is missed, and told
                    await retry.run(self._catch_up)
        except BaseException:
            self.close()
            raise
        if not self._is_open:
            raise ClosedError(f"{self!r} was closed while it was being entered")
        return self

    async def __aexit__(self, *error: object) -> None:
        self.close()

    def close(self) -> None:
        """End it; a task that waits in it finds it exhausted. Does not wait. Idempotent."""
        request, self._request = self._request, None
        if request is None:
            return
        self._is_open = False
        self._drop_buffer()
        self._resource.client.requests.cancel(request)
        self._asking.close()
        if self._fetch is not None:
            self._fetch.cancel()
            self._fetch = None
        self._wake()

    def _attach(self) -> None:
        if self._request is not None:
            self._resource.client.requests.cancel(self._request)
        if self._follows:
            self._resource = successor(self._resource)
        self._request = _MessagesRequest(self._resource, self)
        self._resource.client.requests.add(self._request)

    def restart(self, since: int) -> None:
        """Continue after another revision."""
        self._position, self._wants_retained = since, False
        self._missed_upto, self._lost_upto = self._latest, 0
        self._page.clear()
        self._drop_buffer()
        self._restarts += 1

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> M | Gap:
        """Return the next message, waiting for it, or the gap before it.

        Raises ResourceDeleted or ClosedError once what came before has been read.
        """
        if not self._was_entered:
            raise UsageError(f"{self!r} is not entered: use `async with ... as messages`")
        if self._is_reading:
            raise UsageError(f"another task is reading from {self!r}: give it one of its own")
        self._is_reading = True
        try:
            return await self._next()
        finally:
            self._is_reading = False

    async def _next(self) -> M | Gap:
        while self._is_open:
            if self._fetch is not None:
                if self._fetch.is_done:
                    fetch, self._fetch = self._fetch, None
                    fetch.result()
                    continue
            elif self._lost_upto > self.position:
                gap, self._position = Gap(self.position, self._lost_upto), self._lost_upto
                return gap
            elif self._page or (self._buffer and self._missed_upto <= self.position):
                if self._step_bytes >= STEP_BYTES:
                    self._step_bytes = 0
                    await cancel_shielded_checkpoint()
                elif (raw := self._pop())[0] > self.position:
                    self._position = raw[0]
                    return self._make(*raw)
                continue
            elif self._dropped_upto and not self._buffer:
                self._missed_upto, self._dropped_upto = self._dropped_upto, 0
                continue
            elif self._end is not None and not self._awaits_successor:
                raise self._end
            elif self._end is not None or self._is_cut or self._missed_upto > self.position:
                self._fetch = Fetch(self._resource.client, self._recover, self._wake)
            self._resource.client.check_process()
            self._step_bytes, self._waiter = 0, Waiter()
            await self._waiter.wait()
        raise StopAsyncIteration

    @property
    def _awaits_successor(self) -> bool:
        return self._follows and isinstance(self._end, ResourceDeleted)

    def _pop(self) -> Raw:
        if self._page:
            raw = self._page.popleft()
        else:
            raw = self._buffer.popleft()
            self._size_bytes -= len(raw[2]) + self._overhead_bytes
        self._step_bytes += len(raw[2]) + ITEM_BYTES
        return raw

    # In the task that enters the subscription, or in a fetch.

    async def _recover(self) -> None:
        if self._awaits_successor:
            if self._missed_upto > self.position:
                self._lost_upto = self._missed_upto
                return
            await wait_until_recreated(self._resource)
            if not self._is_open:
                return
            self._attach()
            self._end, self._is_cut = None, True
        try:
            await Retry(self._resource.client, NO_DEADLINE).run(self._catch_up)
        except ResourceDeleted as error:
            if not self._follows:
                raise
            self._end = self._end or error

    async def _catch_up(self) -> None:
        """Fetch the next page of missed messages, and note which are no longer retained."""
        if not self._buffer:
            await self._begin()
        position, upto, restarts = self.position, self._missed_upto, self._restarts
        if upto <= position:
            return
        (floor, head, page), _ = await self._resource.query(
            TopicMachine.read,
            position,
            PAGE_MESSAGES,
            consistency=Consistency.SEQUENTIAL,
            at_least=upto,
        )
        if restarts != self._restarts:
            return
        if floor <= upto:  # otherwise the buffer has older messages than the page
            self._page.extend(page)
            if not page or page[-1][0] >= head:
                self._missed_upto = 0
        if self._wants_retained:
            self._position, self._wants_retained = min(floor, upto), False
        else:
            self._lost_upto = min(floor, upto)

    async def _begin(self) -> None:
        """Subscribe, unless that is in effect. Later messages arrive as events."""
        while self._is_cut:
            if self._end is not None or self._request is None:
                await checkpoint()  # `close` has cancelled this
                raise self._end or ClosedError(f"{self!r} was closed")
            self._is_cut = False
            try:
                since = await self._request.subscribe()
            except BaseException:
                self._is_cut = True
                self._drop_buffer()  # it follows messages that were missed
                raise
            self._latest = max(self._latest, since)
            self._missed_upto = max(self._missed_upto, since)
        if self._position is None:
            self._position = self._missed_upto

    # Called by its request, from the session's loop.

    def take(self, raw: Any) -> None:
        """Buffer a message, or drop it if the buffer is full."""
        if self._is_cut or self._end is not None:
            return
        self._latest = raw[0]
        size_bytes = self._size_bytes + len(raw[2]) + self._overhead_bytes
        is_full = len(self._buffer) >= self._buffer_max or size_bytes > self._bytes_max
        if is_full or self._dropped_upto:
            self._dropped_upto = raw[0]
        else:
            self._buffer.append(raw)
            self._size_bytes = size_bytes
        self._wake()

    def cut(self) -> None:
        """Subscribe again once the buffer has been read."""
        self._is_cut = True
        self._wake()

    def end(self, ending: Ending) -> None:
        """Raise an error once the buffer has been read."""
        self._end = ending.error(f"{self!r} has ended")
        if self._is_cut:
            self._dropped_upto = max(self._dropped_upto, ending.index)
        self._wake()

    def _drop_buffer(self) -> None:
        self._buffer.clear()
        self._size_bytes = self._dropped_upto = 0

    def _wake(self) -> None:
        if self._waiter is not None:
            self._waiter.set_result(None)
            self._waiter = None

    def __repr__(self) -> str:
        state = "open" if self._is_open else "closed" if self._was_entered else "not entered"
        return f"<subscription to {self._resource.name!r}, read up to {self.position}, {state}>"
