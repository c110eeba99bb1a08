"""The limits on the unread events that a watch or subscription buffers."""

from __future__ import annotations

import sys
from typing import NamedTuple

from folkmoot.core.types import integer

BUDGET_BYTES = 64 << 20
"""The default memory limit of a buffer.

It is large because a whole burst of events can arrive before the reading task gets to run.
"""
EVENT_BYTES = 300
"""The approximate memory of a buffered event, apart from its keys and values."""
COUNTED_BYTES_MAX = 16 << 20
"""The limit on the size of buffered keys and values when `buffer=` limits the event count."""


class BufferLimits(NamedTuple):
    """A buffer's maximum event count and size. Each event adds `overhead_bytes` to the size."""

    events: int
    size_bytes: int
    overhead_bytes: int


def buffer_limits(buffer: int | None) -> BufferLimits:
    """Return the limits for a `buffer=` argument."""
    if buffer is None:
        return BufferLimits(sys.maxsize, BUDGET_BYTES, EVENT_BYTES)
    return BufferLimits(integer(buffer, "buffer", 1), COUNTED_BYTES_MAX, 0)
