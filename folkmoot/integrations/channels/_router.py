"""The sending side: takes each call to a named channel, to this process or to another one."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

from folkmoot.integrations._bridge import unix_time
from folkmoot.integrations.channels._inbox import Inbox
from folkmoot.integrations.channels._named import NamedChannels
from folkmoot.integrations.channels._store import Letter, Store, for_each, process_of

FLUSH_POLL_S = 0.02


class Router:
    """A layer's operations, in the cluster's loop."""

    def __init__(self, store: Store) -> None:
        self.inbox = Inbox(store)
        self.named = NamedChannels(store)
        self._store, self._settings = store, store.settings
        self._changes: dict[str, dict[str, asyncio.Event]] = {}
        """By group and channel: an event that is set when the latest membership change finishes."""

    @asynccontextmanager
    async def changing(self, group: str, channel: str) -> AsyncIterator[None]:
        """Run the block after all earlier changes to this channel's membership in the group."""
        changes = self._changes.setdefault(group, {})
        earlier = changes.get(channel)
        ended = changes[channel] = asyncio.Event()
        try:
            if earlier is not None:
                await earlier.wait()
            yield
        finally:
            ended.set()
            if changes.get(channel) is ended:
                del changes[channel]
                if not changes:
                    del self._changes[group]

    @asynccontextmanager
    async def leaving(self, group: str, channel: str) -> AsyncIterator[None]:
        """Like `changing`, for `discard()`. If the block fails, still end the local membership.

        A consumer that disconnects during an outage never retries its `group_discard()`.
        """
        try:
            async with self.changing(group, channel):
                yield
        except BaseException:
            self.inbox.groups.discard(group, channel)
            raise

    async def send(self, channel: str, data: bytes) -> bool:
        """Send to one channel. Return False if it is known to be full."""
        letter = Letter(unix_time() + self._settings.expiry_s, data)
        if "!" not in channel:
            return await self.named.send(channel, letter)
        if self.inbox.owns(channel):
            await self.inbox.catch_up()
            return not self.inbox.buffers.put([channel], letter)
        await self._publish(process_of(channel), channel, letter)
        return True

    async def broadcast(self, group: str, data: bytes) -> None:
        """Send a message to every member of a group.

        Processes that recently had members get it at once, while the current routes are being read.
        The remaining routes follow. A process that no longer has members ignores the message.
        """
        for change in [*self._changes.get(group, {}).values()]:
            await change.wait()
        letter = Letter(unix_time() + self._settings.expiry_s, data)
        recent = self._store.recent_process_routes(group)

        async def send(route: str) -> None:
            if route.endswith("!"):
                await self._publish(route[:-1], group, letter)
            elif not await self.named.send(route, letter):
                self._store.drops.note(group, 1)

        async def send_to_others() -> None:
            await for_each(send, [*await self._store.read_routes(group) - recent])

        sends = [partial(send_to_others), *(partial(send, route) for route in recent)]
        await for_each(lambda start: start(), sends)

    async def add(self, group: str, channel: str) -> None:
        if "!" not in channel:
            await self._route(group, channel, self._settings.group_expiry_s)
        elif self.inbox.owns(channel):
            await self.inbox.catch_up()
            self.inbox.groups.add(group, channel)
            await self.inbox.groups.update(group)
        else:  # this route serves until the other process has created its own
            await self._route(group, f"{process_of(channel)}!new", self._settings.expiry_s)
            await self._request(process_of(channel), "add", group, channel)

    async def discard(self, group: str, channel: str) -> None:
        if "!" not in channel:
            await self._store.routes(group).delete(f"{group}/{channel}")
        elif self.inbox.owns(channel):
            await self.inbox.catch_up()
            self.inbox.groups.discard(group, channel)
            await self.inbox.groups.update(group)
        else:
            await self._request(process_of(channel), "discard", group, channel)

    async def flush(self) -> None:
        store, maps = self._store, ["parts"]
        for kind in ("groups", "named"):
            maps += [f"{kind}/{name}" for name in await store.existing(kind)]
        await for_each(lambda name: store.map(name).clear(), maps)
        self.named.clear()
        await for_each(self._flush_process, await store.existing("inbox"))

    async def _flush_process(self, process: str) -> None:
        topic, requests = self._store.inbox(process), self._store.map("requests")
        key = await self._request(process, "flush")
        while await requests.contains(key):
            if not await topic.subscribers():
                # The process has probably exited, so let the request expire.
                await requests.touch(key, self._settings.expiry_s)
                return
            await asyncio.sleep(FLUSH_POLL_S)

    async def _route(self, group: str, route: str, lifetime_s: float) -> None:
        await self._store.routes(group).set(
            f"{group}/{route}", True, expires_at=unix_time() + lifetime_s
        )

    async def _publish(self, process: str, target: str, letter: Letter) -> None:
        publish, (*parts, last) = partial(self._store.publish, process), letter.parts()
        id, deadline = secrets.token_hex(8) if parts else "", letter.deadline
        for part in parts:
            await publish(["part", id, deadline, part])
        revision = await publish(["message", id, deadline, last, len(letter.data), target])
        if process == self.inbox.process:
            await self.inbox.reach(revision)

    async def _request(self, process: str, action: str, group: str = "", channel: str = "") -> str:
        """Send a request, with a copy that outlasts the topic's retention. Return its key."""
        key = f"{process}/{secrets.token_hex(8)}"
        request = ["request", key, action, group, channel]
        deadline = unix_time() + self._settings.group_expiry_s
        async with self._store.cluster.transaction() as t:
            t.do(self._store.map("requests").set, key, request, expires_at=deadline)
            t.do(self._store.inbox(process).publish, request)
        return key
