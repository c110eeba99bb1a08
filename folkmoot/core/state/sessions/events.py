"""The queue of events that a session's client has not acknowledged.

Pure: no I/O, no clock, no randomness.

The queue is replicated, so any server can resume delivery. The events published to a session at one
log index form an *event batch*. Each batch carries a `previous` index, and the client needs no
event between that index and the batch. A client that has received everything up to `last`:

- accepts a batch if `previous <= last < index`;
- has already seen it if `index <= last`;
- has missed events if `previous > last`.

Normally `previous` is the index of the preceding batch. After `drop` it can be earlier, because the
servers do not know which of the dropped events the client had received.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from itertools import compress, count
from typing import Any

from folkmoot.core.errors import UsageError
from folkmoot.core.protocol.unacknowledged_bytes import EVENT_BYTES, KeptTotal, weight_of_events

SERVER_EVENT_KINDS = frozenset({"resync", "deleted", "broken"})
"""The kinds of events that the server, rather than a machine, publishes about a resource."""
KEPT = 0
"""Replaces the resource ID as the source of an event that must never be dropped."""


class PendingEvents:
    """The events that a session has not acknowledged, oldest first.

    Events are stored in three parallel lists. One message may go to thousands of sessions, and an
    object for each delivery would be slow to free and would burden the garbage collector.

    - `_indexes` is nondecreasing. `_events` has the encoded events, and `_sources` has each
      publishing resource's ID, or `KEPT`.
    - `acked` <= `last`, and every pending event has `acked` < index <= `last`.
    - `count` is the number of pending events, and `droppable` the number that are not `KEPT`.
      `size_bytes` is their size, including `EVENT_BYTES` of overhead each.
    """

    __slots__ = (
        *("_before", "_events", "_indexes", "_sources", "acked", "count", "droppable"),
        *("kept", "last", "lost", "size_bytes"),
    )

    def __init__(self) -> None:
        self._indexes: list[int] = []
        self._events: list[bytes] = []
        self._sources: list[int] = []
        self._before = 0
        """The `previous` log index sent with the oldest pending events, to let clients see gaps."""
        self.kept = KeptTotal()
        """The shared total of all sessions' unacknowledged events and results."""
        self.acked = 0
        self.last = 0
        """The log index of the newest event. Events of a later entry carry it as `previous`."""
        self.lost: dict[int, None] = {}
        """The IDs of the resources whose events this session has lost.

        Until a resource's `resync` event is published, only its undroppable events are queued.
        """
        self.count = 0
        self.droppable = 0
        self.size_bytes = 0

    def add(self, index: int, event: bytes, source: int) -> None:
        """Add one encoded event of the entry `index`, droppable unless `source` is KEPT."""
        if index != self.last:
            assert index > self.last, f"an event of index {index} after one of index {self.last}"
            if not self.count:
                self._before = self.last
            self.last = index
        self._indexes.append(index)
        self._events.append(event)
        self._sources.append(source)
        self.count += 1
        if source:
            self.droppable += 1
        size_bytes = EVENT_BYTES + len(event)
        self.size_bytes += size_bytes
        self.kept.size_bytes += size_bytes

    def extend(self, events: list[bytes], source: int, size_bytes: int) -> None:
        """Add droppable events at the log index of the newest event.

        `size_bytes` is their total size, including `EVENT_BYTES` of overhead each.
        """
        self._indexes += [self.last] * len(events)
        self._events += events
        self._sources += [source] * len(events)
        self.droppable += len(events)
        self._update_totals(-len(events), size_bytes)

    def retract(self, index: int, head: bytes, most: int) -> int:
        """Remove the last `most` events of the entry `index` that start with the bytes `head`.

        Returns the number removed. The entry is still being applied, so no client has seen them.
        """
        if self.last != index:
            return 0
        first, start, found = bisect_left(self._indexes, index), self.count, 0
        while start > first and found < most:
            start -= 1
            found += self._events[start].startswith(head)
        later = [*zip(self._events[start:], self._sources[start:], strict=True)]
        self._truncate(start)
        for event, source in later:
            if not event.startswith(head):
                self.add(index, event, source)
        return found

    def acknowledge(self, event_index: int) -> None:
        """Discard the events up to `event_index`, which is clamped to the newest event's index."""
        event_index = min(event_index, self.last)
        if event_index <= self.acked:
            return
        self.acked = event_index
        end = bisect_right(self._indexes, event_index)
        if end:
            self._before = self._indexes[end - 1]
            if self.droppable:
                self.droppable -= end - self._sources[:end].count(KEPT)
            self._update_totals(end, -weight_of_events(self._events[:end]))
            del self._indexes[:end], self._events[:end], self._sources[:end]

    def after(
        self, event_index: int, before: int | None = None, size_bytes: int | None = None
    ) -> list[tuple[int, int, list[bytes]]]:
        """Return the pending batches after `event_index`, as (index, previous index, events).

        If given, `before` is an exclusive upper bound on the index, and the list ends with the
        batch that brings its size to `size_bytes`.
        """
        found: list[tuple[int, int, list[bytes]]] = []
        indexes, count = self._indexes, self.count
        start = bisect_right(indexes, event_index)
        previous = indexes[start - 1] if start else self._before
        found_bytes = 0
        while start < count:
            index = indexes[start]
            if before is not None and index >= before:
                break
            end = start + 1
            if end < count and indexes[end] == index:
                end = bisect_right(indexes, index, end)
            events = self._events[start:end]
            found.append((index, previous, events))
            if size_bytes is not None:
                found_bytes += sum(map(len, events))
                if found_bytes >= size_bytes:
                    break
            start, previous = end, index
        return found

    def next_index(self, event_index: int) -> int | None:
        """Return the log index of the first unacknowledged event after `event_index`, if any."""
        at = bisect_right(self._indexes, event_index)
        return self._indexes[at] if at < self.count else None

    def drop(self, discarded: Iterable[int] = ()) -> dict[int, None]:
        """Drop all droppable events, and relink the remaining batches across the gaps.

        Adds the events' resources, and those in `discarded`, to `lost`, and returns `lost`.
        """
        dropped = {*discarded, *self._sources}
        start = next(compress(count(), self._sources), self.count)
        later = self._indexes[start:], self._events[start:], self._sources[start:]
        self._before = self.acked
        self._truncate(start)
        for index, event, source in zip(*later, strict=True):
            if source == KEPT:
                self.add(index, event, KEPT)
        dropped.discard(KEPT)
        self.lost.update(dict.fromkeys(sorted(dropped)))
        return self.lost

    def _truncate(self, start: int) -> None:
        """Remove the events from position `start` on, as if they had never been added."""
        self.droppable -= self.count - start - self._sources[start:].count(KEPT)
        self._update_totals(self.count - start, -weight_of_events(self._events[start:]))
        del self._indexes[start:], self._events[start:], self._sources[start:]
        self.last = self._indexes[-1] if start else self._before

    def _update_totals(self, count: int, size_bytes: int) -> None:
        """Subtract `count` from the event count, and add `size_bytes` to the byte totals."""
        self.count -= count
        self.size_bytes += size_bytes
        self.kept.size_bytes += size_bytes

    def snapshot(self) -> list[Any]:
        """Return a copy as plain data: [acked, before, indexes, events, sources, lost]."""
        pending = self._indexes.copy(), self._events.copy(), self._sources.copy()
        return [self.acked, self._before if self.count else self.last, *pending, [*self.lost]]

    def restore(self, data: list[Any], shared: dict[bytes, bytes]) -> None:
        """Load the result of `snapshot` into an empty queue.

        `shared` interns events across sessions, so an event with many recipients is stored once.
        """
        if len(data) == 3:
            data = _flatten_batches(*data)
        self.acked, self.last, indexes, events, sources, lost = data
        self._before = self.last
        for index, event, source in zip(indexes, events, sources, strict=True):
            self.add(index, shared.setdefault(event, event), source)
        self.lost = dict.fromkeys(lost)


def _flatten_batches(acked: int, last: int, batches: list[Any]) -> list[Any]:
    """Convert a record from before 0.1.0, whose batches are [index, previous, events, sources]."""
    indexes: list[int] = []
    events: list[bytes] = []
    sources: list[int] = []
    for index, _, batch_events, batch_sources in batches:
        indexes += [index] * len(batch_events)
        events += batch_events
        sources += batch_sources
    return [acked, batches[0][1] if batches else last, indexes, events, sources, []]


def wrong_kind(kind: object) -> Exception:
    """Return the error for publishing an event whose kind is reserved or not a string."""
    if isinstance(kind, str):
        return UsageError(
            f"publish(..., {kind!r}): this event kind is reserved for servers; use another name"
        )
    return TypeError(f"publish(..., {kind!r}): the event kind must be a str")
