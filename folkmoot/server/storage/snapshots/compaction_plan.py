"""Chooses which snapshot files a compaction rewrites to reclaim the space of dead entries.

Pure: no I/O, no clock, no randomness.

A rewritten file and its copy both occupy the disk until the new snapshot is installed. A compaction
therefore rewrites only as many files as fit, starting with the lowest share of live data. Further
compactions at the same index use the freed space for the remaining files. Even a nearly full disk
can thus be cleaned step by step, however large the snapshot is:

    free 100    [90 of 100 dead] [60 dead] [60 dead] [5 dead]     copies 10 and 40, removes 200
    free 250                 [50 live]     [60 dead] [5 dead]     copies 40, removes 100
"""

from __future__ import annotations

from collections.abc import Sequence, Set
from typing import Protocol

from folkmoot.core.budget.disk import RewriteAllowance
from folkmoot.core.config import StorageConfig

LEAST_DEAD_SHARE = 0.05
"""While disk space is low, a file is worth rewriting if this share of it may be dead."""
_SMALL_FILE_DIVISOR = 4
"""A file is small if its live bytes are below `segment_bytes` divided by this number."""
_MERGE_RUN_MIN = 4
"""Small files are merged only in runs of this length, to avoid copying them at every compaction."""


class Weighed(Protocol):
    """The sizes of an `ItemsFile` that planning needs."""

    @property
    def live_bytes(self) -> int:
        """The estimated size of the live entries."""
        ...

    @property
    def maybe_dead_bytes(self) -> int:
        """The part of `live_bytes` that may turn out to be dead when the file is rewritten."""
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
        """An upper bound on the rewritten size. An underestimate could make every retry fail."""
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
    """Return the positions of the files to rewrite within the space that `allowance` grants.

    With `merges`, runs of small adjacent files are included too. The files at the positions in
    `stale` qualify even if they are fully live. Those in `pinned` cannot be deleted until a reader
    finishes, so they are skipped if disk space is low, or would be after copying the stale ones.
    """
    single_bytes, total_bytes = allowance.single_bytes, allowance.total_bytes
    deficit_bytes = allowance.deficit_bytes
    doubled_bytes = sum(files[at].copy_bytes for at in stale & pinned)
    skipped = pinned if deficit_bytes + doubled_bytes > 0 else frozenset()
    chosen: set[int] = set()
    too_large: list[int] = []
    copied_bytes = 0
    for at in sorted(range(len(files)), key=lambda at: _live_share(files[at])):
        one = files[at]
        if at in skipped or not (
            _is_worth_rewriting(one, config, is_disk_low=deficit_bytes > 0) or at in stale
        ):
            continue
        copy_bytes = one.copy_bytes
        if copy_bytes > (total_bytes - copied_bytes if copied_bytes else single_bytes):
            too_large.append(at)
            continue
        chosen.add(at)
        copied_bytes += copy_bytes
        deficit_bytes -= one.size_bytes - copy_bytes
    if too_large and not chosen and not merges:
        # No file is certain to fit, so try the emptiest. This risk is not taken in a compaction
        # that also copies the log, because that one must succeed.
        one = files[too_large[0]]
        return {too_large[0]} if one.size_bytes * _live_share(one) <= single_bytes else chosen
    more = _with_small_runs(files, config, chosen) if merges and not skipped else chosen
    return more if sum(files[at].copy_bytes for at in more) <= total_bytes else chosen


def _is_worth_rewriting(one: Weighed, config: StorageConfig, *, is_disk_low: bool) -> bool:
    """Whether enough of a file is dead to justify copying the rest."""
    if is_disk_low:
        return one.live_bytes - one.maybe_dead_bytes <= (1.0 - LEAST_DEAD_SHARE) * one.total_bytes
    return one.live_bytes <= (1.0 - config.compaction_dead_share) * one.total_bytes


def _with_small_runs(files: Sequence[Weighed], config: StorageConfig, chosen: Set[int]) -> set[int]:
    plan, run = set(chosen), list[int]()
    for at, one in enumerate(files):
        if at in chosen or one.live_bytes < config.segment_bytes // _SMALL_FILE_DIVISOR:
            run.append(at)
            continue
        if len(run) >= _MERGE_RUN_MIN:
            plan.update(run)
        run = []
    if len(run) >= _MERGE_RUN_MIN - 1:  # the entries copied from the log count as one more file
        plan.update(run)
    return plan


def _live_share(one: Weighed) -> float:
    return one.live_bytes / max(1, one.total_bytes)
