"""The snapshot as data: what the state freezes at an index, and what it is restored from.

Pure: no I/O, no clock, no randomness. It is the boundary between the replicated state, which knows
what records and entries mean (core/state/snapshot_freeze.py makes a `Frozen`,
core/state/multiplexer.py restores from a `SnapshotSource`), and the storage, which keeps both and
knows neither (core/storage/snapshots/compaction.py).

The snapshot up to a COMPACTION INDEX S holds two kinds of things, and is a snapshot:

    records   one for the core (log time and the like), one per session, one per resource: what is
              not owed to single entries. A record stands until another replaces it.
    items     what machines owe to single entries: the entries themselves (index, log time, session,
              resource, name, arguments), as long as one of the items that they own lives.

An item is named by (index, ordinal): the entry that owns it, and its number among that entry's
items. WHAT LIVES is decided where entries are applied and nowhere else: an item lives from the
entry that retained it to the one that superseded it. An item may be dropped from the snapshot only
if what superseded it has an index at or below S: so liveness is frozen with S, never recomputed
later.

    1. set a=1 at 10, set a=2 at 30; S is 20. Judged at 30, entry 10 is dead.
    2. a snapshot at 20 without entry 10 has no `a` at all: a state that never existed.
    3. a server restored from it would answer a conditional command at 25 differently.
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
    """The multiplexer's own; its key is 0."""
    RESOURCE = 2
    """A resource; its key is the resource's id."""
    SESSION = 3
    """A session; its key is the session's id."""
    CONFIGURATION = 4
    """Consensus's own, key 0: the members as of the index. A `SnapshotSource` keeps it to itself.
    """


RecordKey = tuple[int, int]
"""(RecordKind, id)"""


class Parts:
    """A list of (index, ordinal) in a quarter of the memory that tuples take.

    Six bytes of log can supersede an item, and megabytes of log lie between two compactions.
    """

    __slots__ = ("_numbers",)

    def __init__(self, parts: Iterable[tuple[int, int]] = ()) -> None:
        self._numbers = array("q", chain.from_iterable(parts))

    def append(self, part: tuple[int, int]) -> None:
        """Add one."""
        self._numbers.extend(part)

    def extend(self, parts: Iterable[tuple[int, int]]) -> None:
        """Add several."""
        if type(parts) is Parts:
            self._numbers += parts._numbers  # noqa: SLF001 - of this class
        else:
            self._numbers.fromlist([*chain.from_iterable(parts)])  # faster than `extend`

    def __iter__(self) -> Iterator[tuple[int, int]]:
        numbers = iter(self._numbers)
        return zip(numbers, numbers, strict=True)

    def __len__(self) -> int:
        return len(self._numbers) // 2


class Unbooked(chain[tuple[int, int]]):
    """Superseded items, as (index, ordinal), that are too many to enter in the ledger at once.

    Their source must never change again. The ordinal may be 0.
    """


@lazy_attrs.define(eq=False)
class Ledger:
    """The items that entries came to own, and those that were superseded, since the last freeze.

    Written while entries are applied, one append each, and read by the compaction. An item of an
    entry above the last compaction index is live exactly if it is in here and not superseded.
    """

    retained: array[int] = attrs.field(factory=lambda: array("Q"))
    """Entries that own one item each, in order."""
    retained_many: dict[int, int] = attrs.field(factory=dict)
    """Entries that own several items -> how many: the ordinals from 0 on."""
    superseded: array[int] = attrs.field(factory=lambda: array("Q"))
    """Owners of items with ordinal 0 that are superseded, in no order, each at most once."""
    superseded_parts: Parts = attrs.field(factory=Parts)
    """Items with another ordinal that are superseded: (index, ordinal)."""
    named: dict[int, int] = attrs.field(factory=dict)
    """Entries that named their resource and retained something -> the resource's id."""
    deleted: list[int] = attrs.field(factory=list)
    """Resources that were deleted while they may have had items: all of them are dead."""
    restated: dict[int, bytes] = attrs.field(factory=dict)
    """Entries that are kept as another operation -> packed (name, arguments)."""
    unbooked: list[Unbooked] = attrs.field(factory=list)
    """Superseded items that are not listed above yet. A freeze books them all before it ends."""

    def book_some(self, count: int) -> bool:
        """Move up to `count` items out of `unbooked`. Return False if it was empty."""
        if not self.unbooked:
            return False
        items = list(islice(self.unbooked[-1], count))
        self.superseded.extend([index for index, ordinal in items if not ordinal])
        self.superseded_parts.extend([item for item in items if item[1]])
        if len(items) < count:
            self.unbooked.pop()
        return True

    def extend(self, later: Ledger) -> None:
        """Go on with what came behind it."""
        self.retained.extend(later.retained)
        self.retained_many.update(later.retained_many)
        self.superseded.extend(later.superseded)
        self.superseded_parts.extend(later.superseded_parts)
        self.named.update(later.named)
        self.restated.update(later.restated)
        self.deleted += later.deleted
        self.unbooked += later.unbooked


Trim = Callable[[int, str, list[Any], Sequence[int]], tuple[str, list[Any]]]
"""(resource id, name, arguments, live ordinals) -> what of the entry is worth keeping."""


@lazy_attrs.define(eq=False)
class Frozen:
    """The state as of `index`, as far as it differs from the last freeze. Handed over complete."""

    index: int
    """The compaction index S."""
    log_time: int
    ledger: Ledger
    records: dict[RecordKey, bytes | None]
    """Records that are new or changed since the last freeze; None: there is none any more."""
    trim: Trim
    """May be called from another thread."""
    minimize: bool = False
    """Also rewrite files with few dead entries, because a snapshot transfer lacks space."""


@lazy_attrs.define(eq=False)
class Items:
    """Live entries in order of index, as parallel lists of equal length."""

    indexes: Sequence[int]
    times: Sequence[int]
    sessions: Sequence[int]
    resources: Sequence[int]
    operations: Sequence[list[Any]]
    """[name, arguments] each."""
    ordinals: Mapping[int, Sequence[int]]
    """Position -> the ordinals that live, rising; for every position that is not in here, ONE."""


class SnapshotSource(Protocol):
    """A snapshot that is read back. Both raise StorageCorrupt for bytes that do not verify.

    Each step of an iteration is bounded, so that a server can do something else in between.
    """

    def records(self) -> Iterator[tuple[int, int, bytes]]:
        """Yield (kind, id, bytes): the core first, then resources, then sessions; ids rise."""
        ...

    def items(self) -> Iterator[Items]:
        """Yield the live entries, in order of index over all. After `records` is exhausted."""
        ...
