"""Reclaims a server's memory in short slices, between the iterations of its loop.

The timing of this work does not affect the result of any command.
"""

from __future__ import annotations

import time
from weakref import ref

from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.core.util import disposal
from folkmoot.server import garbage_collector

EVERY_S = 0.25
SLICE_S = 0.002


class MemoryUpkeep:
    """Does the deferred work of freeing memory, a little at a time.

    It finishes the bookkeeping of large `clear` commands, frees large discarded containers, and
    keeps the pauses of Python's cycle collector short.
    """

    def __init__(self, state: Multiplexer) -> None:
        self.due_at = 0.0
        self.is_busy = False
        """Whether work is left, so that the server should not sleep."""
        self._state = ref(state)
        self._may_freeze = not state.has_custom_types
        """Whether `gc.freeze` may be called periodically. False if there are custom state machines,
        because their data may have cycles, which are not collected while frozen.
        """

    def run(self, state: Multiplexer, now: float) -> None:
        """Do one slice of work."""
        if state is not self._state():
            self._state = ref(state)
            garbage_collector.free_replaced_state()
        elif self._may_freeze:
            garbage_collector.keep_collections_short()
        until = time.perf_counter() + SLICE_S
        while (is_busy := state.book_some() or disposal.step()) and time.perf_counter() < until:
            pass
        self.is_busy, self.due_at = is_busy, now if is_busy else now + EVERY_S
