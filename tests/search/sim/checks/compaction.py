"""Checks that the snapshot and the log leave no gap, and that disk use stays bounded."""

from __future__ import annotations

from typing import TYPE_CHECKING

import attrs

from folkmoot.core.protocol.batch import Batch
from folkmoot.server.storage.backups import live_copy
from folkmoot.server.storage.keyring import Keyring
from folkmoot.server.storage.log import segment
from folkmoot.server.storage.snapshots import incoming_snapshot
from folkmoot.server.storage.snapshots import snapshot_file as snapshot_file
from tests.search.sim.checks import Checker
from tests.support.storage.faulty_files import FaultyFiles

if TYPE_CHECKING:
    from tests.search.sim.member import Member


@attrs.define(eq=False, slots=False)
class SnapshotSpeaks(Checker):
    rule = (
        "the log starts at or before what the snapshot speaks for, which is applied; consensus "
        "knows of no log that is not there"
    )

    def booted(self, member: Member, batches: list[Batch]) -> None:
        expected = member.disk.store.start.index + 1
        for batch in batches:
            if batch.first_index != expected:
                self.fail(
                    f"server {member.name} has {batch.first_index} in the place of {expected}"
                )
            expected = batch.last_index + 1
        self.turned(member)

    def turned(self, member: Member) -> None:
        store = member.disk.store
        start, compacted = store.start.index, store.compaction.index
        known, applied = member.raft.state.log.start_index, member.replica.multiplexer.index
        installing = member.replica.snapshots.install.is_writing
        if not (start <= known or installing) or not start <= compacted:
            self.fail(
                f"the log of server {member.name} starts behind {start}, for consensus behind "
                f"{known}; the snapshot speaks for {compacted}"
            )
        if not (known <= compacted <= applied or installing):
            self.fail(
                f"server {member.name} has applied {applied}, its snapshot speaks for {compacted}, "
                f"its log starts behind {known}"
            )


@attrs.define(eq=False, slots=False)
class OnlyWhatIsListed(Checker):
    rule = "a file that MANIFEST does not list, and nobody reads or writes, is removed"

    def booted(self, member: Member, batches: list[Batch]) -> None:
        self.swept(member)

    def swept(self, member: Member) -> None:
        store, files = member.disk.store, member.disk.files
        snapshot = store.snapshot
        listed = {snapshot_file.file_name(one.kind, one.file_id) for one in snapshot.entries}
        used = listed | set(snapshot._pins)
        if member.disk.housekeeping.compaction is not None:
            used |= set(snapshot._begun)
        self._compare(member, files.list(snapshot_file.SUBDIR), snapshot_file.SUBDIR, listed, used)
        live = {one.name for one in store._log.segments}
        self._compare(member, files.list(segment.SUBDIR), segment.SUBDIR, live, live)

    def settled(self, member: Member) -> None:
        self.swept(member)
        if member.disk.store.snapshot._pins:
            self.fail(
                f"server {member.name} pins {sorted(member.disk.store.snapshot._pins)} at rest"
            )

    def rested(self, member: Member) -> None:
        self.settled(member)
        left = member.disk.files.list(incoming_snapshot.SUBDIR)
        options = self.world.options
        had_room = not (options.full_disk_rate or options.disk_failure_rate)
        if left and had_room:  # after a disk fault, the next transfer or start removes the files
            self.fail(f"server {member.name} receives nothing, and has {left}")

    def _compare(
        self, member: Member, found: list[str], where: str, needed: set[str], allowed: set[str]
    ) -> None:
        present = {f"{where}/{name}" for name in found}
        if not needed <= present <= allowed:
            self.fail(
                f"server {member.name} has {sorted(present - allowed)} too many in {where}, "
                f"and misses {sorted(needed - present)}"
            )


@attrs.define(eq=False, slots=False)
class PastIsWhole(Checker):
    rule = "each restore point of the past opens, and its log reaches the member's last entry"

    def booted(self, member: Member, batches: list[Batch]) -> None:
        files, store = member.disk.files, member.disk.store
        for point in live_copy.restore_points(files)[:-1]:
            counts = self.world.trace.counts
            counts["restore points opened"] = counts.get("restore points opened", 0) + 1
            # Give the copy its own keyring. Sharing the member's would consume the run's random
            # salts, so this check would change the run.
            copy = FaultyFiles(files.contents(), Keyring(files.keyring.keys))
            past = live_copy.open_from(copy, member.config.storage, point)
            if (past.compaction.index, past.last_index) != (point, store.last_index):
                self.fail(f"server {member.name} replays from {point} to {past.last_index}")


@attrs.define(eq=False, slots=False)
class DiskBounded(Checker):
    rule = "the disk holds what lives, and so much more as the configuration allows"

    def rested(self, member: Member) -> None:
        self._check_log(member)
        self._check_snapshot(member)

    def _check_log(self, member: Member) -> None:
        """Check that the log is no larger than its retention and compaction settings allow.

        The limit has some slack, because the log is trimmed only in whole segments.
        """
        config, store = member.config.storage, member.disk.store
        segments = store._log.segments
        largest = max(config.segment_bytes, *(one.end for one in segments))
        framing = sum(segment.HEADER_BYTES + o.overhead_bytes * len(o.firsts) for o in segments)
        waiting = member.replica.compacting._threshold + 2 * largest
        limit = max(config.log_keep_bytes, waiting) + largest + framing
        if store.size_bytes > limit:
            self.fail(
                f"the log of server {member.name} has {store.size_bytes} bytes in {len(segments)} "
                f"segments, from {store.start.index} on, compacted to {store.compaction.index}; "
                f"the limit is {limit}"
            )

    def _check_snapshot(self, member: Member) -> None:
        """Check that no file has too much superseded data, and that small files are merged.

        A received snapshot was built with another server's settings, so the loosest settings apply.
        """
        store, makers = member.disk.store, [member]
        if member.name in self.world.ledger.installs:
            makers = list(self.world.members.values())
        configs = [maker.config.storage for maker in makers]
        dead_share = max(config.compaction_dead_share for config in configs)
        small_bytes = min(config.segment_bytes for config in configs) // 4
        large = 0
        for one in store.snapshot.items_files:
            large += one.live_bytes >= small_bytes
            if one.live_bytes <= (1.0 - dead_share) * one.total_bytes:
                self.fail(
                    f"{one.name} of server {member.name}: {one.live_bytes} bytes of "
                    f"{one.total_bytes} live"
                )
        count = len(store.snapshot.items_files)
        if count > 4 * (large + 1):
            self.fail(f"server {member.name} has {count} items files, {large} of them large")
        for entry in store.snapshot.entries:
            name = snapshot_file.file_name(entry.kind, entry.file_id)
            size_bytes = member.disk.files.size(name)
            if size_bytes != entry.end:
                self.fail(f"{name} of server {member.name} has {size_bytes} bytes, not {entry.end}")
