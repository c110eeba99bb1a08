"""A shortage of disk or memory: which server has it, and what clients are told.

Pure: no I/O, no clock, no randomness. When there is one is decided in core/budget/.
"""

from __future__ import annotations

import enum
import math

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.protocol.client_frames import DIRECTORY
from folkmoot.core.types import NodeId

CLEAR_FACTOR = 1.25
"""What is low stays so until this many times the reserve is free, lest it flutter."""


class Supply(enum.IntEnum):
    """A supply that may run low. The numbers are in the log and in frames of members."""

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
    """A disk or memory that is low, as the last look found it."""

    node_id: int
    free_bytes: int
    reserve_bytes: int
    supply: Supply = Supply.DISK
    is_spent: bool = attrs.field(default=False, eq=False)
    """The disk is full. Only the leader is told this."""
    command_bytes_per_s: float = attrs.field(default=math.inf, eq=False)
    """The rate at which the leader may propose commands. Only the leader is told this."""

    def message(self) -> str:
        """What a client is told whose command is refused."""
        return _MESSAGES[self.supply].format(
            free=self.free_bytes, server=self.node_id, reserve=self.reserve_bytes
        )

    def marker(self) -> list[object]:
        """The operation that stands in the log for one that was refused."""
        return [DIRECTORY, "no_room", [*attrs.astuple(self)[:3], int(self.supply)]]


@lazy_attrs.frozen
class SpaceReport:
    """One member's disk, as it reports it to the others."""

    node_id: NodeId
    allowance_bytes: int
    """How much more log it can store before it is full. Negative beyond that point."""
    free_bytes: int
    shortage: Shortage | None = None

    @property
    def is_full(self) -> bool:
        """Whether it stores only entries that the cluster cannot commit without it."""
        return self.shortage is not None and self.shortage.is_spent
