"""The durable cursors of a topic, with a heap for finding the one that is furthest behind.

Pure: no I/O, no clock, no randomness. `TopicMachine` decides which session may advance a cursor.
"""

from __future__ import annotations

from collections.abc import ItemsView, Iterator
from heapq import heapify, heappop, heappush, heapreplace

from folkmoot.core import lazy_attrs
from folkmoot.primitives.base.grant_queue import GrantQueue


@lazy_attrs.define(eq=False)
class Cursor:
    """A durable read position in a topic, with the claims of its active and standby consumers."""

    acknowledged: int
    """The revision up to which all messages are acknowledged. It never decreases."""
    grants: GrantQueue
    number: int = 0
    """The cursor's position in creation order, starting at 1. `Cursors.add` assigns it."""
    name: str = ""
    """`Cursors.add` assigns it."""
    is_deleted: bool = False


class Cursors:
    """Cursors by name, in order of creation.

    - Each cursor has a heap entry `(position, number, cursor)`, whose position is at most the
      cursor's acknowledged revision. An acknowledgement does not touch the heap. Instead, `slowest`
      updates a stale entry when it reaches the top, which happens at most once per acknowledgement.
    - At most half of the heap's entries belong to deleted cursors.
    - The heap is derived from the cursors. It is not replicated, and may differ between servers.
    """

    __slots__ = ("_by_name", "_heap", "_numbered")

    def __init__(self) -> None:
        self._by_name: dict[str, Cursor] = {}
        self._heap: list[tuple[int, int, Cursor]] = []
        self._numbered = 0

    def __len__(self) -> int:
        return len(self._by_name)

    def __iter__(self) -> Iterator[Cursor]:
        return iter(self._by_name.values())

    def items(self) -> ItemsView[str, Cursor]:
        return self._by_name.items()

    def get(self, name: str) -> Cursor | None:
        return self._by_name.get(name)

    def add(self, name: str, cursor: Cursor) -> None:
        """Add a cursor and assign its number and name. The name must not be in use."""
        assert name not in self._by_name, f"there is a cursor {name!r} already"
        self._by_name[name] = cursor
        self._numbered += 1
        cursor.number, cursor.name = self._numbered, name
        heappush(self._heap, (cursor.acknowledged, cursor.number, cursor))

    def delete(self, name: str) -> Cursor | None:
        """Remove the named cursor and return it, or return None if it does not exist."""
        cursor = self._by_name.pop(name, None)
        if cursor is not None:
            cursor.is_deleted = True
            if len(self._heap) > 2 * len(self._by_name):
                self._heap = [entry for entry in self._heap if not entry[2].is_deleted]
                heapify(self._heap)
        return cursor

    def lowest(self) -> int | None:
        """Return the lowest acknowledged revision of any cursor, or None if there are none."""
        slowest = self.slowest()
        return None if slowest is None else slowest.acknowledged

    def slowest(self) -> Cursor | None:
        """Return the cursor that is furthest behind, and of several the one created first."""
        heap = self._heap
        while heap:
            position, number, cursor = heap[0]
            if cursor.is_deleted:
                heappop(heap)
            elif position < cursor.acknowledged:
                heapreplace(heap, (cursor.acknowledged, number, cursor))
            else:
                return cursor
        return None
