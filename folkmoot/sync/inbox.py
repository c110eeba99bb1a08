"""Passes a reader's items from the event loop to a blocking iterator or callback.

One call into the loop reads one item. The thread then takes those that the reader has offered with
it (`primitives/watching/read_ahead.py`), unless a call into the loop might raise or warn.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Awaitable, Callable, Iterator
from operator import length_hint
from typing import Generic, TypeVar

from folkmoot.api.surroundings import SURROUNDINGS
from folkmoot.core.runtime.backend import running_loop
from folkmoot.primitives.watching.read_ahead import NO_ENTRIES, Entry, ReadsAhead
from folkmoot.sync.cluster import ClusterBase
from folkmoot.sync.runtime import thread

T = TypeVar("T")


def revision_of(reader: object) -> int:
    """Return the revision of an async watch or subscription, and 0 for any other reader."""
    return reader.revision if isinstance(reader, ReadsAhead) else 0


class Inbox(Generic[T]):
    """The items of one async reader that a thread has yet to take.

    - `_read` precedes the entries of `_offered`. The event loop sets both only if both are empty.
    """

    def __init__(self) -> None:
        self.revision: int | None = None
        """The reader's revision after the last item that a thread took. None before any read."""
        self.is_closing = False
        """Whether the reader's close has begun, which the event loop may not have noticed yet."""
        self._read: Entry[T] | None = None
        """The result of the last read. If Ctrl-C interrupts the wait, the next `take` gets it."""
        self._offered: Iterator[Entry[T]] = NO_ENTRIES

    @property
    def is_empty(self) -> bool:
        """Whether the next item must come from the reader."""
        return self._read is None and not length_hint(self._offered)

    def fill(self, item: T, reader: object) -> None:
        """Store the item that the event loop has just read, and any that the reader offers."""
        if isinstance(reader, ReadsAhead):
            self._read = item, reader.revision
            self._offered = reader._read_ahead()  # noqa: SLF001
        else:
            self._read = item, 0

    def take(self, cluster: ClusterBase, read: Callable[[], Awaitable[None]]) -> T:
        """Return the next item. If necessary, run `read`, which must fill an empty inbox."""
        may_take = length_hint(self._offered) and not self.is_closing and _can_skip_loop(cluster)
        while True:
            # Get the offer first, so that a concurrent `fill` cannot make its entries overtake
            # `_read`. Make no call after removing an item: a signal handler could raise there.
            offered = self._offered
            if self._read is not None:
                (item, self.revision), self._read = self._read, None
                return item
            if may_take:
                for item, self.revision in offered:
                    return item
            cluster.run(read)
            may_take = True


def _can_skip_loop(cluster: ClusterBase) -> bool:
    """Return whether `cluster.run()` would do nothing but run its function, and run it next."""
    session, process = cluster._session, thread.this_process()  # noqa: SLF001
    loop, blocks = process.thread, process.blocks
    if session.process is not process or session.is_closed or not session.is_direct:
        return False
    if loop is None or loop.posted or loop.is_ending or loop.is_closing:
        return False
    if loop.lock_type is not threading.Lock or SURROUNDINGS.get() is not None:
        return False
    if running_loop() is not None or ("trio" in sys.modules and thread.is_in_trio()):
        return False
    return not blocks.may_enclose() or all(
        block.why_lost() is None for block in blocks.enclosing(loop.host.local.caller)
    )
