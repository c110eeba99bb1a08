"""The interfaces through which a replica reaches its storage and the other members.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

from folkmoot.core.budget.disk import DiskUsage
from folkmoot.core.diagnostics.status import DiskStatus
from folkmoot.core.protocol.batch import Batch
from folkmoot.core.protocol.log_write import Write
from folkmoot.core.raft import Configuration
from folkmoot.core.snapshot.snapshots import SnapshotPort
from folkmoot.core.types import NodeId

Post = Callable[[NodeId, bytes], None]
"""Queues a frame for another member until the end of the turn."""


class StoragePort(SnapshotPort, Protocol):
    """The replica's interface to storage. Completed writes are reported to `Replica.durable`."""

    def submit(self, writes: Sequence[Write]) -> bool:
        """Queue writes, in order after all earlier ones.

        Returns True if the server's loop performs them inline, in which case it calls
        `Replica.settle` right after this turn.
        """

    def write_at_once(self, writes: Sequence[Write]) -> int | None:
        """Perform writes between turns, and return the last number that may be acknowledged.

        If the disk is slow or busy, queue them as `submit` does, and return None.
        """

    def read(self, first_index: int, bytes_max: int) -> list[Batch]:
        """Read batches from the log, starting with the one that contains `first_index`."""

    def usage(self) -> DiskUsage:
        """Measure the data directory and its disk."""

    def status(self) -> DiskStatus:
        """Return the storage section of the status report."""


class PeerPort(Protocol):
    """The links to other members. Sending never blocks.

    Frames for a disconnected member are dropped.
    """

    def send(self, node_id: NodeId, data: bytes) -> None:
        """Send one or more complete frames to a member."""

    def is_full(self, node_id: NodeId) -> bool:
        """Return whether the link's send buffer is full. The driver runs a turn once it drains."""

    def follow(self, configuration: Configuration) -> None:
        """Maintain links to the members of `configuration`, and briefly to removed members."""

    def greet(self) -> None:
        """Repeat the handshake on links that are not up yet, after this server's HELLO changed."""
