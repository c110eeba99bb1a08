"""`call_soon` and `call_at` for both asyncio and trio. In-memory links use them to move data.

On asyncio the event loop runs the callbacks, and on trio a task does. They run in the order in
which they were scheduled. A callback that another one schedules runs in the next iteration, so runs
are as deterministic as the event loop. Times come from the loop's clock, which tests may mock.

Callbacks must not raise.
"""

from __future__ import annotations

import asyncio
import heapq
import math
from collections import deque
from collections.abc import Callable
from contextvars import copy_context
from functools import partial
from typing import Protocol

import anyio

from folkmoot.runtime.backend import running_backend
from folkmoot.runtime.cancellation.uncancelled import UncancelledTasks

Callback = Callable[[], None]


class Turns(Protocol):
    """A scheduler of callbacks on the event loop."""

    def now(self) -> float:
        """Read the event loop's clock, in seconds."""

    def call_soon(self, callback: Callback) -> object:
        """Run `callback` in the next event loop iteration."""

    def call_at(self, when: float, callback: Callback) -> object:
        """Run `callback` at time `when` on the event loop's clock."""


def start_turns(tasks: UncancelledTasks) -> Turns:
    """Return a scheduler for the running backend. On trio, this starts a task in `tasks`."""
    if running_backend() == "asyncio":
        return _AsyncioTurns()
    turns = _TaskTurns()
    tasks.start_soon(turns.run)
    return turns


class _AsyncioTurns:
    def __init__(self) -> None:
        loop = asyncio.get_running_loop()
        context = copy_context()  # receivers must not inherit the sender's context variables
        self.now = loop.time
        self.call_soon = partial(loop.call_soon, context=context)
        self.call_at = partial(loop.call_at, context=context)


class _TaskTurns:
    def __init__(self) -> None:
        self._ready: deque[Callback] = deque()
        self._timed: list[tuple[float, int, Callback]] = []
        self._sequence = 0  # keeps callbacks with equal times in scheduling order
        self._wake = anyio.Event()

    def now(self) -> float:
        return anyio.current_time()

    def call_soon(self, callback: Callback) -> None:
        self._ready.append(callback)
        self._wake.set()

    def call_at(self, when: float, callback: Callback) -> None:
        self._sequence += 1
        heapq.heappush(self._timed, (when, self._sequence, callback))
        self._wake.set()

    async def run(self) -> None:
        """Run callbacks until cancelled."""
        while True:
            now = self.now()
            while self._timed and self._timed[0][0] <= now:
                self._ready.append(heapq.heappop(self._timed)[2])
            for _ in range(len(self._ready)):
                self._ready.popleft()()
            if self._ready:
                await anyio.lowlevel.checkpoint()
            else:
                await self._sleep()

    async def _sleep(self) -> None:
        self._wake = anyio.Event()
        until = self._timed[0][0] if self._timed else math.inf
        with anyio.CancelScope(deadline=until):
            await self._wake.wait()
