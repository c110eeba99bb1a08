"""The order of a queue's items: by priority and age, and one at a time of those with the same key.

Pure: no I/O, no clock, no randomness. It lives inside the queue's machine, which says when an item
is free.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, MutableMapping

from folkmoot.core import lazy_attrs
from folkmoot.core.util.disposal import dispose
from folkmoot.core.util.sharded_dict import sharded, unordered_items
from folkmoot.core.util.sorted_keys import SortedKeys

Rank = tuple[int, int, int]


@lazy_attrs.define(eq=False)
class Item:
    """One item. Its id is the index of the entry that put it."""

    id: int
    entry: int
    """The index of the entry that its value is owed to."""
    value: bytes
    priority: int
    key: str
    order: int
    """Its place among equals: the id, or the index of the entry that let it begin anew."""
    tries: int = 0
    """How often it was delivered."""
    returned: int = 0
    """The index of the entry that gave it back last, if any."""
    is_delayed: bool = False
    is_free: bool = False
    """Whether it is neither delayed, nor delivered, nor dead."""
    older: Item | None = None
    younger: Item | None = None
    """Those next to it with the same key."""
    due: int = 0
    """The log time from which it is ready: that of its last put or failure, plus the delay."""
    tries_at_return: int = 0
    """The value of `tries` at its last put or failure. Only queries use it."""

    def rank(self) -> Rank:
        """Return its place among those that are ready, the least first."""
        return -self.priority, self.order, self.id


class QueueOrder:
    """Which items are ready, and in which order.

    - `_ready` has the ranks of those that are free, and the first with their key.
    - `_oldest` and `_youngest` are the ends of the chain of each key.
    - `_by_age` has the due time and ID of each free item. `_behind` has the length of each chain
      less one, unless that is 0.
    """

    def __init__(self) -> None:
        self._ready: SortedKeys[Rank] = SortedKeys()
        self._oldest: MutableMapping[str, Item] = {}
        self._youngest: MutableMapping[str, Item] = {}
        self._by_age: SortedKeys[tuple[int, int]] = SortedKeys()
        self._behind: MutableMapping[str, int] = {}
        self.ready_count = 0
        """The size of `_ready`."""

    def __del__(self) -> None:
        if self._behind:
            dispose(_unlinking(self._oldest))

    def shard(self) -> None:
        """Prepare for many more keys."""
        self._oldest, self._youngest = sharded(self._oldest), sharded(self._youngest)
        self._behind = sharded(self._behind)

    def free_since(self) -> int | None:
        """Return the earliest due time of a free item."""
        first = self._by_age.first()
        return None if first is None else first[0]

    def longest_free(self) -> int | None:
        """Return the ID of the free item with the earliest due time."""
        first = self._by_age.first()
        return None if first is None else first[1]

    def waits_for_delay(self, item: Item) -> bool:
        """Return whether the first item with its key is delayed."""
        return bool(item.key) and self._oldest[item.key].is_delayed

    def behind(self, item: Item) -> int:
        """Return how many items wait for this one, if it is the first with its key."""
        return 0 if item.older is not None else self._behind.get(item.key, 0)

    def first(self) -> int | None:
        """Return the id of the item that is next; None: none is ready."""
        first = self._ready.first()
        return None if first is None else first[2]

    def ready(self) -> Iterator[int]:
        """Go through the ids of those that are ready, in order; nothing may change meanwhile."""
        first = self._ready.first()
        if first is not None:
            for rank in self._ready.walk(first):
                yield rank[2]

    def free(self, item: Item) -> None:
        """Let an item be free, and ready if it is the first with its key."""
        item.is_free = True
        self._by_age.add((item.due, item.id))
        if self._is_first(item):
            self._ready.add(item.rank())
            self.ready_count += 1

    def take(self, item: Item) -> None:
        """Let an item that was free not be so any more. It keeps its place in front of its key."""
        if self._is_first(item):
            self._ready.remove(item.rank())
            self.ready_count -= 1
        self._by_age.remove((item.due, item.id))
        item.is_free = False

    def enter(self, item: Item) -> None:
        """Put an item into its place among those with its key. It is not free yet."""
        key = item.key
        if not key:
            return
        older, younger = self._youngest.get(key), None
        if older is not None:
            self._behind[key] = self._behind.get(key, 0) + 1
        while older is not None and older.order > item.order:  # only in a restore
            older, younger = older.older, older
        item.older, item.younger = older, younger
        if younger is None:
            self._youngest[key] = item
        else:
            younger.older = item
        if older is None:
            self._oldest[key] = item
            if younger is not None and younger.is_free:
                self._ready.remove(younger.rank())
                self.ready_count -= 1
        else:
            older.younger = item

    def leave(self, item: Item) -> None:
        """Let the next item with the same key be ready, if this one, which is not free, was the
        first.
        """
        key, older, younger = item.key, item.older, item.younger
        if not key:
            return
        item.older = item.younger = None
        if (behind := self._behind.pop(key, 0)) > 1:
            self._behind[key] = behind - 1
        if older is not None:
            older.younger = younger
        elif younger is not None:
            self._oldest[key] = younger
            if younger.is_free:
                self._ready.add(younger.rank())
                self.ready_count += 1
        else:
            del self._oldest[key]
        if younger is not None:
            younger.older = older
        elif older is not None:
            self._youngest[key] = older
        else:
            del self._youngest[key]

    def _is_first(self, item: Item) -> bool:
        """Say whether no older item with the same key is in its way."""
        return not item.key or self._oldest[item.key] is item


def _unlinking(oldest: Mapping[str, Item]) -> Iterator[None]:
    """Take the chains of a deleted queue apart. A server may never collect these cycles."""
    for _, item in unordered_items(oldest):
        while (younger := item.younger) is not None:
            item.younger = younger.older = None
            item = younger
            yield
        yield
