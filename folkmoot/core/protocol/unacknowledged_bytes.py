"""The bytes that all sessions together keep for their clients, and the share of each.

Pure: no I/O, no clock, no randomness. Part of the replicated state, so equal on every server where
the index is: what is kept is weighed by fixed numbers, not by what one server's memory says.
"""

from __future__ import annotations

from collections.abc import Sequence

from folkmoot.core import lazy_attrs

EVENT_BYTES = 100
"""What an event takes in memory beside its own bytes."""
RESULTS_BYTES = 280
"""What the answers to the commands of one frame take beside the answers."""
ANSWER_BYTES = 40
"""What the smallest answer takes."""


def weight_of_events(events: Sequence[bytes]) -> int:
    """Return what events take in memory, about. One that many sessions have is weighed in each."""
    return EVENT_BYTES * len(events) + sum(map(len, events))


@lazy_attrs.define(eq=False)
class KeptTotal:
    """Bytes of answers and events that clients have not acknowledged, of all sessions.

    Each session has bounds of its own. Only while all together keep more than `bytes_max`, none may
    keep more than its share of that: who keeps little goes on as before.
    """

    bytes_max: int = 1 << 62
    size_bytes: int = 0
    sessions: int = 0

    @property
    def is_much(self) -> bool:
        """Whether who keeps most should give way, before who comes next has no room."""
        return self.size_bytes > self.bytes_max // 4 * 3

    @property
    def share(self) -> int:
        """What each session may keep when all keep as much as they may."""
        return self.bytes_max // max(self.sessions, 1)

    def bound(self, most: int) -> int:
        """Return how many bytes a session may keep now that may keep `most` otherwise."""
        if self.size_bytes <= self.bytes_max:
            return most
        return min(most, self.share)
