"""The events of snapshots that are sent and received, as data: a server logs them.

Pure: no I/O, no clock, no randomness. Not needed for correctness.
"""

from __future__ import annotations

from typing import ClassVar

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.trace import TraceEvent
from folkmoot.core.types import NodeId


@lazy_attrs.frozen
class SnapshotBegun(TraceEvent):
    """A snapshot is being received: this much of it is here already."""

    severity: ClassVar[str] = "info"
    index: int
    leader: NodeId
    size_bytes: int
    received_bytes: int


@lazy_attrs.frozen
class SnapshotDelayed(TraceEvent):
    """The disk has no room for a snapshot; it is tried again before long."""

    severity: ClassVar[str] = "warning"
    index: int
    why: str


@lazy_attrs.frozen
class SnapshotDiscarded(TraceEvent):
    """A snapshot that was received is not what it should be; what is damaged is sent anew."""

    severity: ClassVar[str] = "warning"
    why: str


@lazy_attrs.frozen
class SnapshotRefused(TraceEvent):
    """A snapshot was damaged again when it was sent anew: look at both servers' disks."""

    severity: ClassVar[str] = "error"
    index: int
    leader: NodeId
    retry_in_s: float


@lazy_attrs.frozen
class SnapshotTooLarge(TraceEvent):
    """Memory ran low while a snapshot was restored beside the present state."""

    severity: ClassVar[str] = "error"
    index: int
    free_bytes: int
    retry_in_s: float

    def __str__(self) -> str:
        return (
            f"the snapshot up to {self.index} does not fit into memory beside the old state: only "
            f"{self.free_bytes} bytes were left. It is tried again in {self.retry_in_s:g} s. Give "
            "this server more memory, delete data and restart it, or start it on an empty "
            "directory with --join"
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
            "snapshot when the log behind it was trimmed for lack of disk space. It is sent a "
            "newer one at full speed. If this repeats, free some space on this server's disk"
        )


@lazy_attrs.frozen
class SnapshotTaken(TraceEvent):
    """This server serves from another server's snapshot now."""

    severity: ClassVar[str] = "info"
    index: int

    def __str__(self) -> str:
        return f"the snapshot is restored: this server has the state of entry {self.index}"
