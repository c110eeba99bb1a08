"""A client's subscription to a topic: live messages, and retained ones where it missed some.

The reader's *position* is the revision of the last message that it delivered. The messages after
that position fall into these consecutive segments:

    position | page | missed | buffer | dropped | cut

- `page`: retained messages that were fetched from the servers.
- `missed`: messages up to `_missed_upto` did not arrive as events, and are fetched page by page.
- `buffer`: consecutive messages that arrived as events. An overflow never discards them.
- `dropped`: the buffer was full for the messages up to `_dropped_upto`.
- `cut`: the servers no longer send events. The reader subscribes again when it gets here.

The last two become `missed` once the buffer is empty. A message is therefore lost only if it was
neither buffered nor retained, and the reader then gets a `Gap`. One session has one subscription
on the servers, however many readers it has.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from typing import TYPE_CHECKING, Any, TypeVar

from folkmoot.client.deadline import NO_DEADLINE, Retry
from folkmoot.client.session.events import Event
from folkmoot.client.session.requests import Ending
from folkmoot.core import lazy_attrs
from folkmoot.core.public_names import publish
from folkmoot.core.types import Consistency, integer
from folkmoot.primitives.messaging.topic_machine import TopicMachine
from folkmoot.primitives.watching.following import last_deletion
from folkmoot.primitives.watching.pacing import ITEM_BYTES, STEP_BYTES
from folkmoot.primitives.watching.read_ahead import NO_ENTRIES, Entry
from folkmoot.primitives.watching.reader import BUFFERING, NOTHING, Input, Reader
from folkmoot.primitives.watching.subscribe_request import SubscribeRequest
from folkmoot.primitives.watching.subscription_table import EVERYTHING

if TYPE_CHECKING:
    from folkmoot.client.client import ResourceHandle

M = TypeVar("M")

PAGE_MESSAGES = 256
"""The maximum number of retained messages that one query fetches."""


@lazy_attrs.frozen
class Gap:
    """Messages that are no longer retained: those with `after < revision <= upto`.

    If the reader asked to start after a revision that the cluster has not reached, `after` is 0 and
    `upto` is the current revision.
    """

    after: int
    upto: int


Raw = tuple[int, int, bytes]
"""A message's revision, log time in milliseconds, and encoded value."""


class _MessagesRequest(SubscribeRequest):
    """A subscription that passes its topic's events to the reader."""

    receives_all_events = True

    def __init__(self, resource: ResourceHandle, reader: Subscription[Any]) -> None:
        super().__init__(resource, EVERYTHING, reader.cut, reader.end)
        self._reader = reader

    def receive(self, event: Event) -> None:
        """Buffer a message, or note that the servers have dropped the subscription."""
        if event.kind == "message":
            self._reader.take(event.payload)
        elif event.kind == "resync":
            self._reader.cut()


class Subscription(Reader[Raw, M | Gap]):
    """A reader of a topic, to be entered with `async with`. One task reads at a time.

    Cancelling a read loses nothing. Buffered messages whose revision is at or below `position` are
    skipped, so that a message that was also fetched from the servers is not delivered twice.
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
        super().__init__(resource, buffer, follow=follow)
        self._make = make
        self._position = None if since is None else integer(since, "since", 0)
        self._page: deque[Raw] = deque()
        self._missed_upto = self._dropped_upto = 0
        self._lost_upto = 0
        """Missed messages up to this revision are no longer retained."""
        self._latest = 0
        """The revision of the latest message event or subscribe command, whichever is later."""
        self._wants_retained = since == 0
        """Whether a reader with `since=0` has yet to fetch its first page.

        Messages that the topic dropped before that page are not reported as a gap.
        """
        self._restarts = 0
        self._topic_id = 0
        """The ID of the topic that the latest message came from, or 0 before the first one."""
        self._deleted_upto = 0
        """The revision that deleted an earlier topic of this name, if the reader began before."""
        self.opening = self._opening

    @property
    def position(self) -> int:
        """The revision after which reading continues, normally that of the last message read."""
        return self._position or 0

    @property
    def is_ready(self) -> bool:
        """Whether the next message is available locally, without a request or a wait."""
        if self._page:
            return True
        if self._fetch is not None or self._missed_upto > self.position or not self._buffer:
            return False
        return self._buffer[-1][0] > self.position

    @property
    def is_asking(self) -> bool:
        """Whether the current read is waiting for a response, as opposed to a new message."""
        return self._is_asking

    def restart(self, since: int) -> None:
        """Discard all unread messages, and continue after revision `since`."""
        self._position, self._wants_retained = since, False
        self._missed_upto, self._lost_upto = self._latest, 0
        self._page.clear()
        self._drop_buffer()
        self._restarts += 1

    def report_gap(self, upto: int) -> None:
        """Make the next read return a `Gap` from revision 0 to `upto`, and continue after it."""
        self._position, self._lost_upto = 0, upto

    async def find_deletion(self, since: int) -> None:
        """Arrange for a `Gap` if a topic of this name was deleted after revision `since`."""
        # A topic's ID is the revision that created it, and is unknown after a lost session.
        if since and not 0 < self._resource.target.id <= since:
            self._deleted_upto = await last_deletion(self._resource)

    def offer(self) -> Iterator[Entry[Any]]:
        """Offer the messages that are ready, up to any gap. See `ReadsAhead`."""
        position, ready = self.position, self._page or self._buffer
        if not ready or ready[0][0] <= position or self._lost_upto > position:
            return NO_ENTRIES
        if not self._page and self._missed_upto > position:
            return NO_ENTRIES
        return self._make_offer(
            ready, lambda raw: len(raw[2]), lambda raw: (self._make(*raw), raw[0])
        )

    def _connect(self) -> SubscribeRequest:
        self._topic_id = 0
        return _MessagesRequest(self._resource, self)

    def _pop(self) -> M | Gap:
        position = self.position
        while self._step_bytes < STEP_BYTES:
            if self._lost_upto > position:
                self._position = self._lost_upto
                return Gap(position, self._lost_upto)
            if self._page or (self._buffer and self._missed_upto <= position):
                if (raw := self._pop_message())[0] > position:
                    self._position = raw[0]
                    return self._make(*raw)
            elif self._dropped_upto and not self._buffer:
                self._missed_upto, self._dropped_upto = self._dropped_upto, 0
            elif self._missed_upto > position and self._awaits_successor:
                # The missed messages were deleted with the topic.
                self._lost_upto = self._missed_upto
            else:
                break
        return NOTHING  # type: ignore[no-any-return]

    def _pop_message(self) -> Raw:
        if self._page:
            raw = self._page.popleft()
        else:
            raw = self._buffer.popleft()
            self._size_bytes -= len(raw[2]) + self._overhead_bytes
        self._step_bytes += len(raw[2]) + ITEM_BYTES
        return raw

    def _remove_taken(self, count: int) -> None:
        for _ in range(count):
            self._position = self._pop_message()[0]

    def _next_fetch(self) -> Callable[[], Awaitable[None]] | None:
        if self._phase in BUFFERING and self._missed_upto <= self.position:
            return None
        return lambda: Retry(self._resource.client, NO_DEADLINE).run(self._catch_up)

    # The following methods run in the task that enters the subscription, or in a `Fetch`.

    async def _open(self) -> None:
        await self._opening.run(self._begin)
        await self._opening.run(lambda: self.find_deletion(self.position))
        if self._wants_retained:  # read now, so that messages that expire later count as a gap
            await self._opening.run(self._catch_up)

    async def _catch_up(self) -> None:
        """Fetch the next page of missed messages, and note which are no longer retained."""
        if not self._buffer:
            await self._begin()
        position, upto, restarts = self.position, self._missed_upto, self._restarts
        if upto <= position or self._lost_upto > position:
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
        floor, topic_id = max(floor, self._deleted_upto), self._resource.target.id
        if topic_id and self._topic_id not in (0, topic_id):
            # The topic was deleted while there was no session, perhaps with unread messages. The
            # ID of its successor is the revision that created it.
            floor = max(floor, topic_id - 1)
        if page or self._topic_id:
            self._topic_id = topic_id
        # The topic retains only messages after `floor`. If that is beyond the missed range, ignore
        # the page: delivering it would skip older messages that are in the buffer.
        if floor <= upto:
            self._page.extend(page)
            if not page or page[-1][0] >= head:
                self._missed_upto = 0
        if self._wants_retained:
            self._position, self._wants_retained = min(floor, upto), False
        else:
            self._lost_upto = min(floor, upto)

    async def _begin(self) -> None:
        """Subscribe if not already subscribed, so that later messages arrive as events."""
        while self._is_cut:
            since = await self._resume() or 0
            self._latest = max(self._latest, since)
            self._missed_upto = max(self._missed_upto, since)
            # A position beyond the current revision must have come from another cluster's log.
            if 0 < since < self.position:
                self.report_gap(since)
        if self._position is None:
            self._position = self._missed_upto

    # `_MessagesRequest` calls the following methods from the session's loop.

    def take(self, raw: Any) -> None:
        """Buffer a message, unless the reader is not subscribed or the buffer has overflowed.

        After an overflow, messages are dropped until the buffer is empty. They are then fetched
        from the servers, if the topic still retains them.
        """
        if self._phase not in BUFFERING:
            return
        if self._open_offer is not None:
            self._remove_taken(self._open_offer.count_taken())
        self._latest = raw[0]
        # Leave the ID of a deleted topic for `_catch_up` to notice.
        self._topic_id = self._topic_id or self._resource.target.id
        size_bytes = self._size_bytes + len(raw[2]) + self._overhead_bytes
        is_full = len(self._buffer) >= self._buffer_max or size_bytes > self._bytes_max
        if is_full or self._dropped_upto:
            self._dropped_upto = raw[0]
        else:
            self._buffer.append(raw)
            self._size_bytes = size_bytes
        self._wake()

    def cut(self) -> None:
        """Note that the subscription was lost. The reader resubscribes once its buffer is empty."""
        self._move(Input.UNSUBSCRIBE)

    def end(self, ending: Ending) -> None:
        """End the subscription, so that reading raises an error once the buffer is empty."""
        self._finish(ending.error(f"{self!r} has ended"))
        if self._is_cut:
            self._dropped_upto = max(self._dropped_upto, ending.index)

    def _drop_buffer(self) -> None:
        super()._drop_buffer()
        self._dropped_upto = 0

    def __repr__(self) -> str:
        offer, state = self._open_offer, self._describe_phase()
        position = max(self.position, offer.revision if offer else 0)
        return f"<subscription to {self._resource.name!r}, read up to {position}, {state}>"


publish(globals())
