"""The delivery order of a queue's items: highest priority first, then oldest first.

Pure: no I/O, no clock, no randomness.

An item is free if it is not delayed, running or dead-lettered; `QueueMachine` reports each change.
Items with the same key form a linked list, or chain, from oldest to youngest. A free item is ready
for delivery if it has no key or is the first in its chain.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, MutableMapping

from folkmoot.core import lazy_attrs
from folkmoot.core.util.disposal import Disposable
from folkmoot.core.util.sharded_dict import sharded, unordered_items
from folkmoot.core.util.sorted_keys import SortedKeys

Rank = tuple[int, int, int]


@lazy_attrs.define(eq=False)
class Item:
    """One job in a queue. Its ID is the log index of the `put` command that added it."""

    id: int
    entry: int
    """The index of the log entry that contains the item's value. Compaction must retain it."""
    value: bytes
    priority: int
    key: str
    order: int
    """The sort position among items with the same priority or key.

    It is the item's ID, or the log index of the last `retry` that revived it as a dead letter.
    """
    tries: int = 0
    """The number of deliveries that count as attempts."""
    returned: int = 0
    """The index of the log entry that last requeued the item after a failure or `retry`, or 0."""
    is_delayed: bool = False
    is_free: bool = False
    """Whether the item awaits delivery: it is not delayed, running or dead-lettered."""
    older: Item | None = None
    newer: Item | None = None
    """`older` and `newer` link the items that have the same key."""
    due: int = 0
    """The log time, in ms, from which the item may be delivered.

    It is the time of the item's `put`, or of its last failure or `retry`, plus any delay.
    """
    tries_at_return: int = 0
    """The value of `tries` at the last put, failure or retry. Only queries use this field."""
    unique: str = ""
    """The key under which no second item is added while this one waits, if any."""
    expires_at: int = 0
    """The log time at which the item is deleted if it is waiting. 0 once it has used an attempt."""
    extended: int = 0
    """The index of the log entry that last postponed `expires_at`, or 0."""

    def rank(self) -> Rank:
        """Return the item's sort key. The ready item with the lowest key is delivered first."""
        return -self.priority, self.order, self.id


class QueueOrder(Disposable):
    """Tracks which items are ready for delivery, and in which order.

    An item is free if it is not delayed, running or dead-lettered.

    - `_ready` holds the rank of each free item that has no key or is the oldest with its key.
    - `_oldest` and `_youngest` hold the two ends of each key's linked list of items.
    - `_by_age` holds the due time and ID of each free item. For each key with several items,
      `_behind` holds the number of items after the first.
    - `_held_up` is the part of `_by_age` whose items directly follow a delayed one with their key.
    - `_unique` holds the unique key and ID of each item that has one, except for dead letters.
    """

    def __init__(self) -> None:
        self._ready: SortedKeys[Rank] = SortedKeys()
        self._oldest: MutableMapping[str, Item] = {}
        self._youngest: MutableMapping[str, Item] = {}
        self._by_age: SortedKeys[tuple[int, int]] = SortedKeys()
        self._held_up: SortedKeys[tuple[int, int]] = SortedKeys()
        self._behind: MutableMapping[str, int] = {}
        self._unique: SortedKeys[tuple[str, int]] = SortedKeys()
        self.ready_count = 0
        """The size of `_ready`."""

    def shard(self) -> None:
        """Split the per-key tables into shards, so that resizing one cannot stall the server."""
        self._oldest, self._youngest = sharded(self._oldest), sharded(self._youngest)
        self._behind = sharded(self._behind)
        self._dispose_by(_unlinking(self._oldest))

    def free_since(self) -> int | None:
        """Return the earliest due time of the items that await delivery, or None if none does."""
        first = self._by_age.first()
        return None if first is None else first[0]

    def held_up_since(self) -> int | None:
        """Return the earliest due time of the free items that follow a delayed one, or None."""
        first = self._held_up.first()
        return None if first is None else first[0]

    def behind(self, item: Item) -> int:
        """Return the number of later items with this item's key, or 0 if it is not the oldest."""
        return 0 if item.older is not None else self._behind.get(item.key, 0)

    def first(self) -> int | None:
        """Return the ID of the next item to deliver, or None if no item is ready."""
        first = self._ready.first()
        return None if first is None else first[2]

    def ready(self) -> Iterator[int]:
        """Yield the ready items' IDs in delivery order. The queue must not change meanwhile."""
        first = self._ready.first()
        if first is not None:
            for rank in self._ready.walk(first):
                yield rank[2]

    def with_unique(self, unique: str) -> Iterator[int]:
        """Yield the IDs of the unfinished items that have a unique key, in increasing order."""
        for found, number in self._unique.walk((unique, 0)):
            if found != unique:
                return
            yield number

    def free(self, item: Item) -> None:
        """Mark an item as awaiting delivery. It becomes ready unless an older item has its key."""
        item.is_free = True
        self._by_age.add((item.due, item.id))
        if self._is_first(item):
            self._ready.add(item.rank())
            self.ready_count += 1
        else:
            self._update_held_up(item)

    def take(self, item: Item) -> None:
        """Mark an item as no longer awaiting delivery.

        The item still blocks later items with its key until `leave` is called.
        """
        item.is_free = False
        self._by_age.remove((item.due, item.id))
        if self._is_first(item):
            self._ready.remove(item.rank())
            self.ready_count -= 1
        else:
            self._update_held_up(item)

    def set_delayed(self, item: Item, *, is_delayed: bool) -> None:
        """Record that an item's delay has started or ended."""
        item.is_delayed = is_delayed
        if item.newer is not None:
            self._update_held_up(item.newer)

    def enter(self, item: Item) -> None:
        """Link an item into the list for its key, if it has one. Call this before `free`."""
        if item.unique:
            self._unique.add((item.unique, item.id))
        key = item.key
        if not key:
            return
        older, newer = self._youngest.get(key), None
        if older is not None:
            if not self._behind:
                self._dispose_by(_unlinking(self._oldest))
            self._behind[key] = self._behind.get(key, 0) + 1
        # Items arrive out of order only while a snapshot is being restored.
        while older is not None and older.order > item.order:
            older, newer = older.older, older
        item.older, item.newer = older, newer
        if newer is None:
            self._youngest[key] = item
        else:
            newer.older = item
            self._update_held_up(newer)
        if older is None:
            self._oldest[key] = item
            if newer is not None and newer.is_free:
                self._ready.remove(newer.rank())
                self.ready_count -= 1
        else:
            older.newer = item

    def leave(self, item: Item) -> None:
        """Unlink an item, which must not be awaiting delivery, from the list for its key.

        If the item was the oldest in the list and its successor awaits delivery, the successor
        becomes ready.
        """
        if item.unique:
            self._unique.remove((item.unique, item.id))
        key, older, newer = item.key, item.older, item.newer
        if not key:
            return
        item.older = item.newer = None
        if (behind := self._behind.pop(key, 0)) > 1:
            self._behind[key] = behind - 1
        if older is not None:
            older.newer = newer
        elif newer is not None:
            self._oldest[key] = newer
            if newer.is_free:
                self._ready.add(newer.rank())
                self.ready_count += 1
        else:
            del self._oldest[key]
        if newer is not None:
            newer.older = older
            self._update_held_up(newer)
        elif older is not None:
            self._youngest[key] = older
        else:
            del self._youngest[key]

    def _update_held_up(self, item: Item) -> None:
        entry = item.due, item.id
        is_held_up = item.is_free and item.older is not None and item.older.is_delayed
        if is_held_up != (self._held_up.last_up_to(entry) == entry):
            (self._held_up.add if is_held_up else self._held_up.remove)(entry)

    def _is_first(self, item: Item) -> bool:
        """Return whether the item has no key, or is the oldest item with its key."""
        return not item.key or self._oldest[item.key] is item


def _unlinking(oldest: Mapping[str, Item]) -> Iterator[None]:
    """Unlink the items of a deleted queue, one per step.

    The links form reference cycles, which a server's garbage collector may never visit.
    """
    for _, item in unordered_items(oldest):
        while (newer := item.newer) is not None:
            item.newer = newer.older = None
            item = newer
            yield
        yield
