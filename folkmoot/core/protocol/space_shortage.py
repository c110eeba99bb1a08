"""Reports that a server is low on disk space or memory, and the errors that clients get.

Pure: no I/O, no clock, no randomness. core/budget/ detects shortages.
"""

from __future__ import annotations

import enum
import math

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.protocol.client_frames import DIRECTORY
from folkmoot.core.types import NodeId

CLEAR_FACTOR = 1.25
"""A shortage ends only when this multiple of the reserve is free, which prevents flapping."""


class Supply(enum.IntEnum):
    """The resource that is running low. The values appear in the log and in peer frames."""

    DISK = 1
    MEMORY = 2


_MESSAGES = {
    Supply.DISK: (
        "not applied: {free} bytes are free on the disk of server {server}, which leads, and its "
        "reserve is {reserve} (storage.reserve_bytes); free space on that disk, or delete what is "
        "not needed: releases, reads and deletes go on (one that names a large value may have to "
        "be tried again)"
    ),
    Supply.MEMORY: (
        "not applied: server {server}, which leads, can take {free} more bytes of memory, and its "
        "reserve is {reserve} (storage.memory_reserve_bytes); give that server more memory, or "
        "delete what is not needed: deletes, releases and reads go on"
    ),
}


@lazy_attrs.frozen
class Shortage:
    """A server's shortage of disk space or memory, as last measured."""

    node_id: int
    free_bytes: int
    reserve_bytes: int
    supply: Supply = Supply.DISK
    is_spent: bool = attrs.field(default=False, eq=False)
    """Whether the disk is full, rather than just low. Only the leader receives this field."""
    command_bytes_per_s: float = attrs.field(default=math.inf, eq=False)
    """The rate at which the leader may propose commands. Only the leader receives this field."""

    def message(self) -> str:
        """Return the error message for a rejected command. It is replicated, so must not change."""
        return _MESSAGES[self.supply].format(
            free=self.free_bytes, server=self.node_id, reserve=self.reserve_bytes
        )

    def marker(self) -> list[object]:
        """Return the operation that replaces a rejected command in the log."""
        return [DIRECTORY, "no_room", [*attrs.astuple(self)[:3], int(self.supply)]]


@lazy_attrs.frozen
class SpaceReport:
    """One member's disk, as it reports it to the others."""

    node_id: NodeId
    allowance_bytes: int
    """How many more log bytes the member can store before it is full. Negative after that."""
    free_bytes: int
    shortage: Shortage | None = None

    @property
    def is_full(self) -> bool:
        """Whether the disk is full, so the member stores only entries that need it to commit."""
        return self.shortage is not None and self.shortage.is_spent
