"""The interfaces through which a replica reaches its storage and the other members.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Protocol

from folkmoot.core.budget.disk import DiskUsage
from folkmoot.core.protocol.batch import Batch
from folkmoot.core.protocol.log_write import Write
from folkmoot.core.raft import Configuration
from folkmoot.core.snapshot.snapshots import SnapshotPort
from folkmoot.core.types import NodeId

Post = Callable[[NodeId, bytes], None]
"""Queues a frame for another member until the end of the turn."""


class StoragePort(SnapshotPort, Protocol):
    """The storage, as the replica writes to it. What is done comes back as `Replica.durable`."""

    def submit(self, writes: Sequence[Write]) -> bool:
        """Write these, after all that came before; say whether the loop does that itself, now, so
        that `settle` follows this turn.
        """

    def read(self, first_index: int, bytes_max: int) -> list[Batch]:
        """Batches from the one that holds `first_index`."""

    def usage(self) -> DiskUsage:
        """Measure the data directory and its disk."""

    def status(self) -> dict[str, Any]:
        """Plain data for operators."""


class PeerPort(Protocol):
    """The links to other members. Sending never blocks.

    A frame for a member that is away is dropped.
    """

    def send(self, node_id: NodeId, data: bytes) -> None:
        """Send whole frames."""

    def is_full(self, node_id: NodeId) -> bool:
        """Whether so much is unsent that what can wait should; a turn follows when it is not."""

    def follow(self, configuration: Configuration) -> None:
        """Keep links to its members from now on, and for a while to those that have left."""

    def greet(self) -> None:
        """Say hello again where the two sides could not come to speak yet: this one has news."""
