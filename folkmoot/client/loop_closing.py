"""Notices that an asyncio event loop was closed while its tasks were still pending.

Such tasks never run their `finally` clauses, and asyncio has no hook for `close()`. But closing a
loop drops the callbacks of its timers, which a weak reference can observe.
"""

from __future__ import annotations

from asyncio import AbstractEventLoop
from collections.abc import Callable
from functools import partial
from weakref import ref

_TIMER_S = 60.0
"""The timer's period. It is short because a test's virtual clock may jump to any pending timer."""


class LoopClosing:
    """Calls a function if the loop is closed during a `with` block, in the closing thread."""

    def __init__(self, loop: AbstractEventLoop, on_closed: Callable[[], None]) -> None:
        self._loop, self._on_closed = loop, on_closed

    def __enter__(self) -> None:
        # Only the loop may keep the callback alive, so the timer's reference is weak too.
        callback = partial(self.__enter__)
        self._callback = ref(callback, self._dropped)
        self._timer = ref(self._loop.call_later(_TIMER_S, callback))

    def __exit__(self, *error: object) -> None:
        del self._callback
        if (timer := self._timer()) is not None:
            timer.cancel()

    def _dropped(self, _: object) -> None:
        if self._loop.is_closed():
            self._on_closed()
