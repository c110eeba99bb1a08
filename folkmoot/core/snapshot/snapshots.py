"""Coordinates a server's snapshot transfers, installs and backups.

Pure: no I/O, no clock, no randomness.

The replica passes in frames and calls `turn`. This module dispatches to `sender`, `receiver`,
`install` and `backups`. `compaction_policy` decides when the server takes its own snapshots.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Protocol

from folkmoot.core.budget.memory import MemoryBudget
from folkmoot.core.config import StorageConfig
from folkmoot.core.diagnostics.trace import TraceEvent
from folkmoot.core.raft import Raft
from folkmoot.core.snapshot.archive_reads import ArchiveReads
from folkmoot.core.snapshot.backups import Backups
from folkmoot.core.snapshot.compaction_policy import CompactionPolicy, CompactionPort
from folkmoot.core.snapshot.frames import (
    Ask,
    Chunk,
    Damaged,
    Offer,
    decode_snapshot,
    encode_snapshot,
)
from folkmoot.core.snapshot.install import InstallPort, InstallState, SnapshotInstall
from folkmoot.core.snapshot.receiver import SnapshotReceiver
from folkmoot.core.snapshot.sender import SnapshotSender
from folkmoot.core.snapshot.trace import SnapshotDiscarded
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.core.types import NodeId


class SnapshotPort(CompactionPort, InstallPort, Protocol):
    """The part of the storage that snapshots need."""

    def status(self) -> Mapping[str, Any]:
        """Return the storage section of the status report."""


class Snapshots:
    """All transfers and backups of one server."""

    def __init__(
        self,
        raft: Raft,
        compacting: CompactionPolicy,
        storage: SnapshotPort,
        config: StorageConfig,
        memory: MemoryBudget,
        free_memory: Callable[[], int | None],
        post: Callable[[NodeId, bytes], None],
        trace: Callable[[TraceEvent], None],
    ) -> None:
        """`post` sends a frame to another member, and `trace` logs an event."""
        self._reads = ArchiveReads(storage, config.transfer_bytes_per_s)
        self.backups = Backups(raft, compacting, self._reads, lambda: storage.status()["damage"])
        self.sender = SnapshotSender(
            raft, storage, self._reads, self._send, trace, compacting.shrink
        )
        self.receiver = SnapshotReceiver(raft, storage, self._send, trace, compacting.reclaim)
        self.install = SnapshotInstall(
            raft, self.receiver, compacting, storage, free_memory, memory
        )
        self._post = post
        self._trace = trace

    def _send(self, node_id: NodeId, message: Any) -> None:
        self._post(node_id, encode_snapshot(message))

    def on_received(self, sender: NodeId, frame_type: int, body: bytes, now: float) -> None:
        """Handle a snapshot frame from another member. Raises RemoteProtocolError."""
        message = decode_snapshot(frame_type, body)
        if type(message) is Ask:
            self.sender.on_received(sender, message, now)
        elif type(message) is Offer:
            self.receiver.offered(sender, message, now)
        elif type(message) is Chunk:
            self.receiver.arrived(sender, message, now)
        elif type(message) is Damaged:
            self.sender.damaged(sender, message)

    def turn(self, current: Multiplexer, now: float, *, is_disk_low: bool) -> None:
        """Advance the transfers, the backups and the install. `current` is the current state."""
        self.sender.tick(now, is_disk_low=is_disk_low)
        self._reads.tick(now)
        self.backups.tick(now)
        self.receiver.tick(now)
        damage = self.install.step(current, now)
        if damage is not None:
            self._trace(SnapshotDiscarded(damage))

    @property
    def is_idle(self) -> bool:
        """Whether no transfer or backup is running or needed, so that `turn` can be skipped."""
        is_idle = self.receiver.is_idle and self.sender.is_idle and not self.backups
        return is_idle and self.install.phase is InstallState.IDLE and not self.sender.is_wanted

    @property
    def is_busy(self) -> bool:
        """Whether a received snapshot is being restored, so that `turn` must run again at once."""
        return self.install.is_restoring

    def deadline(self, now: float) -> float:
        """Return when `turn` is next due."""
        due = min(self._reads.deadline(now), self.backups.deadline())
        return min(due, self.sender.deadline(now), self.receiver.deadline(now))

    def status(self) -> dict[str, Any]:
        """Return the progress of incoming and outgoing transfers, for the status report."""
        receiver, install = self.receiver, self.install
        receiving = None
        if receiver.table is not None:
            is_begun = install.phase is not InstallState.IDLE
            receiving = {
                "index": receiver.table.point.index,
                "received_bytes": receiver.received_bytes,
                "size_bytes": receiver.size_bytes,
                "phase": str(install.phase) if is_begun else "receiving",
                "restored_entries": install.restored,
                "live_entries": install.live_count,
            }
        return {"receiving": receiving, "sending": self.sender.status()}
