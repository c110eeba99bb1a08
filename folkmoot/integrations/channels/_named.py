"""Channels without `!`, which any process can read, as `runworker` does.

Each is a map whose keys sort in sending order. A queue would redeliver after a crash, which the
specification forbids, and would keep expired messages forever if nobody read them.

Receiving has two steps, so that it can be cancelled anywhere: `fetch()` moves the oldest message
into this process, and `claim()` hands it over without waiting. If a cancelled call leaves a message
behind, the next call claims it, or `put_back()` returns it to the map.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from weakref import WeakValueDictionary

import anyio

from folkmoot.integrations._bridge import unix_time
from folkmoot.integrations.channels._store import Letter, Store

HOLD_S = 0.5
"""How long a cancelled call's message waits for the next call in this process."""
_Fetched = tuple[str, Letter]


class NamedChannels:
    """Sends and takes messages, in the cluster's loop."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._sent_ns = 0
        self._fetched: dict[str, _Fetched] = {}
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def send(self, channel: str, letter: Letter) -> bool:
        """Append a message. Return False if the channel is full."""
        self._sent_ns = max(self._sent_ns + 1, time.time_ns())
        key = f"{self._sent_ns:020}-{secrets.token_hex(6)}"
        messages = self._store.map(f"named/{channel}")
        capacity = int(self._store.settings.capacity_of(channel))
        if await messages.size() >= capacity:
            return False
        await self._write(channel, key, letter)
        if await messages.size() <= capacity or key in await messages.keys(limit=capacity):
            return True
        # Concurrent senders filled the channel, so withdraw the message. If it is already gone, the
        # send counts as successful.
        return await self._take(channel, key) is None

    async def wait(self, channel: str) -> None:
        """Wait until the map has a message."""
        messages = self._store.map(f"named/{channel}")
        async with messages.watch() as changes:
            while not await messages.keys(limit=1):
                await anext(changes)

    async def fetch(self, channel: str) -> _Fetched | None:
        """Make the oldest message ready for `claim()`. Concurrent calls share one attempt."""
        messages = self._store.map(f"named/{channel}")
        lock = self._locks.setdefault(channel, asyncio.Lock())
        is_first = not lock.locked()
        async with lock:
            while is_first and channel not in self._fetched:
                if not (keys := await messages.keys(limit=1)):
                    break
                with anyio.CancelScope(shield=True):  # a timeout here would lose the message
                    if (letter := await self._take(channel, keys[0])) is not None:
                        self._fetched[channel] = keys[0], letter
                        break
            return self._fetched.get(channel)

    def claim(self, channel: str) -> bytes | None:
        """Remove and return the fetched message, if there is one. Any thread may call this."""
        _, letter = self._fetched.pop(channel, ("", None))
        return letter.data if letter is not None and letter.deadline > unix_time() else None

    async def put_back(self, channel: str, fetched: _Fetched | None) -> None:
        """Undo `fetch()`, unless the message is claimed soon."""
        if fetched is not None:
            await asyncio.sleep(HOLD_S)
            async with self._locks.setdefault(channel, asyncio.Lock()):
                if self._fetched.get(channel) is fetched and self.claim(channel) is not None:
                    await self._write(channel, *fetched)

    def clear(self) -> None:
        self._fetched.clear()

    async def _take(self, channel: str, key: str) -> Letter | None:
        """Remove and return a message, unless it has expired or another reader has it."""
        if (found := await self._store.map(f"named/{channel}").pop(key)) is None:
            return None
        deadline, count, data = found
        for number in range(count):
            if (part := await self._store.map("parts").pop(f"{key}/{number}")) is None:
                return None
            data += part
        return Letter(deadline, data)

    async def _write(self, channel: str, key: str, letter: Letter) -> None:
        (first, *rest), deadline = letter.parts(), letter.deadline
        for number, part in enumerate(rest):
            await self._store.map("parts").set(f"{key}/{number}", part, expires_at=deadline)
        messages = self._store.map(f"named/{channel}")
        await messages.set(key, [deadline, len(rest), first], expires_at=deadline)
