"""The limits on the messages that a topic keeps for its slowest cursor, unless `bytes` is set.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from typing import NamedTuple

from folkmoot.core.errors import LimitExceeded

BACKLOG_LEVEL = 10
"""From this feature level, a topic refuses new messages instead of dropping unread ones."""
BACKLOG_MAX = 250_000
BACKLOG_BYTES_MAX = 64 << 20
WARNING_DIVISOR = 4
"""The log and `doctor` warn of a backlog that exceeds a limit divided by this."""


def length_max_for(count: int) -> int:
    """Return the longest backlog of a topic that retains `count` messages in any case."""
    return max(BACKLOG_MAX, 2 * count)


class Backlog(NamedTuple):
    """The messages that a topic's slowest cursor has not acknowledged."""

    cursor: str
    length: int
    size_bytes: int
    """The size of all retained messages. Above the topic's `bytes`, all of them are unread."""
    length_max: int

    def text_for_operators(self) -> str:
        """Describe the backlog and its limits."""
        return (
            f"cursor {self.cursor!r} is {self.length:,} messages behind "
            f"({self.size_bytes / (1 << 20):.1f} MiB), and publish() is refused beyond "
            f"{self.length_max:,} messages or {BACKLOG_BYTES_MAX >> 20} MiB"
        )

    @property
    def is_large(self) -> bool:
        """Whether the backlog deserves a warning."""
        return self.length > 0 and (
            self.length * WARNING_DIVISOR > self.length_max
            or self.size_bytes * WARNING_DIVISOR > BACKLOG_BYTES_MAX
        )

    @property
    def is_full(self) -> bool:
        """Whether another message of the average size would be refused."""
        return self.length > 0 and not self.has_room(1, self.size_bytes // self.length)

    def has_room(self, count: int, size_bytes: int) -> bool:
        """Return whether this many more messages, of this total size, fit."""
        return (
            self.length + count <= self.length_max
            and self.size_bytes + size_bytes <= BACKLOG_BYTES_MAX
        )

    def refusal(self) -> LimitExceeded:
        """Return the error for a message that does not fit. Its text is replicated."""
        return LimitExceeded(
            f"the topic's cursor {self.cursor!r} has {self.length} unread messages, and there is "
            "no room for more: run its consumer, remove it with delete_cursor() if it is "
            "abandoned, or call configure(bytes=...) to drop the oldest messages beyond that size",
            {"reason": "cursor_backlog", "cursor": self.cursor},
        )
