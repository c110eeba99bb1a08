"""The items that a machine owns, kept to hold it to its word.

Pure: no I/O, no clock, no randomness. All items lie in one log, and an entry's index names them. So
a machine that superseded a wrong index would take away what another resource owns, silently, with
the next compaction. `EntryContext` asks here first: who is wrong breaks its resource.

It follows from the log alone, so it is the same on every server, restored or not.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from folkmoot.core.errors import UsageError


class OwnedItems:
    """The items of one resource that live.

    - An entry is in `_ones` or in `_several`, for as long as one of its items lives.
    - `_left` has how many of them live, of each entry in `_several`.
    """

    __slots__ = ("_left", "_ones", "_several")

    def __init__(self) -> None:
        self._ones: set[int] = set()
        """Entries of which the item 0 lives, and no other."""
        self._several: dict[int, bytearray] = {}
        """Other entries -> a byte per ordinal: 1 for an item that lives."""
        self._left: dict[int, int] = {}

    def __bool__(self) -> bool:
        return bool(self._ones or self._several)

    def add(self, index: int, count: int) -> None:
        """Note that the entry `index` has come to own so many items."""
        if count == 1:
            self._ones.add(index)
        else:
            self._several[index] = bytearray(b"\1" * count)
            self._left[index] = count

    def restore(self, index: int, ordinals: Sequence[int]) -> None:
        """Note what the entry `index` owns still; `ordinals` rise."""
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
        """Note that the items 0 of these entries are gone, and `parts`. Raises as `remove` does."""
        for index in indexes:
            self.remove(index, 0)
        for index, ordinal in parts:
            self.remove(index, ordinal)


NOTHING = OwnedItems()
"""What a machine owns whose retention is STATE."""
