"""Accounting for the results and events that sessions retain until clients acknowledge them.

Pure: no I/O, no clock, no randomness. The totals are replicated state, and must be equal on all
servers at a given index. Sizes are therefore estimated with constants instead of measured.
"""

from __future__ import annotations

from collections.abc import Sequence

from folkmoot.core import lazy_attrs

EVENT_BYTES = 100
"""The estimated memory overhead of one event."""
RESULTS_BYTES = 280
"""The estimated memory overhead of the results of one COMMANDS frame."""
ANSWER_BYTES = 40
"""The estimated memory use of the smallest result."""


def weight_of_events(events: Sequence[bytes]) -> int:
    """Estimate the memory that events use. A shared event counts in full for each session."""
    return EVENT_BYTES * len(events) + sum(map(len, events))


@lazy_attrs.define(eq=False)
class KeptTotal:
    """The total size of all sessions' unacknowledged results and events.

    Each session has its own limits. While the total exceeds `bytes_max`, a session is also limited
    to an equal share of `bytes_max`, so sessions that retain little are unaffected.
    """

    bytes_max: int = 1 << 62
    size_bytes: int = 0
    sessions: int = 0

    @property
    def is_much(self) -> bool:
        """Whether over 75% of the limit is used, so the largest users should free some space."""
        return self.size_bytes > self.bytes_max // 4 * 3

    @property
    def share(self) -> int:
        """Each session's equal share of `bytes_max`."""
        return self.bytes_max // max(self.sessions, 1)

    def bound(self, most: int) -> int:
        """Return a session's current byte limit, given its normal limit `most`."""
        if self.size_bytes <= self.bytes_max:
            return most
        return min(most, self.share)
