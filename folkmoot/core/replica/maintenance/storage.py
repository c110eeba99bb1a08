"""Periodic storage work: free space, compaction and snapshot transfers.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections.abc import Callable

from folkmoot.core.protocol.batch import Kind
from folkmoot.core.protocol.space_shortage import Shortage
from folkmoot.core.raft import Role
from folkmoot.core.raft.messages import Append
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.maintenance.version_check import VersionCheck
from folkmoot.core.replica.member_frames import encode_shortage
from folkmoot.core.replica.ports import Post, StoragePort
from folkmoot.core.replica.space_monitor import SpaceMonitor
from folkmoot.core.snapshot.compaction_policy import CompactionPolicy
from folkmoot.core.snapshot.jobs import Sweep
from folkmoot.core.snapshot.snapshots import Snapshots
from folkmoot.core.snapshot.trace import SnapshotTaken
from folkmoot.core.state.fault_votes import Findings
from folkmoot.core.state.multiplexer import Multiplexer


class StorageMaintenance:
    """Drives the reserves, the compaction policy and the snapshot exchange."""

    def __init__(
        self,
        local: LocalMember,
        storage: StoragePort,
        reserves: SpaceMonitor,
        compacting: CompactionPolicy,
        snapshots: Snapshots,
        findings: Findings,
        versions: VersionCheck,
        free_memory: Callable[[], int | None],
        post: Post,
        on_installed: Callable[[Multiplexer], None],
    ) -> None:
        self._local = local
        self._storage = storage
        self._reserves = reserves
        self._compacting = compacting
        self._snapshots = snapshots
        self._findings = findings
        self._versions = versions
        self._free_memory = free_memory
        self._post = post
        self._on_installed = on_installed
        self.is_installing = False
        """A snapshot is replacing the log, so its remaining entries will never be applied."""
        self.is_compacting = False
        """A compaction is due or running, and may need to act between two batches."""
        self._is_exchanging = False
        self._replay_index = local.raft.last_index
        """The end of the recovered log, as far as it can be applied without further entries."""
        self._measured_phase = self._phase
        self._stalled_index, self._stalled_at = -1, 0.0
        """The log's end when a pause last held up a commit, and when that began."""

    def before(self, now: float) -> None:
        """Measure free space, if that is due."""
        if self._reserves.is_due(now) or self._reserves.disk.is_stale:
            self._measure(now)

    def after(self, now: float, applicable: int) -> None:
        """Advance snapshots and compaction. `applicable` is the last committed, durable index."""
        raft, snapshots = self._local.raft, self._snapshots
        if raft.role is Role.LEADER and self._reserves.take_announcement(raft.term):
            self._tell_shortage()
        self._is_exchanging = not snapshots.is_idle
        if self._is_exchanging:
            is_disk_low = self._reserves.disk.shortage is not None
            snapshots.turn(self._local.multiplexer, now, is_disk_low=is_disk_low)
            state = snapshots.install.take(applicable)
            if state is not None:
                self._go_over(state)
                self._measure(now)
                self._reserves.disk.snapshot_installed()
        self._compact(now)
        if self._reserves.disk.shortage is not None and self._phase != self._measured_phase:
            self._measure(now)
        self.is_compacting = self._compacting.is_due or self._compacting.is_slicing
        self.is_installing = self._is_exchanging and snapshots.install.is_writing

    @property
    def is_waiting(self) -> bool:
        """Whether any input may create more work."""
        return self._is_exchanging or self._reserves.shortage is not None

    def deadline(self, now: float) -> float:
        """Return when more work is due."""
        if self._compacting.is_slicing or (self._is_exchanging and self._snapshots.is_busy):
            return now
        due = min(self._compacting.deadline(now), self._reserves.deadline())
        return min(due, self._snapshots.deadline(now)) if self._is_exchanging else due

    def shortage(self, now: float) -> Shortage | None:
        """What the leader is short of, if it is: only commands that free something are taken."""
        if self._local.raft.state.role is Role.LEADER:
            return self._reserves.shortage
        return self._reserves.of_leader(self._local.raft.leader, self._local.raft.term, now)

    def drops_while_paused(self, message: object, now: float) -> bool:
        """Return whether a follower that waits for its compaction drops this consensus message.

        The leader repeats a dropped append after a heartbeat. If the leader is throttled and the
        quorum may depend on this server, a pause would save little space and stop all keep-alives.
        Under any other leader, appends that stay uncommitted pass as the budget allows.
        """
        if not isinstance(message, Append):
            return False
        self._replay_index = min(self._replay_index, message.prev_index, message.commit_index)
        last_index = self._local.raft.last_index
        if not message.batches or message.prev_index > last_index:
            return False
        if all(group.kind != Kind.COMMANDS for one in message.batches for group in one.groups):
            return False  # keep-alives take little space, and clients here wait for them
        if message.commit_index > last_index:
            return True  # the others form a quorum
        disk = self._reserves.disk
        if disk.is_throttling(self.shortage(now)):
            return False
        if self._stalled_index != last_index:
            self._stalled_index, self._stalled_at = last_index, now
        size_bytes = sum(len(one.data) for one in message.batches)
        return not disk.admit_for_quorum(size_bytes, now - self._stalled_at)

    def status(self) -> dict[str, object]:
        """Return this part of the server's status."""
        found = {**self._storage.status(), **self._reserves.status()}
        # Earlier releases called the snapshot "prefix".
        found |= {f"prefix_{unit}": found.get(f"snapshot_{unit}") for unit in ("bytes", "files")}
        receiving = self._snapshots.status()["receiving"]
        return {"backups": len(self._snapshots.backups), "receiving": receiving, "storage": found}

    @property
    def _is_replaying(self) -> bool:
        return self._local.multiplexer.index < self._replay_index

    @property
    def _phase(self) -> tuple[bool, bool]:
        """What a pause of appends depends on, apart from the free space."""
        return self._is_replaying, self._compacting.is_active

    def _measure(self, now: float) -> None:
        self._measured_phase = self._phase
        unapplied = self._local.raft.last_index - self._local.multiplexer.index
        events = self._compacting.measure_disk(is_replaying=self._is_replaying)
        events += self._reserves.memory.observe(self._free_memory(), unapplied)
        self._reserves.measured(now)
        for event in events:
            self._local.trace(event)
        if self._reserves.disk.shortage is not None:
            self._snapshots.receiver.make_room()

    def _tell_shortage(self) -> None:
        """Tell the other members what the leader, this server, is short of."""
        frame = encode_shortage(self._local.raft.term, self._reserves.shortage)
        for node_id in sorted(self._local.raft.configuration.members):
            if node_id != self._local.node_id:
                self._post(node_id, frame)

    def hold_compaction(self) -> None:
        """Suspend compaction while the members may disagree about a machine's fault or version.

        A hold never lets log accumulate on a low disk: the report that ends it may be behind more
        entries than the disk can store.
        """
        is_disk_low = self._reserves.disk.shortage is not None
        is_urgent = is_disk_low and self._compacting.has_reached_threshold
        is_forbidden = self._findings.forbids_freeze(is_disk_low=is_disk_low)
        self._compacting.is_held = (is_forbidden or self._versions.is_pending) and not is_urgent

    def _compact(self, now: float) -> None:
        """Take a step towards the next compaction, and give log up that is not needed."""
        compacting = self._compacting
        if compacting.is_held or not self._findings.is_quiet:
            self.hold_compaction()
        if compacting.is_due:
            compacting.look()
        if compacting.is_slicing:
            for failed in compacting.slice():
                self._findings.could_not_save(failed.resource_id)
                self._local.trace(failed)
        if self._reserves.disk.shortage is not None or compacting.wants_tick(now):
            compacting.tick(now, sending=self._snapshots.sender.oldest)

    def _go_over(self, state: Multiplexer) -> None:
        """Switch to the state from another member's snapshot."""
        self._on_installed(state)
        self._compacting.replaced(state)
        self._findings.begin_from(state.index)
        self.hold_compaction()
        self._local.raft.applied(state.index)
        # The files of the snapshot that it replaced.
        self._storage.post(Sweep(), lambda _: self._reserves.disk.trimmed())
        self._local.trace(SnapshotTaken(state.index))
