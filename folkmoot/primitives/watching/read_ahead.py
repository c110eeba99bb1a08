"""Lets a thread take a reader's buffered items without a call into the event loop for each.

The reader decodes its next few events into a `ReadAheadBatch`, but keeps them in its buffer. It
removes an event only once the thread has taken its item, and withdraws the others if it discards
the buffer. Reading ahead thus changes neither the items nor when a reader overflows, resynchronizes
or ends. `Inbox` in `sync/proxy.py` is the thread's side.
"""

from __future__ import annotations

from collections.abc import Iterator
from operator import length_hint
from typing import TYPE_CHECKING, Any, Generic, TypeVar, get_args, get_origin

if TYPE_CHECKING:
    from folkmoot.primitives.values.encoding import Values

T = TypeVar("T")

OFFERED_MAX = 64
"""The maximum number of items in an offer."""

Entry = tuple[T, int]
"""An item, and the reader's revision once that item has been read."""
NO_ENTRIES: Iterator[Any] = iter(())


class ReadsAhead(Generic[T]):
    """The interface of a watch or subscription that can offer its items to a thread."""

    if TYPE_CHECKING:

        @property
        def revision(self) -> int:
            """The revision after which reading continues."""

    def _read_ahead(self) -> Iterator[Entry[T]]:
        """Offer the items that are ready. Call it directly after a read has returned an item.

        Any thread may advance the iterator, which counts as reading. The iterator ends early if the
        reader discards its buffer, or is read in the event loop.
        """
        raise NotImplementedError


class ReadAheadBatch(Generic[T]):
    """Decoded copies of a reader's next events.

    - Threads only advance `untaken`. That is atomic, so each entry is either taken or withdrawn.
    """

    def __init__(self, entries: list[Entry[T]]) -> None:
        self._entries = entries
        self.untaken = iter(entries)
        self._buffered = len(entries)
        """The number of entries whose events the reader still has."""

    @property
    def revision(self) -> int:
        """The revision of the last entry that was taken, or 0."""
        taken = len(self._entries) - length_hint(self.untaken)
        return self._entries[taken - 1][1] if taken else 0

    def count_taken(self) -> int:
        """Return the number of entries that were taken since the last count."""
        before, self._buffered = self._buffered, length_hint(self.untaken)
        return before - self._buffered

    def withdraw(self) -> int:
        """End the offer, and return the number of entries that were taken since the last count."""
        return self._buffered - len(list(self.untaken))


def can_decode_early(values: Values[Any]) -> bool:
    """Return whether decoding runs none of the application's code.

    A custom codec or a class's validator may depend on how the preceding item was handled.
    """
    return values._is_thread_safe and _is_built_in(values._codecs._kind)  # noqa: SLF001


def _is_built_in(kind: object) -> bool:
    origin = get_origin(kind) or kind
    is_plain = origin in (None, Any, object, bool, int, float, str, bytes, list, dict)
    return is_plain and all(map(_is_built_in, get_args(kind)))
