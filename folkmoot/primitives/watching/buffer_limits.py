"""The limits on what a watch or subscription holds for its reader."""

from __future__ import annotations

import sys
from typing import NamedTuple

from folkmoot.core.types import integer

BUDGET_BYTES = 64 << 20
"""The default limit, in memory. It is large because a burst arrives before any reader can run."""
EVENT_BYTES = 300
"""The approximate memory of a buffered event, apart from its keys and values."""
COUNTED_BYTES_MAX = 16 << 20
"""The limit on keys and values that applies besides an explicit `buffer=`."""


class BufferLimits(NamedTuple):
    """A buffer is full above `events`, or above `size_bytes` with `overhead_bytes` per event."""

    events: int
    size_bytes: int
    overhead_bytes: int


def buffer_limits(buffer: int | None) -> BufferLimits:
    """Return the limits for a `buffer=` argument."""
    if buffer is None:
        return BufferLimits(sys.maxsize, BUDGET_BYTES, EVENT_BYTES)
    return BufferLimits(integer(buffer, "buffer", 1), COUNTED_BYTES_MAX, 0)
