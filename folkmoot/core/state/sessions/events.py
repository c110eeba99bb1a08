"""A session's events that its client has not acknowledged.

Pure: no I/O, no clock, no randomness. Part of the replicated session, so
any server can take the client over. What machines publish to a session at one index is one EVENT
BATCH; batches are chained: each names the one before it.

THE CHAIN. `previous` of a batch is an index above which, up to the batch itself, there is nothing
that the client still needs. A client that has received everything up to `last` takes a batch with
`previous <= last < index`, has seen one with `index <= last`, and has missed something where
`previous > last`. Usually `previous` is exactly the batch before. It lies further back only after
events were dropped (see `drop`), for it is unknown which of them had reached the client before.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from itertools import compress, count
from typing import Any

from folkmoot.core.errors import UsageError
from folkmoot.core.protocol.unacknowledged_bytes import EVENT_BYTES, KeptTotal, weight_of_events

SERVER_EVENT_KINDS = frozenset({"resync", "deleted", "broken"})
"""Kinds of events by which the servers speak of a resource themselves."""
KEPT = 0
"""The source of an event that is never dropped."""


class PendingEvents:
    """The events that a session has not acknowledged, oldest first.

    One message may go to thousands of sessions, so an event is an item in three lists, and no
    object of its own: what many sessions have read is forgotten in one turn, and the garbage
    collector would visit each object.

    - `_indexes` never fall; beside each are the event, and the resource that published it or KEPT.
    - `acked` <= `last`; every pending event has `acked` < index <= `last`.
    - `count` is that of the pending events, `droppable` that of those which are not KEPT, and
      `size_bytes` what they take in memory: an empty message takes 100 bytes, too.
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
        """Index of the batch before the first pending one."""
        self.kept = KeptTotal()
        """What all sessions of the table keep, these events and the session's answers included."""
        self.acked = 0
        self.last = 0
        """Index of the newest batch: what the next one names as its previous."""
        self.lost: dict[int, None] = {}
        """Resources whose events were dropped: only what is kept comes until the client is told."""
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
        """Add droppable events of this total weight to the newest batch."""
        self._indexes += [self.last] * len(events)
        self._events += events
        self._sources += [source] * len(events)
        self.droppable += len(events)
        self._weigh(-len(events), size_bytes)

    def retract(self, index: int, head: bytes, most: int) -> int:
        """Take back the last `most` events of the entry `index` whose bytes begin with `head`;
        return how many there were.

        It is the entry that is being applied: no client has seen them.
        """
        if self.last != index:
            return 0
        first, start, found = bisect_left(self._indexes, index), self.count, 0
        while start > first and found < most:
            start -= 1
            found += self._events[start].startswith(head)
        later = [*zip(self._events[start:], self._sources[start:], strict=True)]
        self._cut_off(start)
        for event, source in later:
            if not event.startswith(head):
                self.add(index, event, source)
        return found

    def acknowledge(self, event_index: int) -> None:
        """Forget all up to `event_index`. Above what was published it counts as all of that."""
        event_index = min(event_index, self.last)
        if event_index <= self.acked:
            return
        self.acked = event_index
        end = bisect_right(self._indexes, event_index)
        if end:
            self._before = self._indexes[end - 1]
            if self.droppable:
                self.droppable -= end - self._sources[:end].count(KEPT)
            self._weigh(end, -weight_of_events(self._events[:end]))
            del self._indexes[:end], self._events[:end], self._sources[:end]

    def after(
        self, event_index: int, before: int | None = None, size_bytes: int | None = None
    ) -> list[tuple[int, int, list[bytes]]]:
        """Return the pending batches above `event_index` as (index, previous index, events): those
        below `before`, and no more of them once they have `size_bytes`, where that is given.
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
        """Return the index of the first pending batch above `event_index`."""
        at = bisect_right(self._indexes, event_index)
        return self._indexes[at] if at < self.count else None

    def drop(self, discarded: Iterable[int] = ()) -> dict[int, None]:
        """Drop every event that may be dropped; return what is `lost` by now: the resources that
        they came from, too, and those whose events were `discarded` before.

        The chain is closed over the gaps.
        """
        dropped = {*discarded, *self._sources}
        start = next(compress(count(), self._sources), self.count)
        later = self._indexes[start:], self._events[start:], self._sources[start:]
        self._before = self.acked
        self._cut_off(start)
        for index, event, source in zip(*later, strict=True):
            if source == KEPT:
                self.add(index, event, KEPT)
        dropped.discard(KEPT)
        self.lost.update(dict.fromkeys(sorted(dropped)))
        return self.lost

    def _cut_off(self, start: int) -> None:
        """Forget the pending events from the one at `start` on, as if they had never come."""
        self.droppable -= self.count - start - self._sources[start:].count(KEPT)
        self._weigh(self.count - start, -weight_of_events(self._events[start:]))
        del self._indexes[start:], self._events[start:], self._sources[start:]
        self.last = self._indexes[-1] if start else self._before

    def _weigh(self, count: int, size_bytes: int) -> None:
        """So many events are gone, and that is what they took, as a negative number."""
        self.count -= count
        self.size_bytes += size_bytes
        self.kept.size_bytes += size_bytes

    def snapshot(self) -> list[Any]:
        """Return plain data of its own: [acked, before, indexes, events, sources, lost]."""
        pending = self._indexes.copy(), self._events.copy(), self._sources.copy()
        return [self.acked, self._before if self.count else self.last, *pending, [*self.lost]]

    def restore(self, data: list[Any], shared: dict[bytes, bytes]) -> None:
        """Take what `snapshot` gave. Called once, on an empty object.

        `shared` has the events of all sessions: what many of them were told is one object again.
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
    """Return what a machine fails with that publishes an event of this kind."""
    if isinstance(kind, str):
        return UsageError(f"publish(..., {kind!r}): servers say that themselves; use another word")
    return TypeError(f"publish(..., {kind!r}): the kind of an event is a str")
