"""A client's subscription to a topic: new messages, and retained ones where it fell behind.

    events (live) --> buffer --+
                               +--> async for
    pages of `read` -----------+

POSITION is the revision of the last message that the reader got; the next is the first one above
it. While the reader keeps up, messages come from the buffer, which the events fill. It is BEHIND at
the beginning (if it asked for old messages), after the buffer overflowed, and after a session or
the server's half of the subscription was lost. Then it reads pages above its position:

    1. subscribe, unless that still stands; from index s on messages come as events
    2. read a page above the position, at an index r >= s; events up to r have arrived before it
    3. a page that ends below the newest message at r: read the next one, after that one
    4. it has caught up: whatever is in the buffer at or below the position is passed over, and if
       the buffer overflowed meanwhile it is behind again

So a message is lost to a reader only when the RETENTION has passed its position; then it gets a
Resync that says from where to where. One session has one subscription, however many read.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar

import attrs
from anyio.lowlevel import checkpoint

from folkmoot.core.client.deadline import NO_DEADLINE, Retry
from folkmoot.core.errors import (
    ClosedError,
    FolkmootError,
    UsageError,
)
from folkmoot.core.runtime.wakeup import Waiter
from folkmoot.core.session.requests import Ending
from folkmoot.core.types import Consistency, integer
from folkmoot.primitives.messaging.topic_machine import TopicMachine
from folkmoot.primitives.watching.subscribe_request import SubscribeRequest
from folkmoot.primitives.watching.subscription_table import EVERYTHING
from folkmoot.primitives.watching.watch import Asking

if TYPE_CHECKING:
    from folkmoot.core.client.client import ResourceHandle

M = TypeVar("M")

BUFFER_MESSAGES = 1024
BUFFER_BYTES = 16 << 20
"""What is held for a reader that is behind; beyond either he reads from the retained messages."""
PAGE_MESSAGES = 256
"""Messages that are read at once."""


@attrs.frozen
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

    Cancelling a read loses nothing: the next one goes on where it was.

    - `_buffer` holds messages in order, some at or below the position; with `_page` empty and not
      behind, nothing is missing between the position and the first of them, or after the last.
    - Cut: the session's subscription is gone, and nothing is known of what came since.
    """

    def __init__(
        self,
        resource: ResourceHandle,
        make: Callable[[int, int, bytes], M],
        since: int | None,
        buffer: int,
    ) -> None:
        self._resource = resource
        self._make = make
        self._position = None if since is None else integer(since, "since", 0)
        self._page: deque[Raw] = deque()
        self._buffer: deque[Raw] = deque()
        self._buffer_max = integer(buffer, "buffer", 1)
        self._size_bytes = 0
        self._is_behind = since is not None
        self._wants_retained = since == 0
        """Whether the first page is still to be read, and nothing before it counts as missed."""
        self._is_cut = True
        self._is_open = self._was_entered = self._is_reading = False
        self._since = 0
        self._end: FolkmootError | None = None
        self._waiter: Waiter[None] | None = None
        self._asking = Asking()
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
        if self._is_cut or self._is_behind or not self._buffer:
            return False
        return self._buffer[-1][0] > self.position

    @property
    def is_asking(self) -> bool:
        """Whether the read that is under way waits for an answer, not for something to happen."""
        return self._waiter is None

    async def __aenter__(self) -> Self:
        if self._was_entered:
            raise UsageError(f"{self!r} was entered before: create a new one for each block")
        self._was_entered = self._is_open = True
        client, self._request = self._resource.client, _MessagesRequest(self._resource, self)
        client.requests.add(self._request)
        retry = Retry(client, NO_DEADLINE, is_established=False)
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
        self._wake()

    def restart(self, since: int) -> None:
        """Go on above another revision."""
        self._position = since
        self._is_behind, self._wants_retained = True, False
        self._page.clear()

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
            if self._page:
                return self._deliver(self._page.popleft())
            if self._is_cut or self._is_behind:
                if self._end is not None:
                    raise self._end  # what is buffered lies behind a hole
                with self._asking.until_closed():
                    gap = await Retry(self._resource.client, NO_DEADLINE).run(self._catch_up)
                    if gap is not None:
                        return gap
            elif self._buffer:
                raw = self._buffer.popleft()
                self._size_bytes -= len(raw[2])
                if raw[0] > self.position:
                    return self._deliver(raw)
            elif self._end is not None:
                raise self._end
            else:
                self._resource.client.check_process()
                self._waiter = Waiter()
                await self._waiter.wait()
        raise StopAsyncIteration

    def _deliver(self, raw: Raw) -> M:
        self._position = raw[0]
        return self._make(*raw)

    async def _catch_up(self) -> Gap | None:
        """Read the next page of what is retained above the position; tell of what is not."""
        if self._is_cut:
            await self._begin()
        position = self.position
        self._is_behind = False  # until the buffer overflows, from here on
        try:
            (floor, head, page), _ = await self._resource.query(
                TopicMachine.read,
                position,
                PAGE_MESSAGES,
                consistency=Consistency.SEQUENTIAL,
                at_least=self._since,
            )
        except BaseException:
            self._is_behind = True
            raise
        self._page.extend(page)
        if (page[-1][0] if page else floor) < head and head > position:
            self._is_behind = True
        wanted_retained, self._wants_retained = self._wants_retained, False
        self._position = max(floor, position)
        return None if floor <= position or wanted_retained else Gap(position, floor)

    async def _begin(self) -> None:
        """Subscribe: all messages after that come as events."""
        while self._is_cut:
            if self._end is not None or self._request is None:
                await checkpoint()  # `close` has cancelled this
                raise self._end or ClosedError(f"{self!r} was closed")
            self._is_cut = False
            try:
                self._since = await self._request.subscribe()
            except BaseException:
                self._is_cut = True
                raise
        if self._position is None:
            self._position = self._since

    # Called by its request, from the session's loop.

    def take(self, raw: Any) -> None:
        """Buffer a message, or fall behind if the buffer is full."""
        if self._is_cut or self._end is not None:
            return
        size_bytes = self._size_bytes + len(raw[2])
        if len(self._buffer) >= self._buffer_max or size_bytes > BUFFER_BYTES:
            self._drop_buffer()
            self._is_behind = True
        else:
            self._buffer.append(raw)
            self._size_bytes = size_bytes
        self._wake()

    def cut(self) -> None:
        """Subscribe again at the next read."""
        self._drop_buffer()
        self._is_cut = True
        self._wake()

    def end(self, ending: Ending) -> None:
        """Raise an error once the buffer has been read."""
        self._end = ending.error(f"{self!r} has ended")
        self._wake()

    def _drop_buffer(self) -> None:
        self._buffer.clear()
        self._size_bytes = 0

    def _wake(self) -> None:
        if self._waiter is not None:
            self._waiter.set_result(None)
            self._waiter = None

    def __repr__(self) -> str:
        state = "open" if self._is_open else "closed" if self._was_entered else "not entered"
        return f"<subscription to {self._resource.name!r}, read up to {self.position}, {state}>"
