"""Channels without `!`, which any process can read, as `runworker` does.

Each is a map whose keys sort in sending order. A queue would redeliver after a crash, which the
specification forbids, and would keep expired messages forever if nobody read them.
"""

from __future__ import annotations

import secrets
import time

from folkmoot.integrations.channels._store import Letter, Store


class NamedChannels:
    """Sends and takes messages, in the cluster's loop."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._sent_ns = 0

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
        return await self.take(channel, key) is None  # concurrent senders took the last places

    async def first(self, channel: str) -> str:
        """Wait for a message, and return the key of the oldest."""
        messages = self._store.map(f"named/{channel}")
        if not (keys := await messages.keys(limit=1)):
            async with messages.watch() as changes:
                while not (keys := await messages.keys(limit=1)):
                    await anext(changes)
        return keys[0]

    async def take(self, channel: str, key: str) -> Letter | None:
        """Remove and return a message, unless it has expired or another reader has it."""
        if (found := await self._store.map(f"named/{channel}").pop(key)) is None:
            return None
        deadline, count, data = found
        for number in range(count):
            if (part := await self._store.map("parts").pop(f"{key}/{number}")) is None:
                return None
            data += part
        return Letter(deadline, data)

    async def put_back(self, channel: str, key: str, letter: Letter | None) -> None:
        """Undo `take()`."""
        if letter is not None:
            await self._write(channel, key, letter)

    async def _write(self, channel: str, key: str, letter: Letter) -> None:
        (first, *rest), deadline = letter.parts(), letter.deadline
        for number, part in enumerate(rest):
            await self._store.map("parts").set(f"{key}/{number}", part, expires_at=deadline)
        messages = self._store.map(f"named/{channel}")
        await messages.set(key, [deadline, len(rest), first], expires_at=deadline)
