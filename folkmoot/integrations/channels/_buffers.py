"""The unread messages of this process's channels. One loop adds them, and any loop reads them."""

from __future__ import annotations

import _thread
import asyncio
import itertools
from collections import deque
from collections.abc import Callable, Iterable

from folkmoot import ClosedError
from folkmoot.integrations._bridge import unix_time, wake
from folkmoot.integrations.channels._store import Letter


class Buffers:
    """A bounded queue for each channel that has messages."""

    def __init__(self, capacity_of: Callable[[str], int]) -> None:
        self._capacity_of = capacity_of
        self._lock = _thread.RLock()  # gevent does not patch this one
        self._queues: dict[str, deque[tuple[int, Letter]]] = {}
        self._waiters: dict[str, list[asyncio.Future[None]]] = {}
        self._order = itertools.count()
        self._is_closed = False

    def put(self, channels: Iterable[str], letter: Letter) -> int:
        """Add a message to channels, and return how many of them were full."""
        item, time, full = (next(self._order), letter), unix_time(), 0
        waiters: list[asyncio.Future[None]] = []
        with self._lock:
            for channel in channels:
                if self._size(channel, time) >= self._capacity_of(channel):
                    full += 1
                    continue
                self._queues.setdefault(channel, deque()).append(item)
                waiters += self._waiters.pop(channel, ())
                waiters += self._waiters.pop(channel[: channel.index("!") + 1], ())
        wake(waiters)
        return full

    async def get(self, channel: str) -> bytes:
        """Wait for a message, and remove it. A cancelled call removes nothing."""
        while True:
            with self._lock:
                if (data := self._pop(channel)) is not None:
                    return data
                if self._is_closed:
                    raise ClosedError(f"channel {channel!r} has ended: its cluster is closed")
                waiter = asyncio.get_running_loop().create_future()
                waiters = self._waiters.setdefault(channel, [])
                waiters.append(waiter)
            try:
                await waiter
            except asyncio.CancelledError:
                with self._lock:
                    waiters.remove(waiter)
                    if not self._waiters.get(channel):
                        self._waiters.pop(channel, None)
                raise

    def sweep(self) -> None:
        """Drop expired messages, including those of consumers that have ended."""
        with self._lock:
            time = unix_time()
            for channel in list(self._queues):
                self._size(channel, time)

    def clear(self) -> None:
        with self._lock:
            self._queues.clear()

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            wake([waiter for waiters in self._waiters.values() for waiter in waiters])

    def _pop(self, channel: str) -> bytes | None:
        if channel.endswith("!"):
            self.sweep()
            names = [name for name in self._queues if name.startswith(channel)]
            channel = min(names, key=lambda name: self._queues[name][0][0], default=channel)
        return self._queues[channel].popleft()[1].data if self._size(channel, unix_time()) else None

    def _size(self, channel: str, time: float) -> int:
        """Return a channel's length, after dropping what has expired."""
        if (queue := self._queues.get(channel)) is None:
            return 0
        while queue and queue[0][1].deadline <= time:
            queue.popleft()
        if not queue:
            del self._queues[channel]
        return len(queue)
