"""The log as a sequence of segments: appending, sealing, truncating and trimming.

Each change to the list of segments is committed by one atomic replacement of the manifest, so a
crash leaves either the old log or the new one:
- Sealing syncs the active segment, writes and syncs the next segment's header, and then replaces
  the manifest.
- Truncation seals a segment after the last surviving batch and starts a new one. The same manifest
  drops all segments in between. Their files are then deleted, newest first (bug F5), and the sealed
  file is shortened. A crash before the manifest is replaced brings back the whole untruncated log.
  That is safe, because no later write has been acknowledged.
- Trimming drops the oldest segments once the snapshot covers them.
- Restarting drops all segments in favour of a snapshot from another member.

`LogStore` orders these operations and handles their failures. A method is thread-safe only if its
docstring says so.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.config import StorageConfig
from folkmoot.core.errors import StorageFull
from folkmoot.core.protocol.batch import Batch
from folkmoot.core.protocol.log_write import HardState, LogPoint
from folkmoot.runtime import data_layout
from folkmoot.server.storage.disk.files import Files, replace_file
from folkmoot.server.storage.disk.memory import MemoryFiles
from folkmoot.server.storage.log.segment import (
    HEADER_BYTES,
    SHORT_BYTES,
    Segment,
    read_batches,
    segment_name,
)
from folkmoot.server.storage.metadata.manifest import Manifest, SegmentEntry, replace_manifest
from folkmoot.server.storage.recovery import start_segment

SMALL_SEGMENTS_MAX = 256
"""This many segments satisfy the log retention setting, however small they are."""
REWRITE_BYTES_MAX = 128 << 10
"""The largest encrypted active segment that is rewritten at startup instead of being sealed."""


@lazy_attrs.define
class Counters:
    """Counts of the storage's work since it was opened, for measurements and status."""

    log_syncs: int = 0
    hard_state_changes: int = 0
    log_writes: int = 0
    bytes_written: int = 0
    segments_started: int = 0
    truncations: int = 0
    compactions: int = 0


class SegmentedLog:
    """The log segments of one data directory.

    Invariants:
    - `durable_index <= last_index`, and entries up to `durable_index` survive a power cut.
    - Indexes are consecutive after `manifest.start`, and terms never decrease.
    - The last of `segments` is active. All others are sealed and fully durable.
    - `segments` is replaced rather than mutated, so readers in other threads see a consistent list.
      It is replaced before the file of a dropped segment is deleted.
    - `manifest` equals the durable contents of the MANIFEST file.
    """

    _expired_index = 0

    def __init__(
        self,
        files: Files,
        config: StorageConfig,
        manifest: Manifest,
        segments: list[Segment],
        counters: Counters,
    ) -> None:
        self.manifest = manifest
        self._use(segments)
        self.durable_index = self.active.last_index
        """Highest index that survives a power cut."""
        self.next = NextSegment(
            files, max(one.segment_id for one in segments) + 1, config.segment_bytes
        )
        self._files = files
        self._config = config
        self._counters = counters
        self._dirty = False

    def _use(self, segments: list[Segment]) -> None:
        self.segments = segments
        self.active = segments[-1]
        """The segment that is appended to."""

    @property
    def last_index(self) -> int:
        """Index of the last entry, durable or not."""
        return self.active.last_index

    @property
    def last_point(self) -> LogPoint:
        """The last entry, which may precede the active segment or the retained log."""
        points = (one.point for one in reversed(self.segments) if one.firsts)
        return next(points, self.manifest.start)

    # -- appending -----------------------------------------------------------------------------

    def append(self, batches: Sequence[Batch], state: HardState) -> None:
        """Stage batches for the next `flush`. `state` is the durable term and vote."""
        for batch in batches:
            active = self.active
            # A gap in this log would later be replicated to other members (bug E8).
            assert batch.first_index == active.last_index + 1, (
                f"batch from {batch.first_index} does not follow index {active.last_index}"
            )
            assert active.last_term <= batch.term <= state.term, (
                f"batch of term {batch.term} after term {active.last_term}, "
                f"the hard state is {state}"
            )
            if active.staged_end + active.overhead_bytes + len(batch.data) > active.capacity:
                self._ensure_capacity(len(batch.data))
            self.active.stage(batch, self.durable_index)

    def flush(self) -> None:
        """Write the staged batches, without syncing them."""
        size_bytes = self.active.flush(self._files)
        if size_bytes:
            self._dirty = True
            self._counters.log_writes += 1
            self._counters.bytes_written += size_bytes

    def sync(self) -> None:
        """Make everything that was flushed durable, by at most one fdatasync."""
        index = self.active.last_index
        self._sync_active()
        # Advance only after a successful sync, and only over entries written before it (bug F9).
        self.durable_index = index

    @property
    def wants_mark(self) -> bool:
        """Whether the active segment's last batch is synced but has no durability mark yet."""
        return bool(self.active.firsts) and not (self.active.marked or self._dirty)

    def mark(self) -> None:
        """Write a durability mark after the last record if one is due. The mark is not synced."""
        if self.wants_mark:
            self.active.mark(self._files)

    def _sync_active(self) -> None:
        if self._dirty:
            self._files.sync(self.active.name)
            self._counters.log_syncs += 1
            self._dirty = False

    def _ensure_capacity(self, batch_bytes: int) -> None:
        """Seal the active segment and start the next; or enlarge it, if it is empty."""
        self.flush()
        needed = HEADER_BYTES + self.active.overhead_bytes + batch_bytes
        if self.active.firsts:
            self._seal(max(needed, self._config.segment_bytes))
        else:
            self._files.extend(self.active.name, needed)
            self.active.capacity = needed

    # -- sealing, truncating, trimming -----------------------------------------------------------

    def roll(self, *, is_routine: bool = False) -> None:
        """Seal the active segment now and start a new one, unless the active one is empty.

        After a routine roll, the next segment will probably be sealed early too. It may then get
        less than `segment_bytes`, because preallocation would dominate the cost of a small
        compaction.
        """
        if self.active.firsts:
            short_bytes = max(3 * self.active.end, SHORT_BYTES, self.next.allocated_bytes)
            self._seal(min(short_bytes, self._config.segment_bytes) if is_routine else None)

    @property
    def can_rewrite_active(self) -> bool:
        """Whether the active segment has the current key and is small enough to rewrite."""
        active = self.active
        is_small = active.end <= min(REWRITE_BYTES_MAX, self._config.segment_bytes // 4)
        return is_small and active.cipher.key_id == self._files.keyring.current_id

    def rewrite_active(self) -> None:
        """Encrypt the recovered active segment again, with a new salt, so that it can be continued.

        Otherwise every start would add a file. One rename replaces the segment, and MANIFEST does
        not change. No other thread may read the log meanwhile.
        """
        files, old = self._files, self.active
        entry = old.entry(sealed=False)
        new = Segment(entry, *old.link, old.last_term, *old.owner, old.capacity, files.keyring)
        for batch in read_batches(files, [old], old.first_index, old.end):
            new.stage(batch, batch.first_index - 1)
        draft = MemoryFiles({new.name: new.header})
        new.flush(draft)
        if old.marked:
            new.mark(draft)
        replace_file(files, new.name, draft.read(new.name), data_layout.NEW_SEGMENT, new.capacity)
        self._use([*self.segments[:-1], new])

    def renew(self) -> None:
        """Start a new segment. The active one is sealed, or deleted if it is empty."""
        old = self.active
        if old.firsts:
            self.roll()
        else:
            self._start_segment(self.manifest, self.segments[:-1], None)
            self._remove([old])

    def truncate_after(self, index: int) -> None:
        """Remove all entries after `index`, which must be the last index of a batch."""
        self.flush()
        if index >= self.last_index:
            return
        compaction = self.manifest.compaction
        assert index >= compaction.index, f"cut at {index}, compacted to {compaction}"
        # New entries will reuse the truncated indexes, and must not count as durable (bug B7).
        self.durable_index = min(self.durable_index, index)
        keep = [one for one in self.segments if one.firsts and one.first_index <= index]
        dropped = self.segments[len(keep) :]
        if keep and keep[-1].last_index > index:
            keep[-1] = keep[-1].cut_after(self._files, index)
        end = keep[-1].last_index if keep else self.manifest.start.index
        assert end == index, f"cut at {index}, where the log would end at {end}"
        if self.active not in dropped:
            self._sync_active()
        self._dirty = False
        self._start_segment(self.manifest, keep, None)
        self._remove(dropped)
        if keep:
            self._shrink_sealed(keep[-1])
        self._counters.truncations += 1

    def trim(self, index: int) -> list[Segment]:
        """Drop and return sealed segments that end by `index`. The caller deletes their files."""
        compaction = self.manifest.compaction
        assert index <= compaction.index, f"trim to {index}, compacted to {compaction}"
        dropped = [one for one in self.segments[:-1] if one.last_index <= index]
        if dropped:
            self.replace_manifest(
                attrs.evolve(
                    self.manifest,
                    start=dropped[-1].point,
                    segments=self.manifest.segments[len(dropped) :],
                )
            )
            self._use(self.segments[len(dropped) :])
        return dropped

    def restart(self, manifest: Manifest) -> None:
        """Install `manifest`, and replace the whole log with an empty one after its `start`."""
        dropped = self.segments
        self._dirty = False
        self._start_segment(manifest, (), None)
        self.durable_index = manifest.start.index
        self._remove(dropped)

    def replace_manifest(self, replacement: Manifest) -> None:
        """Replace the manifest atomically and durably."""
        replace_manifest(self._files, replacement)
        self.manifest = replacement

    def _seal(self, capacity: int | None) -> None:
        """Sync and seal the active segment, and start the next one."""
        self._sync_active()
        self.durable_index = self.last_index
        old = self.active
        self._start_segment(self.manifest, self.segments, capacity)
        self._shrink_sealed(old)

    def _start_segment(
        self, manifest: Manifest, keep: Sequence[Segment], capacity: int | None
    ) -> None:
        """Commit a log that consists of the segments `keep`, sealed, and a new active segment.

        The other fields of the new manifest come from `manifest`. A `capacity` of None means
        `segment_bytes`.
        """
        previous = keep[-1] if keep else None
        before = previous.point if previous else manifest.start
        entry = SegmentEntry(self.next.segment_id, before.index + 1)
        allocated = bool(self.next.allocated_bytes)
        new = Segment(
            entry,
            previous.segment_id if previous else 0,
            previous.chain if previous else 0,
            before.term,
            manifest.directory_id,
            manifest.node_id,
            capacity or self._config.segment_bytes,
            self._files.keyring,
        )
        start_segment(self._files, new, allocated=allocated)
        sealed = tuple(one.entry(sealed=True) for one in keep)
        self.replace_manifest(attrs.evolve(manifest, segments=(*sealed, entry)))
        self._use([*keep, new])
        self.next.advance()
        self._counters.segments_started += 1

    def _remove(self, dropped: Sequence[Segment]) -> None:
        """Remove the files of segments that were dropped from the log's end, newest first."""
        for one in reversed(dropped):
            self._files.unlink(one.name)
        if dropped:
            self._files.sync_dir(data_layout.LOG_DIR)

    def _shrink_sealed(self, sealed: Segment) -> None:
        """Free the space after a sealed segment's last record, and close its file."""
        self._files.truncate(sealed.name, sealed.end)
        self._files.release(sealed.name)

    # -- queries ---------------------------------------------------------------------------------

    def boundary_from(self, index: int) -> int | None:
        """Return the last index of the first sealed segment that ends at or after `index`.

        Returns None if there is no such segment. Safe in any thread.
        """
        segments = self.segments[:-1]
        at = bisect_left(segments, index, key=_last_index)
        return segments[at].last_index if at < len(segments) else None

    def stale_index(self) -> int:
        """Return the last index in segments without the current key, or 0. Safe in any thread."""
        key_id = self._files.keyring.current_id
        ends = (one.last_index for one in self.segments if one.cipher.key_id != key_id)
        return max(ends, default=0)

    def expire(self, log_time: int) -> None:
        """Stop retaining the segments that end before `log_time`. Safe in any thread."""
        ends = (one.last_index for one in self.segments[:-1] if one.last_log_time < log_time)
        self._expired_index = max(ends, default=0)

    def trim_target(self, keep_bytes: int, keep_bytes_max: int, needed: int | None) -> int | None:
        """Return the highest index to pass to `trim`, or None if no segment can be dropped.

        The log retains `keep_bytes`, and the entries after `needed` for a lagging follower, if
        there is one. Both are limited to about `keep_bytes_max`. Entries after the snapshot are
        always retained. Safe in any thread.

        Small segments are counted at a minimum size, because every backup may seal one and each
        costs time. `keep_bytes` does not retain segments that have expired or lack the current key.
        """
        manifest, kept_bytes, min_bytes = (
            self.manifest,
            0,
            min(keep_bytes, keep_bytes_max) // SMALL_SEGMENTS_MAX,
        )
        stale_index = max(self.stale_index(), self._expired_index)
        for one in reversed(self.segments):
            boundary = one.first_index - 1
            kept_bytes += max(one.end, min_bytes)
            if boundary <= manifest.start.index:
                return None
            may_drop = kept_bytes >= keep_bytes or boundary <= stale_index
            is_enough = may_drop and (needed is None or boundary <= needed)
            if boundary <= manifest.compaction.index and (
                is_enough or kept_bytes >= keep_bytes_max
            ):
                return boundary
        return None


def _last_index(segment: Segment) -> int:
    return segment.last_index


_STEP_BYTES = 1 << 20
"""The bytes preallocated in one step, which takes a few milliseconds between two commits."""


class NextSegment:
    """Preallocates the next segment in small steps, so that sealing need not wait for that.

    The manifest does not list the file yet, so recovery removes it after a crash.

    - The file has `allocated_bytes` durable zeros. If that is 0, the file does not exist.
    """

    __slots__ = ("_files", "_target", "allocated_bytes", "is_wanted", "segment_id")

    def __init__(self, files: Files, segment_id: int, size_bytes: int) -> None:
        self._files = files
        self._target = size_bytes
        self.segment_id = segment_id
        self.allocated_bytes = 0
        self.is_wanted = True
        """Whether `step` has work to do. If the disk fills up, allocation is left to sealing."""

    @property
    def is_ready(self) -> bool:
        """Whether the file has reached its full size."""
        return self.allocated_bytes >= self._target

    def step(self) -> None:
        """Preallocate the next part of the file. If the disk is full, delete the file instead."""
        name = segment_name(self.segment_id)
        try:
            self._allocate(name)
        except StorageFull:
            self.allocated_bytes, self.is_wanted = 0, False
            if name.rpartition("/")[2] in self._files.list(data_layout.LOG_DIR):
                self._files.unlink(name)
        else:
            self.is_wanted = not self.is_ready

    def _allocate(self, name: str) -> None:
        if not self.allocated_bytes:
            self._files.create(name)
            self._files.sync_dir(data_layout.LOG_DIR)
        if not self.is_ready:
            size_bytes = min(self.allocated_bytes + _STEP_BYTES, self._target)
            self._files.extend(name, size_bytes)
            self._files.sync(name)
            self.allocated_bytes = size_bytes

    def advance(self) -> None:
        """Move on to the next ID, now that this file has become the active segment."""
        self.segment_id += 1
        self.allocated_bytes, self.is_wanted = 0, True
