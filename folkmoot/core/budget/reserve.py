"""The thresholds at which a disk or the memory counts as low.

Pure: no I/O, no clock, no randomness.

    reserve + margin    a shortage ends
    reserve             a shortage begins
"""

from __future__ import annotations

from typing import ClassVar

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.trace import TraceEvent
from folkmoot.core.protocol.space_shortage import CLEAR_FACTOR, Shortage, Supply
from folkmoot.core.types import NodeId

MEASURE_BYTES_MAX = 4 << 20


@lazy_attrs.frozen
class ReserveChanged(TraceEvent):
    """This server's disk or memory has become low, or has recovered."""

    severity: ClassVar[str] = "warning"
    low: bool
    free_bytes: int
    reserve_bytes: int
    supply: Supply = Supply.DISK

    def __str__(self) -> str:
        name = self.supply.name.lower()
        found = f"{self.free_bytes} bytes are free, the reserve is {self.reserve_bytes}"
        if self.low:
            when = "writes need this server" if self.supply is Supply.DISK else "this server leads"
            return f"the {name} is low: {found}; new data is refused while {when}"
        return f"the {name} is no longer low: {found}"


def margin(configured_bytes: int) -> float:
    """Return how far the free space must rise above the reserve to end a shortage.

    The margin is proportional to the configured reserve. It stays the same when the disk budget
    raises the reserve to make room for a large compaction.
    """
    return (CLEAR_FACTOR - 1) * configured_bytes


class Reserve:
    """The part of a server's disk or memory that must stay free.

    - `shortage` is set exactly while the disk or memory is low.
    """

    def __init__(self, supply: Supply, node_id: NodeId, reserve_bytes: int) -> None:
        self.reserve_bytes = reserve_bytes
        self.free_bytes: int | None = None
        """Free bytes at the last measurement, less those for pending work; None if unknown."""
        self.shortage: Shortage | None = None
        self.measure_bytes = min(reserve_bytes // 8, MEASURE_BYTES_MAX) or MEASURE_BYTES_MAX
        """The most that may be written between two measurements."""
        self._supply = supply
        self._node_id = node_id
        self._margin_bytes = margin(reserve_bytes)

    def _update(self, free_bytes: int, *, is_exhausted: bool = False) -> list[TraceEvent]:
        was_low = self.shortage is not None
        threshold_bytes = self.reserve_bytes + (self._margin_bytes if was_low else 0)
        is_low = is_exhausted or free_bytes < threshold_bytes
        self.free_bytes = free_bytes
        found = free_bytes, self.reserve_bytes, self._supply
        self.shortage = Shortage(self._node_id, *found) if is_low else None
        return [ReserveChanged(is_low, *found)] if is_low != was_low else []
