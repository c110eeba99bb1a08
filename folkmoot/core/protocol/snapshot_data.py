"""The snapshot data that the replicated state and the storage exchange.

Pure: no I/O, no clock, no randomness. The state produces a `Frozen`
(core/state/snapshot_freeze.py), and is restored from a `SnapshotSource`
(core/state/multiplexer.py). The storage keeps the data without interpreting it
(server/storage/snapshots/compaction.py).

A snapshot at the *compaction index* S has two kinds of content:

- *Records* hold serialized state. There is one for global state such as log time, one per session
  and one per resource. A record stays valid until a newer one replaces it.
- *Items* are pieces of state, such as map values, that are restored from the entry that wrote them.
  The snapshot keeps that entry (index, log time, session, resource, name and arguments) as long as
  any of its items is live.

An item is identified by (index, ordinal): the entry that owns it, and its position among that
entry's items. It is live from the entry that retains it until one that supersedes it. Only the code
that applies entries decides this. An item may be dropped only if it was superseded at or before S,
so liveness is captured at S and never recomputed later. Otherwise:

    1. Entry 10 sets a=1, entry 30 sets a=2, and S is 20. As of entry 30, entry 10 is dead.
    2. A snapshot at 20 without entry 10 has no `a` at all, a state that never existed.
    3. A server restored from it gives a different result for a conditional command at 25.
"""

from __future__ import annotations

import enum
from array import array
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice
from typing import Any, Protocol

import attrs

from folkmoot.core import lazy_attrs

ONE: Sequence[int] = (0,)
"""The ordinals of an entry that owns a single item."""


class RecordKind(enum.IntEnum):
    """The subject of a snapshot's record. The numbers are on disk."""

    CORE = 1
    """The multiplexer's global state. Its key is 0."""
    RESOURCE = 2
    """A resource; its key is the resource's id."""
    SESSION = 3
    """A session; its key is the session's id."""
    CONFIGURATION = 4
    """Raft's configuration at the snapshot's index, with key 0. `SnapshotSource` omits it."""


RecordKey = tuple[int, int]
"""(RecordKind, id)"""


class Parts:
    """A list of (index, ordinal) pairs that uses a quarter of the memory of tuples.

    It can grow long: six bytes of log can supersede an item, and compactions are megabytes apart.
    """

    __slots__ = ("_numbers",)

    def __init__(self, parts: Iterable[tuple[int, int]] = ()) -> None:
        self._numbers = array("q", chain.from_iterable(parts))

    def append(self, part: tuple[int, int]) -> None:
        """Add one (index, ordinal) pair."""
        self._numbers.extend(part)

    def extend(self, parts: Iterable[tuple[int, int]]) -> None:
        """Add several (index, ordinal) pairs."""
        if type(parts) is Parts:
            self._numbers += parts._numbers  # noqa: SLF001 - of this class
        else:
            self._numbers.fromlist([*chain.from_iterable(parts)])  # faster than `extend`

    def __iter__(self) -> Iterator[tuple[int, int]]:
        numbers = iter(self._numbers)
        return zip(numbers, numbers, strict=True)

    def __len__(self) -> int:
        return len(self._numbers) // 2


class DeferredSupersessions(chain[tuple[int, int]]):
    """Superseded items, as (index, ordinal), that are too many to enter in the ledger at once.

    Their source must never change again. The ordinal may be 0.
    """


@lazy_attrs.define(eq=False)
class Ledger:
    """The items that were retained or superseded since the state was last frozen for a snapshot.

    Applying entries appends to the ledger, and the compaction reads it. An item written after the
    last compaction index is live if and only if it is listed as retained and not as superseded.
    """

    retained: array[int] = attrs.field(factory=lambda: array("Q"))
    """Entries that own one item each, in order."""
    retained_many: dict[int, int] = attrs.field(factory=dict)
    """The item count of each entry that owns several items. Their ordinals start at 0."""
    superseded: array[int] = attrs.field(factory=lambda: array("Q"))
    """The indexes of entries whose item 0 was superseded, unordered and without duplicates."""
    superseded_parts: Parts = attrs.field(factory=Parts)
    """Superseded items with a nonzero ordinal, as (index, ordinal)."""
    named: dict[int, int] = attrs.field(factory=dict)
    """The resource ID of each retained entry that addressed its resource by name."""
    deleted: list[int] = attrs.field(factory=list)
    """The IDs of deleted resources that may have had items. All their items are dead."""
    restated: dict[int, bytes] = attrs.field(factory=dict)
    """By entry index, an encoded (name, arguments) to store instead of the original operation."""
    deferred: list[DeferredSupersessions] = attrs.field(factory=list)
    """Superseded items not yet moved to the fields above. A freeze moves them before it ends."""

    def book_some(self, count: int) -> bool:
        """Move up to `count` items out of `deferred`. Return False if it was empty."""
        if not self.deferred:
            return False
        items = list(islice(self.deferred[-1], count))
        self.superseded.extend([index for index, ordinal in items if not ordinal])
        self.superseded_parts.extend([item for item in items if item[1]])
        if len(items) < count:
            self.deferred.pop()
        return True

    def extend(self, later: Ledger) -> None:
        """Append the contents of a later ledger."""
        self.retained.extend(later.retained)
        self.retained_many.update(later.retained_many)
        self.superseded.extend(later.superseded)
        self.superseded_parts.extend(later.superseded_parts)
        self.named.update(later.named)
        self.restated.update(later.restated)
        self.deleted += later.deleted
        self.deferred += later.deferred


Trim = Callable[[int, str, list[Any], Sequence[int]], tuple[str, list[Any]]]
"""Reduces an entry to its live items: (resource ID, name, args, live ordinals) -> (name, args)."""


@lazy_attrs.define(eq=False)
class Frozen:
    """All state changes between the previous freeze and `index`, ready to be written to disk."""

    index: int
    """The compaction index S."""
    log_time: int
    ledger: Ledger
    records: dict[RecordKey, bytes | None]
    """Records that were added or changed since the previous freeze. None marks a deletion."""
    trim: Trim
    """Removes dead items from an entry. It may be called from another thread."""
    minimize: bool = False
    """Also rewrite files with few dead entries, because a snapshot transfer lacks space."""
    erase_index: int = 0
    """Also rewrite files that may hold items that were superseded at or before this index."""


@lazy_attrs.define(eq=False)
class Items:
    """Live entries in order of index, as parallel lists of equal length."""

    indexes: Sequence[int]
    times: Sequence[int]
    sessions: Sequence[int]
    resources: Sequence[int]
    operations: Sequence[list[Any]]
    """The [name, arguments] of each entry."""
    ordinals: Mapping[int, Sequence[int]]
    """The live ordinals, ascending, by list position. An absent position has only ordinal 0."""


class SnapshotSource(Protocol):
    """A reader of a stored snapshot. Both methods raise StorageCorrupt for damaged data.

    Each iteration step does a bounded amount of work, so that a server can interleave other work.
    """

    def records(self) -> Iterator[tuple[int, int, bytes]]:
        """Yield (kind, ID, bytes) for the core, then resources, then sessions, by ascending ID."""
        ...

    def items(self) -> Iterator[Items]:
        """Yield the live entries in index order. Call this after `records` is exhausted."""
        ...
