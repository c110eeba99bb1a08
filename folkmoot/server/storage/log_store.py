"""One member's stable storage (Raft dissertation, §3.8): term and vote, log, and snapshot.

`LogStore` is synchronous and does not interpret entries. In a server, `StorageWriter` and the
housekeeper call it from their threads, under these rules:
- Only one thread at a time may change the log or the manifest (`write`, `sync`, `prepare`, `mark`,
  `roll`, `install`, `trim`).
- One thread, which may be a different one, uses `compact` and its steps, `sweep`, `archive` and
  `incoming`.
- Any thread may call `read`, `batches`, and the methods that are documented as safe.

Crash safety depends on this order of disk operations:

    hard state (both slots, synced)  ->  batches (written)  ->  sync of the segment  ->  durable

A term is thus durable before any of its entries is written (bug A2). A group of writes stores only
its last hard state, before all of its batches. That is safe because none of the group has been
acknowledged yet, and the hard state only moves forward.

After a failed write or sync, the store refuses further operations (see `FailStop`). The server
stops, and recovery at the next start determines which data reached the disk.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from types import TracebackType

import attrs

from folkmoot.core.budget.disk import DiskSpace, DiskUsage
from folkmoot.core.config import StorageConfig
from folkmoot.core.diagnostics.status import StoreStatus
from folkmoot.core.errors import StorageError
from folkmoot.core.protocol.applied_record import AppliedRecord
from folkmoot.core.protocol.batch import FLAG_UNSETTLED, Batch, Group, Kind, encode_batch
from folkmoot.core.protocol.fault_record import Fault
from folkmoot.core.protocol.identity import Identity
from folkmoot.core.protocol.log_write import HardState, LogPoint, Write
from folkmoot.core.protocol.snapshot_data import Frozen
from folkmoot.server.storage.backups.rescue_folder import RescueFolder
from folkmoot.server.storage.damage import COMPACTION, Damage
from folkmoot.server.storage.disk.files import Files, without_sync
from folkmoot.server.storage.log.segment import Segment, read_batches
from folkmoot.server.storage.log.segmented_log import Counters, SegmentedLog
from folkmoot.server.storage.log.tail_marker import SKIPPED_INDEXES, TailMarker
from folkmoot.server.storage.metadata.applied_file import AppliedFile
from folkmoot.server.storage.metadata.known_faults import (
    read_known_faults,
    renew_known_faults,
    write_known_faults,
)
from folkmoot.server.storage.metadata.manifest import is_outdated
from folkmoot.server.storage.metadata.outcomes_file import OutcomesFile
from folkmoot.server.storage.recovery import Recovered, open_directory
from folkmoot.server.storage.snapshots.archive import Archive
from folkmoot.server.storage.snapshots.compaction import Compaction, merged
from folkmoot.server.storage.snapshots.compaction_plan import to_rewrite
from folkmoot.server.storage.snapshots.incoming_snapshot import Incoming
from folkmoot.server.storage.snapshots.snapshot_file import SpaceCheck
from folkmoot.server.storage.snapshots.snapshot_store import SnapshotStore
from folkmoot.server.storage.snapshots.stored_snapshot import file_names

__all__ = ["HardState", "LogStore", "Recovered", "Write"]

_BULK_BYTES = 1 << 20


class LogStore:
    """One member's durable log, hard state and snapshot.

    Invariants:
    - No entry's term exceeds the durable term in the hard state.
    - There is no gap between snapshot and log. The compaction index is either the index before the
      log's first entry or the last index of a sealed segment. Both change only through an atomic
      replacement of the manifest.
    """

    def __init__(self, files: Files, config: StorageConfig, identity: Identity | None) -> None:
        """Use `LogStore.open`."""
        opened = open_directory(files, config, identity)
        self._files = files
        self._config = config
        self._hard_state = opened.hard_state
        self.counters = Counters()
        self._log = SegmentedLog(files, config, opened.manifest, opened.segments, self.counters)
        self._trimmed: list[Segment] = []
        self.snapshot = SnapshotStore(files, opened.manifest)
        self.damage = Damage(files.describe(""))
        self.incoming = Incoming(files, self.compaction.index)
        # Otherwise a partly received snapshot could leave the log without space at every start.
        if not self.space().has_log_room:
            self.incoming.discard()
        self._guard = FailStop()
        self._written_number = 0
        self.recovered = opened.recovered
        self.known_faults = read_known_faults(files)
        """The state machine calls that an operator has quarantined."""
        self.tail_marker = TailMarker(files)
        self._applied_file = AppliedFile(files)
        self.applied = self._applied_file.read(self.identity)
        """How far the previous server is known to have applied the log."""
        self.outcomes = OutcomesFile(files)
        self._rescue = RescueFolder(files, config)
        self.needs_migration = is_outdated(files)
        """Whether the directory has an earlier format. The first write migrates it, so a start that
        fails before then leaves it usable by the release that wrote it.
        """
        self._needs_renewal = bool(files.keyring.keys)
        if not self.needs_migration:
            self._renew_if_it_fits(may_rewrite=True)

    def migrate(self) -> None:
        """Upgrade the manifest's format, to lock out releases that would misread new entries."""
        self._log.replace_manifest(self._log.manifest)
        self._renew_if_it_fits()
        self.needs_migration = False

    def _renew_if_it_fits(self, *, may_rewrite: bool = False) -> None:
        """Renew the encryption salt if needed. On a full disk, leave that to the first append.

        Deferring it lets the server start.
        """
        if self._needs_renewal and self.space().can_seal(self._log.next.allocated_bytes):
            self._renew_encryption(may_rewrite=may_rewrite)

    def _renew_encryption(self, *, may_rewrite: bool = False) -> None:
        """Continue with a new salt. Records lost in a crash may have used the next nonces."""
        if may_rewrite and self._log.can_rewrite_active:
            self._log.rewrite_active()
        else:
            self._log.renew()
        renew_known_faults(self._files)
        self._needs_renewal = False

    @classmethod
    def open(cls, files: Files, config: StorageConfig, identity: Identity | None) -> LogStore:
        """Lock the directory, and recover its log or create one. Creation requires `identity`.

        Raises DirectoryLocked, KeyMissing, StorageFull, StorageCorrupt (the corrupt data is left as
        it is), or StorageError if the directory belongs to another node. On failure the lock is
        released.
        """
        files.lock()
        try:
            return cls(files if config.fsync else without_sync(files), config, identity)
        except BaseException:
            with contextlib.suppress(StorageError):
                files.close()
            raise

    def remove_known_fault(self, fault: Fault) -> None:
        """Durably remove `fault` from the quarantined calls, if it is among them."""
        left = [one for one in self.known_faults if one != fault]
        if left != self.known_faults:
            write_known_faults(self._files, left)
            self.known_faults = left

    def record_applied(self, record: AppliedRecord, *, durably: bool) -> None:
        """Store the record for the next start. A StorageError here leaves the log usable."""
        self._applied_file.write(record, self.identity)
        if durably:
            self._applied_file.sync()

    def keep_for_rescue(self, fault_indexes: Collection[int], committed: int) -> None:
        """Update the rescue folder. A StorageError here leaves the log usable."""
        self._rescue.keep_faults(self._log.manifest, fault_indexes, committed)

    def keep_past(self, *, is_wanted: bool) -> None:
        """Start keeping restore points for earlier states, or delete them if not `is_wanted`.

        A StorageError here leaves the log usable.
        """
        self._rescue.keep_past(self._log.manifest, is_wanted=is_wanted)
        self.shrink_past()

    def expire_past(self, log_time: int) -> None:
        """Stop keeping the compacted log and the states from before `log_time`.

        A StorageError here leaves the log usable.
        """
        self._log.expire(log_time)
        self._rescue.expire_past(self._log.manifest, log_time)

    def shrink_past(self) -> None:
        """Drop the oldest restore points until the disk has spare space again, or none is left.

        A StorageError here leaves the log usable.
        """
        bytes_max = self.usage().past_allowance(self._config, self._rescue.past_bytes)
        self._rescue.shrink_past(self._log.manifest, bytes_max)

    def extend_past(self, index: int) -> None:
        """Preserve the log up to `index` in the rescue folder, before a compaction replaces it.

        The past is dropped instead if it would lack the current encryption key. A StorageError here
        leaves the log usable.
        """
        is_stale = bool(self.snapshot.stale()) or self._log.stale_index() > self.compaction.index
        usage = self.usage()
        bytes_max = usage.past_allowance(
            self._config, self._rescue.past_bytes + usage.uncompacted_bytes
        )
        self._rescue.extend_past(self._log.manifest, index, 0 if is_stale else bytes_max)

    @property
    def identity(self) -> Identity:
        """The member and cluster that this directory belongs to."""
        return self._log.manifest.identity

    def adopt(self, identity: Identity) -> None:
        """Durably store the cluster ID and bootstrap state from `identity`."""
        with self._guard:
            now = attrs.evolve(
                self._log.manifest,
                bootstrap=identity.bootstrap,
                cluster_id=identity.cluster_id,
                is_founded=identity.is_founded,
            )
            self._log.replace_manifest(now)

    @property
    def hard_state(self) -> HardState:
        """The durable term and vote."""
        return self._hard_state.state

    @property
    def last_index(self) -> int:
        """Index of the last entry that was written, durable or not."""
        return self._log.active.last_index

    @property
    def last_term(self) -> int:
        """The term of the last entry, or 0 if there is none."""
        return self._log.active.last_term

    @property
    def durable_index(self) -> int:
        """Highest index that survives a power cut."""
        return self._log.durable_index

    @property
    def start(self) -> LogPoint:
        """The position just before the first entry that is still in the log."""
        return self._log.manifest.start

    @property
    def compaction(self) -> LogPoint:
        """The last entry that the snapshot covers. Its index is 0 if there is no snapshot."""
        return self._log.manifest.compaction

    @property
    def epoch(self) -> int:
        """How often the cluster's state was restored from a backup."""
        return self._log.manifest.epoch

    @property
    def size_bytes(self) -> int:
        """The log's size on disk, excluding preallocated space."""
        return sum(one.end for one in self._log.segments)

    def write(self, writes: Sequence[Write]) -> None:
        """Perform a group of writes in order. The hard state is synced, but batches need `sync`.

        After a StorageFull or StorageError, none of the group may be acknowledged, and the store is
        unusable.
        """
        with self._guard:
            self._write(writes)

    def commit(self, writes: Sequence[Write]) -> int:
        """Write a group and make it durable: `write` and `sync` in one."""
        with self._guard:
            self._write(writes)
            self._log.sync()
            return self._written_number

    def write_tail(self, writes: Sequence[Write]) -> int:
        """Write a group that will be acknowledged without a sync; return its highest number."""
        with self._guard:
            self._write(writes)
            term = self._log.active.last_term
            if self.tail_marker.own_term != term and not self.tail_marker.try_create(term):
                self._log.sync()
            return self._written_number

    def skip_lost_tail(self) -> None:
        """Durably skip the indexes that the previous server may have acknowledged and lost."""
        with self._guard:
            last = self._log.last_point
            if self.tail_marker.exists(last.term):
                if self._needs_renewal:
                    self._renew_encryption()
                skip = [Group(Kind.TICK, SKIPPED_INDEXES, b"")]
                batch = encode_batch(last.term, last.index + 1, last.log_time, skip, FLAG_UNSETTLED)
                self._log.append([batch], self.hard_state)
                self._log.flush()
                self._log.sync()
            self.tail_marker.remove_all()

    def _write(self, writes: Sequence[Write]) -> None:
        if self.needs_migration:
            self.migrate()
        for one in writes:
            if one.hard_state is not None:
                self._change_hard_state(writes)
                break
        for one in writes:
            assert one.number > self._written_number, f"{one.number} {self._written_number}"
            if one.install is not None:
                self._install_received(one.install)
            if one.truncate_after is not None:
                self._log.truncate_after(one.truncate_after)
            if one.batches:
                if self._needs_renewal:
                    self._renew_encryption()
                self._log.append(one.batches, self._hard_state.slot.state)
            self._written_number = one.number
        self._log.flush()

    def sync(self) -> int:
        """Sync all writes with at most one fdatasync, and return the highest `Write.number`."""
        with self._guard:
            number = self._written_number
            self._log.sync()
            return number

    def read(self, first_index: int, bytes_max: int) -> list[Batch]:
        """Read and verify about `bytes_max` of batches, from the one that holds `first_index`.

        Returns at least one batch unless `first_index` is past the log's end. Batches that are
        written but not yet durable are included. Safe in any thread, but batches that are truncated
        during the call may or may not be returned.
        """
        with self._guard:
            while True:
                segments = self._log.segments
                try:
                    return read_batches(self._files, segments, first_index, bytes_max)
                except StorageError:
                    # Retry if the segments changed: the writer may have truncated or trimmed the
                    # log.
                    if segments is self._log.segments:
                        raise

    def batches(self, first_index: int = 1) -> Iterator[Batch]:
        """Yield every batch from the one that holds `first_index`, verified, in bulk reads."""
        while found := self.read(first_index, _BULK_BYTES):
            yield from found
            first_index = found[-1].last_index + 1

    # -- compaction ----------------------------------------------------------------------------

    def boundary_from(self, index: int) -> int | None:
        """Return the last index of the first sealed segment that ends at or after `index`.

        Returns None if there is no such segment. A compaction always ends at such a boundary. Safe
        in any thread.
        """
        return self._log.boundary_from(index)

    def trim_target(self, keep_bytes: int, keep_bytes_max: int, needed: int | None) -> int | None:
        """Return the highest index to pass to `trim`, or None if no segment can be dropped.

        `SegmentedLog.trim_target` explains the arguments. Safe in any thread.
        """
        return self._log.trim_target(keep_bytes, keep_bytes_max, needed)

    def roll(self, *, is_routine: bool = False) -> None:
        """Seal the active segment now, so that a compaction can end at the current last index."""
        with self._guard:
            self._log.roll(is_routine=is_routine)

    def compact(self, frozen: Sequence[Frozen], check_space: SpaceCheck = None) -> Compaction:
        """Create a compaction from the state in `frozen`. Another thread may run its steps.

        A compaction at the current snapshot's index only rewrites snapshot files (see
        `wants_cleaning`). Pass `check_compaction` as `check_space` if the log is written
        concurrently.
        """
        one = merged(frozen)
        after = self.compaction.index
        assert after <= one.index <= self.durable_index, f"compaction {one.index} after {after}"
        segments = [s for s in self._log.segments[:-1] if after < s.last_index <= one.index]
        boundary = self.boundary_from(one.index) if one.index > after else after
        assert boundary == one.index, f"compaction to {one.index}, the boundary is {boundary}"
        manifest = self._log.manifest
        owner = manifest.directory_id, manifest.node_id
        return Compaction(
            self._files,
            self.snapshot,
            segments,
            one,
            after=after,
            owner=owner,
            config=self._config,
            check_space=check_space,
        )

    def wants_cleaning(self, *, minimize: bool = False, erase_index: int = 0) -> bool:
        """Whether another compaction at the same index would rewrite any snapshot file.

        This happens if the last compaction had too little space to remove dead entries, if free
        space has since become low, or if a file lacks the current encryption key. The arguments are
        those of `Frozen`. Safe in any thread.
        """
        snapshot = self.snapshot
        allowance = self.space().rewrite_allowance(snapshot.state_bytes, minimize=minimize)
        files = snapshot.items_files
        stale, pinned = snapshot.stale_among(files, erase_index), snapshot.pinned_among(files)
        return snapshot.is_loaded and bool(
            to_rewrite(files, self._config, allowance, merges=False, stale=stale, pinned=pinned)
        )

    def usage(self) -> DiskUsage:
        """Measure the directory and its disk. Safe in any thread."""
        snapshot, log, index = self.snapshot, self._log, self.compaction.index
        next_bytes, temporary_bytes = log.next.allocated_bytes, snapshot.temporary_bytes
        active_bytes = 0 if self._needs_renewal else log.active.capacity - log.active.end
        free_bytes, segments = self.free_bytes(), log.segments
        space = DiskSpace(self._config, free_bytes)
        dead_bytes = sum(one.total_bytes - one.live_bytes for one in snapshot.items_files)
        retained_bytes = sum(one.end for one in segments if one.last_index <= index)
        return DiskUsage(
            free_bytes=free_bytes,
            log_capacity_bytes=space.log_capacity(active_bytes, next_bytes),
            can_seal=space.can_seal(next_bytes),
            allocated_bytes=active_bytes,
            uncompacted_bytes=sum(one.end for one in segments if one.last_index > index),
            state_bytes=snapshot.state_bytes,
            snapshot_bytes=snapshot.size_bytes,
            retained_bytes=max(retained_bytes, self._rescue.past_bytes),  # they share files
            dead_bytes=dead_bytes,
            temporary_bytes=min(temporary_bytes, snapshot.temporary_bytes),
        )

    def stale_index(self) -> int:
        """Return the highest index in files without the current key, or 0. Safe in any thread."""
        return max([self._log.stale_index(), *(one.last_index for one in self.snapshot.stale())])

    def bytes_by_key(self) -> dict[str, int]:
        """Return the bytes of log and snapshot by key ID, or "plain". Safe in any thread."""
        found: Counter[str] = Counter()
        for one in self._log.segments:
            found[one.cipher.key_id or "plain"] += one.end
        for entry, key_id in self.snapshot.key_ids.items():
            found[key_id or "plain"] += entry.end
        return dict(found)

    def install(self, compaction: Compaction) -> None:
        """Commit a finished compaction as the snapshot. `sweep` deletes the replaced files."""
        after = self.compaction.index
        assert compaction.after == after, (
            f"the compaction starts after {compaction.after}, not {after}"
        )
        with self._guard:
            manifest, point = self._log.manifest, self.compaction
            if compaction.index > after:
                ends = (one for one in self._log.segments if one.last_index == compaction.index)
                point = next(ends).point
            self._log.replace_manifest(
                attrs.evolve(manifest, compaction=point, files=tuple(compaction.entries))
            )
            self.snapshot.replace(compaction.entries, compaction.items_files)
            self.counters.compactions += 1
            self.damage.clear(COMPACTION)
            self.incoming.discard_to(compaction.index)

    def archive(self) -> Archive | None:
        """Pin the current snapshot for reading. Return None if there is no snapshot."""
        manifest = self._log.manifest
        return (
            Archive(self._files, self.snapshot, manifest, self.damage) if manifest.files else None
        )

    def trim(self, index: int) -> None:
        """Drop the sealed segments that end by `index`, which the snapshot must cover."""
        with self._guard:
            self._trimmed += self._log.trim(index)

    def sweep(self) -> None:
        """Delete trimmed segments, and replaced snapshot files that have no readers.

        This may run concurrently with writes, because the manifest no longer lists these files.
        """
        with self._guard:
            trimmed, self._trimmed = self._trimmed, []
            for one in trimmed:  # oldest first, so that the remaining files have no gap (bug F5)
                self._files.unlink(one.name)
            self.snapshot.sweep()

    # -- idle work -----------------------------------------------------------------------------

    @property
    def wants_prepare(self) -> bool:
        """Whether the active segment is over half full and the next one needs preallocating."""
        active = self._log.active
        return active.end * 2 > active.capacity and self._log.next.is_wanted

    def prepare(self) -> None:
        """Do one step of preallocating the next segment, so that sealing need not wait.

        The manifest does not list the file until it is used, so recovery removes it after a crash.
        """
        with self._guard:
            self._log.next.step()

    @property
    def wants_mark(self) -> bool:
        """Whether the active segment's last batch is synced but has no durability mark yet."""
        return self._log.wants_mark

    def mark(self) -> None:
        """Record that the last batch is durable, so that recovery can detect its corruption.

        Call this when the log is idle. The mark is one small unsynced write, which a power cut may
        lose.
        """
        with self._guard:
            self._log.mark()

    def free_bytes(self) -> int:
        """Return how many bytes are free on the disk. Safe in any thread."""
        return self._files.free_bytes()

    def space(self) -> DiskSpace:
        """Measure the free disk space. Safe in any thread."""
        return DiskSpace(self._config, self.free_bytes())

    def check_compaction(self, size_bytes: int) -> None:
        """Account for a compaction's write, or raise StorageFull if the log needs the space."""
        self.space().check_compaction(size_bytes)
        self.snapshot.temporary_bytes += size_bytes

    def describe_damage(self, changed: Mapping[str, str]) -> list[str]:
        """List the known damage, given how other programs have `changed` files."""
        return self.damage.describe(file_names(self.snapshot.entries), changed)

    def status(self) -> StoreStatus:
        """Return the storage's part of the status report."""
        return {
            "directory": self._files.describe(""),
            "first_index": self.start.index + 1,
            "last_index": self.last_index,
            "durable_index": self.durable_index,
            "term": self.hard_state.term,
            "voted_for": self.hard_state.voted_for,
            "segments": len(self._log.segments),
            "size_bytes": self.size_bytes,
            "compaction_index": self.compaction.index,
            **self.snapshot.status(),
            "rescue_bytes": self._rescue.fault_bytes,
            "past_bytes": self._rescue.past_bytes,
            "key": self._files.keyring.current_id or None,
            "bytes_by_key": self.bytes_by_key(),
            "failure": str(self._guard.failure or ""),
            "damage": self.describe_damage({}),
            "recovered": attrs.asdict(self.recovered),
            "counters": attrs.asdict(self.counters),
        }

    def close(self) -> None:
        """Sync and mark the log unless it has failed, then unlock the directory. Idempotent."""
        if self._guard.closed:
            return
        try:
            if self._guard.failure is None:
                self.sync()
                if self.wants_mark:
                    self.mark()
                    self._files.sync(self._log.active.name)
                if self.tail_marker.own_term:
                    with contextlib.suppress(StorageError):  # the directory may have been moved
                        self.tail_marker.remove_all()
        finally:
            self._guard.closed = True
            self._files.close()

    def _change_hard_state(self, writes: Sequence[Write]) -> None:
        """Check each hard state transition in the group, and make the last state durable."""
        before = state = self._hard_state.slot.state
        for write in writes:
            one = write.hard_state
            if one is not None:
                assert state.may_become(one.term, one.voted_for), f"{state} cannot become {one}"
                state = HardState(one.term, one.voted_for)
        if state is not before and state != before:
            self._hard_state.replace(state)
            self.counters.hard_state_changes += 1

    def _install_received(self, point: LogPoint) -> None:
        """Atomically replace the log and snapshot with the received snapshot (§5.1)."""
        source, table = self.incoming.source, self.incoming.table
        assert source is not None, f"install of {point} before it was read back"
        assert table is not None, f"install of {point} with nothing received"
        at = LogPoint(point.index, point.term, point.log_time)
        assert table.point == at, f"install of {at}, received was {table.point}"
        assert at.term <= self.hard_state.term, f"install of {at} in {self.hard_state}"
        entries = self.incoming.move(self.snapshot)
        self._log.restart(
            attrs.evolve(
                self._log.manifest,
                compaction=at,
                start=at,
                files=tuple(entries),
                epoch=table.epoch,
            )
        )
        self.snapshot.replace(entries, source.items_files)
        self.damage.clear(COMPACTION)
        self.incoming.discard()


class FailStop:
    """A context manager that refuses all further operations once one has failed.

    After a failed write, the kernel may mark the unwritten pages as clean. A second sync would then
    report success although the data is not on disk (bug F2), so nothing is retried.

    - After a `with` block has raised, entering raises that error again, wrapped in a StorageError
      if it has another type.
    - Once `closed` is set, entering raises StorageError.
    """

    __slots__ = ("closed", "failure")

    def __init__(self) -> None:
        self.failure: BaseException | None = None
        """The first error that an operation raised."""
        self.closed = False

    def __enter__(self) -> None:
        if self.failure is not None:
            if isinstance(self.failure, StorageError):
                raise self.failure
            raise StorageError(
                f"the log is unusable after an earlier error, {self.failure!r}; restart this server"
            ) from self.failure
        if self.closed:
            raise StorageError("the log is closed; open it again")

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None
    ) -> None:
        if error is not None and self.failure is None:
            self.failure = error
