"""The recent changes of a map, kept so that watches can replay them.

Pure: no I/O, no clock, no randomness.

Changes are numbered from 1 and packed into blocks, each a single byte string, and the oldest blocks
are dropped to meet the limits. Snapshotting, replaying or trimming the history therefore handles a
few thousand blocks at most, however many changes there are. One write can span several blocks. Once
the first of them is dropped, replay can only start after that write, so that a partial write is
never replayed.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from folkmoot.core.protocol.codec import pack_checked, unpack
from folkmoot.primitives.base.retained import Retained

COUNT_MAX = 1_000_000
BYTES_DEFAULT, BYTES_MAX = 16 << 20, 64 << 20
BLOCK_CHANGES = 512
BLOCK_BYTES = 64 << 10
"""A block is sealed when it reaches `BLOCK_CHANGES` changes or `BLOCK_BYTES` bytes.

A small history seals its blocks earlier, at 1/`_PARTS` of either of its own limits.
"""
PAGE_BLOCKS = 16
CHANGE_BYTES = 32
"""The approximate size of a packed change, apart from its key and values."""
_PARTS = 16

Run = tuple[int, int, str, Sequence[Any]]
"""The revision, log time and kind of consecutive changes, and the event payload of each."""
Blocks = tuple[list[bytes], int]
"""A page of history: packed lists of `Run`, and the next page's cursor (0 on the last page)."""


class MapHistory:
    """A map's most recent changes, limited to `count_max` changes and `bytes_max` bytes.

    - `_blocks` and then `_open` hold every change after the revision `_floor`, in order.
    - A block is (its last change's number, its last change's revision, packed runs).
    """

    def __init__(self, count_max: int, bytes_max: int) -> None:
        self.start = 0
        """The revision that created the map.

        Earlier revisions may belong to a deleted resource of the same name. `start` is 0 if the
        history was turned on after the map's creation.
        """
        self._floor = 0
        self._discarded: list[list[int]] = []
        """Ranges of revisions that a restore from backup may have lost, with exclusive bounds."""
        self._blocks = Retained()
        self._open: list[Run] = []
        self.recorded = 0
        """The number of changes recorded so far, including those that have since been dropped."""
        self._open_bytes = 0
        self.set_limits(count_max, bytes_max)

    @property
    def size_bytes(self) -> int:
        """The size of the retained changes."""
        return self._blocks.size_bytes + self._open_bytes

    @property
    def has_started(self) -> bool:
        """Whether the history belongs to a map that has been created."""
        return bool(self.start or self._floor)

    def start_after(self, revision: int) -> None:
        """Note that the map existed without a history up to a revision."""
        self._floor = revision

    def set_limits(self, count_max: int, bytes_max: int) -> int:
        """Apply new limits, and return the number of old blocks that were dropped to meet them."""
        self._count_max, self._bytes_max = count_max, bytes_max
        self._block_changes = min(count_max // _PARTS, BLOCK_CHANGES)
        self._block_bytes = min(bytes_max // _PARTS, BLOCK_BYTES)
        return self._seal()

    def fits_block(self, count: int, size_bytes: int) -> bool:
        """Return whether `count` changes totalling `size_bytes` fit in a block as a single run."""
        return (
            count <= self._block_changes and size_bytes + CHANGE_BYTES * count <= self._block_bytes
        )

    def add(self, run: Run, size_bytes: int) -> bool:
        """Record changes, and return whether they completed a block."""
        count = len(run[3])
        self._open.append(run)
        self.recorded += count
        self._open_bytes += size_bytes + CHANGE_BYTES * count
        open_count = self.recorded - self._blocks.head
        if open_count < self._block_changes and self._open_bytes < self._block_bytes:
            return False
        self._seal()
        return True

    def note_restore(self, index: int) -> None:
        """Forbid replay from revisions between the backup's last change and the restore at `index`.

        A client at such a revision may have seen changes that the restore discarded.
        """
        known = [self.start, self._floor, *(block[1] for block in self._blocks)]
        known += [run[0] for run in self._open]
        self._discarded = [one for one in self._discarded if one[1] > self._floor]
        self._discarded.append([max(one for one in known if one < index), index])

    def read(self, revision: int, inclusive: bool, cursor: int) -> Blocks | None:
        """Return a page of the changes after a revision, or None if some are not retained.

        With `inclusive`, the changes at `revision` are required too. Pass cursor 0 for the first
        page, which can begin with earlier changes. Also returns None if a nonzero `revision`
        predates the map, or may have been discarded by a restore from backup.
        """
        after = revision - inclusive
        if after < self._floor or 0 < revision < self.start or self._is_too_old(revision):
            return None
        if any(low < revision < high for low, high in self._discarded):
            return None
        page = self._blocks.after(cursor or self._blocks.last_stamped(after), PAGE_BLOCKS)
        blocks = [data for _, _, data in page]
        if page and page[-1][0] < self._blocks.head:
            return blocks, page[-1][0]
        return [*blocks, pack_checked(self._open)], 0

    def snapshot(self) -> list[object]:
        """Return the history as plain data, without its limits, which are part of the settings."""
        bounds = self.start, self._floor, self._discarded
        return [*bounds, self._open, self._open_bytes, self._blocks.snapshot()]

    def restore(self, data: list[Any]) -> None:
        """Load the result of `snapshot` into an empty history."""
        self.start, self._floor, self._discarded, self._open, self._open_bytes, retained = data
        head, floor, blocks = retained
        self.recorded = head + sum(len(run[3]) for run in self._open)
        self._blocks.restore(head, floor)
        for block in blocks:
            self._blocks.restore_message(tuple(block))

    def _is_too_old(self, revision: int) -> bool:
        """Return whether more than `count_max` changes follow `revision`.

        Blocks are dropped whole, so the oldest block can still hold changes beyond that limit.
        """
        earlier = self._blocks.last_stamped(revision)
        if self.recorded - earlier <= self._count_max:
            return False
        [(_, _, data)] = self._blocks.after(earlier, 1)
        earlier += sum(len(run[3]) for run in unpack(data) if run[0] <= revision)
        return self.recorded - earlier > self._count_max

    def _seal(self) -> int:
        """Pack the open block, then drop old blocks to meet the limits.

        Return the number dropped.
        """
        blocks = self._blocks
        if self._open:
            blocks.append((self.recorded, self._open[-1][0], pack_checked(self._open)))
            self._open, self._open_bytes = [], 0
        before, bytes_max = len(blocks), self._bytes_max - self._block_bytes
        while blocks and (
            blocks.head - blocks.oldest[0] > self._count_max or blocks.size_bytes > bytes_max
        ):
            self._floor = blocks.oldest[1]
            blocks.drop_oldest()
        return before - len(blocks)
