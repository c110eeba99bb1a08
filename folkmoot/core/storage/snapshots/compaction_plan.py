"""The choice of snapshot files to rewrite, so that what is dead in them becomes room.

Pure: no I/O, no clock, no randomness.

What is rewritten is on the disk twice until the new snapshot is installed. So one compaction takes
on no more than there is room for, the emptiest files first; those that are left are rewritten with
the room that this has made, at the same compaction index. On a disk that is nearly full what is
deleted thus becomes room step by step, however large the snapshot is:

    free 100    [90 of 100 dead] [60 dead] [60 dead] [5 dead]     copies 10 and 40, removes 200
    free 250                 [50 live]     [60 dead] [5 dead]     copies 40, removes 100

Who drives it: `compaction` asks what to rewrite, `LogStore` whether there is more to do.
"""

from __future__ import annotations

from collections.abc import Sequence, Set
from typing import Protocol

from folkmoot.core.budget.disk import RewriteAllowance
from folkmoot.core.config import StorageConfig

LEAST_DEAD_SHARE = 0.05
"""While the disk is low, files with this much dead weight are rewritten, if no others are left."""
_SMALL_PART = 4
"""A file is small below this part of a segment ..."""
_SMALL_RUN = 4
"""... and so many small neighbours are merged, so that an entry is not copied every time."""


class Weighed(Protocol):
    """The part of an items file (`ItemsFile`) that the plan looks at."""

    @property
    def live_bytes(self) -> int:
        """Bytes of the living entries."""
        ...

    @property
    def maybe_dead_bytes(self) -> int:
        """So many of these may be dead all the same: only rewriting tells."""
        ...

    @property
    def total_bytes(self) -> int:
        """Bytes of all entries."""
        ...

    @property
    def size_bytes(self) -> int:
        """Bytes of the file."""
        ...

    @property
    def copy_bytes(self) -> int:
        """The most that it takes once it is rewritten. A plan that does not fit fails for ever."""
        ...


def to_rewrite(
    files: Sequence[Weighed],
    config: StorageConfig,
    allowance: RewriteAllowance,
    *,
    merges: bool,
    stale: Set[int] = frozenset(),
    pinned: Set[int] = frozenset(),
) -> set[int]:
    """Return the positions of the files to be rewritten, as far as there is room for them.

    `merges`: also runs of small neighbours, which are to become one file. The files at
    `stale` lack the current key, and are rewritten however much of them lives. Those at `pinned`
    stay on the disk until a reader is done, so on a low disk a copy of them would only take room.
    """
    single_bytes, total_bytes = allowance.single_bytes, allowance.total_bytes
    lacking_bytes = allowance.deficit_bytes
    spared = pinned if lacking_bytes > 0 else frozenset()
    chosen: set[int] = set()
    too_large: list[int] = []
    copied_bytes = 0
    for at in sorted(range(len(files)), key=lambda at: _live_share(files[at])):
        one = files[at]
        if at in spared or not (_pays(one, config, is_disk_low=lacking_bytes > 0) or at in stale):
            continue
        copy_bytes = one.copy_bytes
        if copy_bytes > (total_bytes - copied_bytes if copied_bytes else single_bytes):
            too_large.append(at)
            continue
        chosen.add(at)
        copied_bytes += copy_bytes
        lacking_bytes -= one.size_bytes - copy_bytes
    if too_large and not chosen and not merges:
        # None is sure to fit, so try the emptiest. Not together with the log: that must not fail.
        one = files[too_large[0]]
        return {too_large[0]} if one.size_bytes * _live_share(one) <= single_bytes else chosen
    more = _with_small_runs(files, config, chosen) if merges and not spared else chosen
    return more if sum(files[at].copy_bytes for at in more) <= total_bytes else chosen


def _pays(one: Weighed, config: StorageConfig, *, is_disk_low: bool) -> bool:
    """Say whether so much of a file is dead that it is worth copying the rest."""
    if is_disk_low:
        return one.live_bytes - one.maybe_dead_bytes <= (1.0 - LEAST_DEAD_SHARE) * one.total_bytes
    return one.live_bytes <= (1.0 - config.compaction_dead_share) * one.total_bytes


def _with_small_runs(files: Sequence[Weighed], config: StorageConfig, chosen: Set[int]) -> set[int]:
    plan, run = set(chosen), list[int]()
    for at, one in enumerate(files):
        if at in chosen or one.live_bytes < config.segment_bytes // _SMALL_PART:
            run.append(at)
            continue
        if len(run) >= _SMALL_RUN:
            plan.update(run)
        run = []
    if len(run) >= _SMALL_RUN - 1:  # the log's part comes behind it
        plan.update(run)
    return plan


def _live_share(one: Weighed) -> float:
    return one.live_bytes / max(1, one.total_bytes)
