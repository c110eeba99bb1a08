"""The events that a server logs about snapshot transfers.

Pure: no I/O, no clock, no randomness. Correctness does not depend on them.
"""

from __future__ import annotations

from typing import ClassVar

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.damage_advice import REJOIN
from folkmoot.core.diagnostics.trace import TraceEvent
from folkmoot.core.types import NodeId


@lazy_attrs.frozen
class SnapshotBegun(TraceEvent):
    """This server has begun to receive a snapshot, of which it already has `received_bytes`."""

    severity: ClassVar[str] = "info"
    index: int
    leader: NodeId
    size_bytes: int
    received_bytes: int


@lazy_attrs.frozen
class SnapshotDelayed(TraceEvent):
    """The disk has no space for an incoming snapshot. The transfer is retried after a pause."""

    severity: ClassVar[str] = "warning"
    index: int
    why: str


@lazy_attrs.frozen
class SnapshotDiscarded(TraceEvent):
    """A received snapshot failed verification. Its damaged files are requested again."""

    severity: ClassVar[str] = "warning"
    why: str


@lazy_attrs.frozen
class SnapshotRefused(TraceEvent):
    """Fetching a damaged snapshot again did not or cannot repair it. Check both servers' disks."""

    severity: ClassVar[str] = "error"
    index: int
    leader: NodeId
    retry_in_s: float


@lazy_attrs.frozen
class SnapshotTooLarge(TraceEvent):
    """Memory ran low while a snapshot was being restored next to the current state."""

    severity: ClassVar[str] = "error"
    index: int
    free_bytes: int
    retry_in_s: float

    def __str__(self) -> str:
        return (
            f"the snapshot up to {self.index} does not fit into memory beside the old state: only "
            f"{self.free_bytes} bytes were left. It is tried again in {self.retry_in_s:g} s. Give "
            f"this server more memory, delete data and restart it, or rebuild it. {REJOIN}"
        )


@lazy_attrs.frozen
class SnapshotOvertaken(TraceEvent):
    """The log was trimmed beyond a snapshot that was being sent, so a newer one is sent."""

    severity: ClassVar[str] = "warning"
    member: NodeId
    received_bytes: int
    size_bytes: int

    def __str__(self) -> str:
        return (
            f"member {self.member} had {self.received_bytes} of {self.size_bytes} bytes of the "
            "snapshot when the log after it was trimmed for lack of disk space. It is sent a "
            "newer one at full speed. If this repeats, free some space on this server's disk"
        )


@lazy_attrs.frozen
class SnapshotTaken(TraceEvent):
    """This server has switched to the state from another member's snapshot."""

    severity: ClassVar[str] = "info"
    index: int

    def __str__(self) -> str:
        return f"the snapshot is restored: this server has the state of entry {self.index}"
