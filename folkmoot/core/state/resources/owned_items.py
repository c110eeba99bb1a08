"""Tracks the items that a machine owns, to validate its calls of `supersede`.

Pure: no I/O, no clock, no randomness.

The items of all resources share one log, and are identified by entry index. A machine that
superseded a wrong index would make the next compaction silently delete another resource's data.
`EntryContext` therefore checks ownership first, and a wrong call breaks the caller's resource.

Ownership follows from the log alone, so it is the same on every server, even after a restore.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from folkmoot.core.errors import UsageError


class OwnedItems:
    """The items, such as keys, that one resource has retained and not yet superseded.

    An item is identified by the index of its log entry, and its ordinal within that entry.

    - An entry is in either `_ones` or `_several` for as long as it has a live item.
    - `_left` counts the live items of each entry in `_several`.
    """

    __slots__ = ("_left", "_ones", "_several")

    def __init__(self) -> None:
        self._ones: set[int] = set()
        """The indexes of entries whose only live item has the ordinal 0."""
        self._several: dict[int, bytearray] = {}
        """For each log index not in `_ones`, one byte per item, which is 1 if the item is live."""
        self._left: dict[int, int] = {}

    def __bool__(self) -> bool:
        return bool(self._ones or self._several)

    def __len__(self) -> int:
        return len(self._ones) + sum(self._left.values())

    def add(self, index: int, count: int) -> None:
        """Record that the entry `index` owns `count` new items."""
        if count == 1:
            self._ones.add(index)
        else:
            self._several[index] = bytearray(b"\1" * count)
            self._left[index] = count

    def restore(self, index: int, ordinals: Sequence[int]) -> None:
        """Record an entry's live items from a snapshot. `ordinals` must be ascending."""
        if ordinals[-1] == 0:
            self._ones.add(index)
            return
        mask = self._several[index] = bytearray(ordinals[-1] + 1)
        for ordinal in ordinals:
            mask[ordinal] = 1
        self._left[index] = len(ordinals)

    def remove(self, index: int, ordinal: int) -> None:
        """Note that an item is gone. Raises UsageError for one that the resource does not own."""
        if type(index) is int and type(ordinal) is int:
            if ordinal == 0 and index in self._ones:
                self._ones.remove(index)
                return
            mask = self._several.get(index)
            if mask is not None and 0 <= ordinal < len(mask) and mask[ordinal]:
                mask[ordinal] = 0
                self._left[index] -= 1
                if not self._left[index]:
                    del self._several[index], self._left[index]
                return
        raise UsageError(
            f"supersede({index!r}, {ordinal!r}): this resource owns no such item; it was never "
            "retained here, or is superseded already"
        )

    def remove_all(self, indexes: Iterable[int], parts: Iterable[tuple[int, int]]) -> None:
        """Call `remove` for item 0 of each of `indexes`, and each (index, ordinal) in `parts`."""
        for index in indexes:
            self.remove(index, 0)
        for index, ordinal in parts:
            self.remove(index, ordinal)


NOTHING = OwnedItems()
"""The empty set of items, shared by all machines with `Retention.STATE`."""
