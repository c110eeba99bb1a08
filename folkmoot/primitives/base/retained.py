"""A list that drops its oldest items first. It stores a topic's messages or a map's history.

Pure: no I/O, no clock, no randomness. The machine that uses the list decides when to drop items.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator

from folkmoot.core.util.disposal import STEP_ITEMS, Disposable, emptying

PAGE_BYTES_MAX = 256 << 10
"""The most message bytes in one page. A page includes its first message even if that is larger."""

Message = tuple[int, int, bytes]
"""A retained item: (strictly increasing number, non-decreasing stamp, data). In a topic, the number
is the message's revision, and the stamp is the log time of its publication.
"""
_DROPPED: Message = (0, 0, b"")


def _page(messages: list[Message]) -> list[Message]:
    page: list[Message] = []
    size_bytes = 0
    for message in messages:
        size_bytes += len(message[2])
        if page and size_bytes > PAGE_BYTES_MAX:
            break
        page.append(message)
    return page


class Retained(Disposable):
    """The retained messages, oldest first.

    - Revisions strictly increase. `floor` is below the oldest retained revision, and `head` is the
      newest revision ever published.
    - The first `_start` list slots belong to dropped messages. They are deleted once they make up
      half of the list, so dropping a message costs amortized O(1).
    """

    def __init__(self) -> None:
        self._messages: list[Message] = []
        self._start = 0
        self.size_bytes = 0
        self.floor = 0
        self.head = 0

    def __len__(self) -> int:
        return len(self._messages) - self._start

    def __iter__(self) -> Iterator[Message]:
        return iter(self._messages[self._start :])

    @property
    def oldest(self) -> Message:
        """The first message, which must exist."""
        return self._messages[self._start]

    def append(self, message: Message) -> None:
        """Add the newest message."""
        assert message[0] > self.head, f"revision {message[0]} after {self.head}"
        self._add(message)
        self.head = message[0]

    def drop_oldest(self) -> int:
        """Drop the oldest message; return its revision."""
        revision, _, payload = self._messages[self._start]
        self.floor = revision
        self.size_bytes -= len(payload)
        self._messages[self._start] = _DROPPED
        self._start += 1
        if self._start * 2 >= len(self._messages):
            del self._messages[: self._start]
            self._start = 0
        return revision

    def after(self, revision: int, limit: int) -> list[Message]:
        """Return the oldest messages after `revision`, up to `limit` and `PAGE_BYTES_MAX`."""
        first = bisect_right(self._messages, revision, lo=self._start, key=lambda m: m[0])
        return _page(self._messages[first : first + limit])

    def count_after(self, revision: int) -> int:
        """Return the number of messages after `revision`."""
        first = bisect_right(self._messages, revision, lo=self._start, key=lambda m: m[0])
        return len(self._messages) - first

    def size_up_to(self, revision: int, count_max: int) -> int:
        """Return the size of the oldest messages, up to `revision` and at most `count_max`."""
        count = min(len(self) - self.count_after(revision), count_max)
        return sum(len(one[2]) for one in self._messages[self._start : self._start + count])

    def last_stamped(self, stamp: int) -> int:
        """Return the number of the newest message whose stamp (its second field) is at most
        `stamp`.

        If no such message is retained, return `floor`, the number of the last dropped message.
        """
        end = bisect_right(self._messages, stamp, lo=self._start, key=lambda m: m[1])
        return self._messages[end - 1][0] if end > self._start else self.floor

    def before(self, revision: int | None, limit: int) -> tuple[list[Message], bool]:
        """Return one page below a revision, newest first, and whether older messages exist."""
        bound = self.head + 1 if revision is None else revision
        end = bisect_left(self._messages, bound, lo=self._start, key=lambda m: m[0])
        page = _page(self._messages[max(self._start, end - limit) : end][::-1])
        return page, end - len(page) > self._start

    def snapshot(self) -> list[object]:
        """Return the newest revision, the last dropped revision, and the retained messages."""
        return [self.head, self.floor, [list(message) for message in self._messages[self._start :]]]

    def restore(self, head: int, floor: int) -> None:
        """Restore the newest revision (`head`) and the last dropped revision (`floor`).

        Then call `restore_message` for each message, oldest first.
        """
        self.head, self.floor = head, floor

    def restore_message(self, message: Message) -> None:
        """Append a message from a snapshot, without changing `head`."""
        newest = self._messages[-1][0] if self._messages else self.floor
        assert newest < message[0] <= self.head, (
            f"revision {message[0]} is not above {newest}, or is above the head, {self.head}"
        )
        self._add(message)

    def _add(self, message: Message) -> None:
        self._messages.append(message)
        self.size_bytes += len(message[2])
        if len(self._messages) == STEP_ITEMS:
            self._dispose_by(emptying(self._messages, STEP_ITEMS))
