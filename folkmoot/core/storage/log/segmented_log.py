"""The log's segments, and MANIFEST, which says what they are.

What it is: appending, sealing, truncating and trimming, as steps on the disk that a crash leaves
either undone or done. What it is not: no fail-stop, no hard state, no numbers of writes: that is
`LogStore`'s, and so is the order in which all of it happens.

- SEALING: sync the segment; write and sync the next one's header; replace MANIFEST. That
  replacement is the moment. Before it the old segment is the last one, after it the new one is.
- TRUNCATION is sealing earlier: the segment that holds the last surviving batch is sealed at its
  end, a new one is started behind it, and the MANIFEST that says so drops the segments in between
  in the same step. Then their files are removed, newest first (bugs F5), and what was cut off is
  shorn. Nothing is overwritten, so a crash leaves either the log before the truncation, whole, or
  the log after it. The log before it may thus come back, as it was, if the crash comes before the
  MANIFEST: consensus copes with it as with any message that arrives late, because nothing that
  follows has been acknowledged.
- TRIMMING drops the oldest segments, once the snapshot speaks for them; RESTARTING drops
  all of them for a snapshot that goes further. In both MANIFEST alone decides, too.

Who drives it: `LogStore`. Methods that say so are safe in any thread.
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
from folkmoot.core.storage import layout
from folkmoot.core.storage.disk.files import Files, replace_file
from folkmoot.core.storage.disk.memory import MemoryFiles
from folkmoot.core.storage.log.segment import (
    HEADER_BYTES,
    SHORT_BYTES,
    Segment,
    read_batches,
    segment_name,
)
from folkmoot.core.storage.metadata.manifest import Manifest, SegmentEntry, replace_manifest
from folkmoot.core.storage.recovery import start_segment

SMALL_SEGMENTS_MAX = 256
"""So many segments are enough log to keep, however small they are."""
REWRITE_BYTES_MAX = 128 << 10
"""The largest encrypted segment that a start writes again, instead of sealing it."""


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
    """The segments of one directory.

    Invariants:
    - `durable_index <= last_index`; what is at or below `durable_index` survives a power cut;
    - indexes have no gap behind the start point, and terms never fall;
    - the last of `segments` is the active one, all others are sealed and durable in full;
    - `segments` is replaced, never changed in place, so a reader in another thread keeps a whole
      one; and it is replaced before the file of a segment that is dropped goes;
    - `manifest` is what MANIFEST says, durable.
    """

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
        """Put batches behind the log, for the next flush. `state` is the durable one."""
        active, durable = self.active, self.durable_index
        for batch in batches:
            # A hole here would spread to others later (bugs E8).
            assert batch.first_index == active.last_index + 1, (
                f"batch from {batch.first_index} behind index {active.last_index}"
            )
            assert active.last_term <= batch.term <= state.term, (
                f"batch of term {batch.term} behind term {active.last_term}, "
                f"the hard state is {state}"
            )
            if active.staged_end + active.overhead_bytes + len(batch.data) > active.capacity:
                self._make_room(len(batch.data))
                active, durable = self.active, self.durable_index
            active.stage(batch, durable)

    def flush(self) -> None:
        """Write what was appended."""
        size_bytes = self.active.flush(self._files)
        if size_bytes:
            self._dirty = True
            self._counters.log_writes += 1
            self._counters.bytes_written += size_bytes

    def sync(self) -> None:
        """Make everything that was flushed durable, by at most one fdatasync."""
        index = self.active.last_index
        self._sync_active()
        # Only what was written before this sync, and only because it succeeded (bugs F9).
        self.durable_index = index

    @property
    def wants_mark(self) -> bool:
        """Say whether `mark` has something to do."""
        return bool(self.active.firsts) and not (self.active.marked or self._dirty)

    def mark(self) -> None:
        """Note behind the last record that it is durable. The note may get lost."""
        if self.wants_mark:
            self.active.mark(self._files)

    def _sync_active(self) -> None:
        if self._dirty:
            self._files.sync(self.active.name)
            self._counters.log_syncs += 1
            self._dirty = False

    def _make_room(self, batch_bytes: int) -> None:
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
        """Seal the active segment where it is, unless it is empty.

        After a routine roll, the next segment will probably end as early. It then gets less than
        `segment_bytes`, because writing zeros would be most of the cost of a small compaction.
        """
        if self.active.firsts:
            short_bytes = max(3 * self.active.end, SHORT_BYTES, self.next.allocated_bytes)
            self._seal(min(short_bytes, self._config.segment_bytes) if is_routine else None)

    @property
    def can_rewrite_active(self) -> bool:
        """Whether the active segment is so small that `rewrite_active` is better than `renew`."""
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
        replace_file(files, new.name, draft.read(new.name), layout.NEW_SEGMENT, new.capacity)
        self._use([*self.segments[:-1], new])

    def renew(self) -> None:
        """Go on in a new segment, which takes the place of the active one if that is empty."""
        old = self.active
        if old.firsts:
            self.roll()
        else:
            self._start_segment(self.manifest, self.segments[:-1], None)
            self._remove([old])

    def truncate_after(self, index: int) -> None:
        """Cut everything above `index`, which must end a batch."""
        self.flush()
        if index >= self.last_index:
            return
        compaction = self.manifest.compaction
        assert index >= compaction.index, f"cut at {index}, compacted to {compaction}"
        # What is cut may have been acknowledged as durable: never again (bugs B7).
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
            self._shear(keep[-1])
        self._counters.truncations += 1

    def trim(self, index: int) -> list[Segment]:
        """Drop the segments that end at or before `index`. Their files are the caller's now."""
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
        """Drop everything, and go on behind the start point of `manifest`, which says why."""
        dropped = self.segments
        self._dirty = False
        self._start_segment(manifest, (), None)
        self.durable_index = manifest.start.index
        self._remove(dropped)

    def replace_manifest(self, replacement: Manifest) -> None:
        """Make MANIFEST say something else."""
        replace_manifest(self._files, replacement)
        self.manifest = replacement

    def _seal(self, capacity: int | None) -> None:
        """Make the active segment durable in full, which is what sealed means; start the next."""
        self._sync_active()
        self.durable_index = self.last_index
        old = self.active
        self._start_segment(self.manifest, self.segments, capacity)
        self._shear(old)

    def _start_segment(
        self, manifest: Manifest, keep: Sequence[Segment], capacity: int | None
    ) -> None:
        """Make `keep`, all sealed, and a new segment the log. `manifest` says all the rest.

        A `capacity` of None means `segment_bytes`.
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
            self._files.sync_dir(layout.LOG_DIR)

    def _shear(self, sealed: Segment) -> None:
        """Give the space behind a sealed segment's end back, and its handle."""
        self._files.truncate(sealed.name, sealed.end)
        self._files.release(sealed.name)

    # -- looking at the segments -----------------------------------------------------------------

    def boundary_from(self, index: int) -> int | None:
        """Return the end of the first sealed segment that ends at or behind `index`, if any.

        Safe in any thread.
        """
        segments = self.segments[:-1]
        at = bisect_left(segments, index, key=_last_index)
        return segments[at].last_index if at < len(segments) else None

    def stale_index(self) -> int:
        """Return where the last segment ends that lacks the current key, or 0. In any thread."""
        key_id = self._files.keyring.current_id
        ends = (one.last_index for one in self.segments if one.cipher.key_id != key_id)
        return max(ends, default=0)

    def trim_target(self, keep_bytes: int, keep_bytes_max: int, needed: int | None) -> int | None:
        """Return up to where `trim` may go, or None where that is nowhere.

        At least `keep_bytes` of log stay, and what a follower at `needed` needs (None: there is
        none), but of that no more than `keep_bytes_max`. Safe in any thread.

        A small segment counts for more than it has: each backup may seal one, and they cost time.
        A stale one stays only for a follower that needs it.
        """
        manifest, kept_bytes, least_bytes = (
            self.manifest,
            0,
            min(keep_bytes, keep_bytes_max) // SMALL_SEGMENTS_MAX,
        )
        stale_index = self.stale_index()
        for one in reversed(self.segments):
            boundary = one.first_index - 1
            kept_bytes += max(one.end, least_bytes)
            if boundary <= manifest.start.index:
                return None
            may_go = kept_bytes >= keep_bytes or boundary <= stale_index
            is_enough = may_go and (needed is None or boundary <= needed)
            if boundary <= manifest.compaction.index and (
                is_enough or kept_bytes >= keep_bytes_max
            ):
                return boundary
        return None


def _last_index(segment: Segment) -> int:
    return segment.last_index


_STEP_BYTES = 1 << 20
"""One step of preallocating: some milliseconds between two commits."""


class NextSegment:
    """The file that will be the next segment: made in small steps, before it is needed.

    So sealing need not wait for zeros to be written. MANIFEST does not list it yet, and a crash
    leaves a file that recovery removes.

    - `allocated_bytes` zeros of it are allocated and durable; at 0 there is no file yet.
    """

    __slots__ = ("_files", "_target", "allocated_bytes", "is_wanted", "segment_id")

    def __init__(self, files: Files, segment_id: int, size_bytes: int) -> None:
        self._files = files
        self._target = size_bytes
        self.segment_id = segment_id
        self.allocated_bytes = 0
        self.is_wanted = True
        """Whether `step` has work. Once the disk was full, the rest is left to the seal."""

    @property
    def is_ready(self) -> bool:
        """Say whether all of it is allocated."""
        return self.allocated_bytes >= self._target

    def step(self) -> None:
        """Allocate some more, up to the size of a segment. A full disk removes the file again."""
        name = segment_name(self.segment_id)
        try:
            self._allocate(name)
        except StorageFull:
            self.allocated_bytes, self.is_wanted = 0, False
            if name.rpartition("/")[2] in self._files.list(layout.LOG_DIR):
                self._files.unlink(name)
        else:
            self.is_wanted = not self.is_ready

    def _allocate(self, name: str) -> None:
        if not self.allocated_bytes:
            self._files.create(name)
            self._files.sync_dir(layout.LOG_DIR)
        if not self.is_ready:
            size_bytes = min(self.allocated_bytes + _STEP_BYTES, self._target)
            self._files.extend(name, size_bytes)
            self._files.sync(name)
            self.allocated_bytes = size_bytes

    def advance(self) -> None:
        """It has become a segment: go on to the one behind it."""
        self.segment_id += 1
        self.allocated_bytes, self.is_wanted = 0, True
