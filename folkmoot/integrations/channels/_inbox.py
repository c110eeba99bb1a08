"""The receiving side of a process: reads its topic, and fills the buffers of its channels.

    ["part", id, deadline, data]                     a leading part of a large message
    ["message", id, deadline, data, size, target]    the rest, for a channel (with `!`) or a group
    ["request", key, action, group, channel]         "add", "discard" or "flush"

The topic orders membership changes and messages. A change that this process makes itself skips
the topic, and calls `catch_up()` first instead.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable
from typing import Any, Self

import anyio

from folkmoot import ClosedError, ConnectionState, Gap, Resync, SessionClosed
from folkmoot.integrations._bridge import unix_time
from folkmoot.integrations.channels._buffers import Buffers
from folkmoot.integrations.channels._groups import Groups
from folkmoot.integrations.channels._store import (
    CONCURRENCY,
    RETRY_S,
    Letter,
    Store,
    logger,
    process_of,
)

SWEEP_S = 5.0
_TASKS: set[asyncio.Task[None]] = set()
"""Keeps the inbox tasks alive, because asyncio holds only weak references to tasks."""


class Inbox:
    """This process's channels. Its coroutines run in the cluster's loop."""

    def __init__(self, store: Store) -> None:
        self.process = store.new_process()
        self.buffers = Buffers(store.settings.capacity_of)
        self.groups = Groups(store, self.process)
        self.is_open = False
        self._store = store
        self._position = 0
        self._advanced = asyncio.Event()
        self._has_chores = asyncio.Event()
        self._parts: dict[str, Letter] = {}
        self._finished_requests: list[str] = []

    def new_channel(self, prefix: str) -> str:
        return f"{prefix}.{self.process}!{secrets.token_hex(8)}"

    def owns(self, channel: str) -> bool:
        return process_of(channel) == self.process

    async def open(self) -> Self:
        """Start the tasks, which last until the cluster closes."""
        self._topic = self._store.inbox(self.process)  # kept open, or it could be removed as idle
        async with self._topic.subscribe() as items:
            if not self.is_open:
                self.is_open, self._position = True, items.revision
                task = asyncio.create_task(self._run())
                _TASKS.add(task)
                task.add_done_callback(_TASKS.discard)
        return self

    async def catch_up(self) -> None:
        """Wait until everything that has been sent to this process is in its buffers."""
        topic = await self._store.inbox(self.process).describe()
        if topic.retained:
            await self.reach(topic.newest)

    async def reach(self, revision: int) -> None:
        while self._position < revision:
            await self._advanced.wait()

    async def _run(self) -> None:
        try:
            async with self._store.cluster.states() as changes, anyio.create_task_group() as tasks:
                tasks.start_soon(self._repeat, self._read)
                tasks.start_soon(self._repeat, self._tidy)
                async for change in changes:
                    if change.state is ConnectionState.EXPIRED:
                        self.groups.note_lost_session()
                        self._has_chores.set()
                tasks.cancel_scope.cancel()
        finally:
            self.buffers.close()

    async def _repeat(self, step: Callable[[], Awaitable[None]]) -> None:
        logged: type | None = None
        while True:
            try:
                await step()
                logged = None
            except (ClosedError, SessionClosed):
                return
            except Exception as error:  # noqa: BLE001 - every consumer here depends on it
                if type(error) is not logged:
                    logger.warning("the channel layer is retrying: %s", error)
                logged = type(error)
                await asyncio.sleep(RETRY_S)

    async def _read(self) -> None:
        async with self._store.inbox(self.process).subscribe(since=self._position) as items:
            async for item in items:
                if isinstance(item, Resync):
                    await self._recover(item.snapshot)
                # Advance before handling the item, so that a malformed one is not read again.
                self._position = item.revision
                self._advanced.set()
                self._advanced.clear()
                if not isinstance(item, Resync):
                    self._handle(item.value)

    async def _recover(self, gap: Gap) -> None:
        """Carry out the requests that the subscription missed, from their copies in a map.

        Messages may be lost in a gap, but a request such as `group_discard` must not be.
        """
        logger.warning(
            "the channel layer may have missed messages, because this process was paused, "
            "disconnected or too slow"
        )
        pending = await self._store.map("requests").entries(prefix=f"{self.process}/")
        for entry in sorted(pending.values(), key=lambda entry: entry.version):
            if gap.after < entry.version <= gap.upto:
                self._handle(entry.value)

    def _handle(self, value: Any) -> None:
        match value:
            case ["message", id, deadline, data, size, target]:
                # Drop the message if some of its parts were missed.
                if len(data := self._earlier_parts(id) + data) == size:
                    self._deliver(target, Letter(deadline, data))
            case ["part", id, deadline, data]:
                self._parts[id] = Letter(deadline, self._earlier_parts(id) + data)
            case ["request", key, "add" | "discard" | "flush" as action, group, channel]:
                if action == "add":
                    self.groups.add(group, channel)
                elif action == "discard":
                    self.groups.discard(group, channel)
                else:
                    self.groups.clear()
                    self.buffers.clear()
                self._finished_requests.append(key)
                self._has_chores.set()
            case _:
                logger.warning("the channel layer skipped a message: publish through the layer")

    def _earlier_parts(self, id: str) -> bytes:
        return self._parts.pop(id).data if id in self._parts else b""

    def _deliver(self, target: str, letter: Letter) -> None:
        if "!" in target:
            if self.buffers.put([target], letter):
                logger.warning("channel %r is full, and lost a message: raise its capacity", target)
        elif full := self.buffers.put(self.groups.members(target), letter):
            self._store.drops.note(target, full)

    async def _tidy(self) -> None:
        self._has_chores.clear()
        self.buffers.sweep()
        self._parts = {id: part for id, part in self._parts.items() if part.deadline > unix_time()}
        while keys := self._finished_requests[:CONCURRENCY]:
            await self._store.map("requests").delete_many(keys)
            del self._finished_requests[: len(keys)]
        await self.groups.repair()
        with anyio.move_on_after(SWEEP_S):
            await self._has_chores.wait()
