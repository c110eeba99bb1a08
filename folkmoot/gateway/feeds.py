"""Shares one watch among streams, and keeps its recent events so that a stream can resume.

A feed is one such watch, and its readers are the HTTP streams, which have no buffers of their own.
A feed keeps a short history. It also keeps older events that its connected readers have yet to
read, within a budget that all feeds share. A reader whose position the feed does not cover, because
it is new, slow or was away, catches up from the servers: by a `resync` event with the current
state, or from the history of a topic or map.
"""

import asyncio
import math
from bisect import bisect_right
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Hashable
from contextlib import AbstractAsyncContextManager, aclosing
from copy import copy
from operator import itemgetter
from typing import Any, Protocol

import anyio
import attrs

import folkmoot
from folkmoot.gateway.events import HEARTBEAT, Position, encode_event
from folkmoot.gateway.problems import draining

LINGER_S = 30.0
IDLE_FEEDS_MAX = 256
FEED_BYTES_MAX = 1 << 20
TOTAL_BYTES = 32 << 20
BURST_BYTES = 64 << 20
"""The total bytes that all feeds may keep for slow connected readers, beyond their histories."""
_CHUNK_BYTES = 16 << 10

Data = dict[str, object]


class Followable(Protocol):
    """The source of an event stream: a primitive's live changes, and a way to catch up on them."""

    def watch(self) -> AbstractAsyncContextManager[Any]:
        """Return a context manager that yields an async iterator of the primitive's changes."""

    def describe_change(self, change: Any, /) -> tuple[str, Data]:
        """Return the name and data of an event."""

    async def catch_up(self, position: Position | None) -> tuple[Position, bytes]:
        """Return a new position, and the encoded events that take a reader there from `position`.

        `position` is None for a new reader. The size is bounded, so several calls may be needed.
        """


@attrs.frozen
class Source:
    """A watch whose new or lagging readers get the current state instead of past changes."""

    watch: Callable[..., AbstractAsyncContextManager[Any]]
    describe_change: Callable[[Any], tuple[str, Data]]
    read_state: Callable[[], Awaitable[tuple[Data, int]]]
    """Reads the resource's current state and its revision, for a `resync` event."""

    @classmethod
    def of(
        cls,
        watch: Callable[..., AbstractAsyncContextManager[Any]],
        describe_change: Callable[[Any], tuple[str, Data]],
        describe_state: Callable[[Any], Data],
    ) -> "Source":
        """Return a source whose whole state fits into one event."""

        async def read_state() -> tuple[Data, int]:
            async with watch(initial=True) as changes:
                first = await anext(changes)
            return describe_state(first.snapshot), first.revision

        return cls(watch, describe_change, read_state)

    async def catch_up(self, position: Position | None) -> tuple[Position, bytes]:
        """Return the current position, and a `resync` event with the state. Ignores `position`."""
        state, revision = await self.read_state()
        return Position(revision), encode_event("resync", Position(revision), state)


@attrs.frozen
class HistorySource(Source):
    """A watch whose past changes the servers may have kept."""

    read_history: Callable[[int, int], Awaitable[tuple[list[Any], int | None]]]
    """Returns the changes after a (revision, ordinal) position, and the revision up to which they
    are complete. That revision is None if a gap follows them.
    """

    async def catch_up(self, position: Position | None) -> tuple[Position, bytes]:
        """Return a new position, and one page of the events after `position` from the servers.

        A new reader gets a `resync` event with the current state instead. If the history has a gap,
        such an event follows the changes before the gap.
        """
        if position is None:
            return await super().catch_up(position)
        changes, revision = await self.read_history(*position)
        chunk = bytearray()
        for change in changes:
            if isinstance(change, folkmoot.Resync):
                revision = None
                break
            position = position.next(change.revision)
            kind, data = self.describe_change(change)
            chunk += encode_event(kind, position, data)
        if revision is not None:
            return Position(revision), bytes(chunk) or HEARTBEAT
        position, resync = await super().catch_up(position)
        return position, bytes(chunk) + resync


@attrs.define
class _Bursts:
    """The bytes kept for slow readers beyond the feeds' usual histories. See `BURST_BYTES`."""

    size: int = 0


class Feed:
    """One watch that several streams share, and its recent events.

    `_events` holds every event after the position `_floor`, in order.
    """

    def __init__(self, source: Followable, bytes_max: Callable[[], int], bursts: _Bursts) -> None:
        self.readers = 0
        self._positions: dict[object, Position] = {}
        """The position of the last event that each connected reader was given."""
        self._bursts = bursts
        self._burst_size = 0
        self._untrimmed = 0
        """The bytes appended since the last `_trim`."""
        self._source = source
        self._bytes_max = bytes_max
        self._events: deque[tuple[Position, bytes]] = deque()
        self._size = 0
        self._floor = Position(0)
        self._known_revision = 0
        self._changed = asyncio.Event()
        self._error: Exception | None = None
        self._task: asyncio.Task[None] | None = asyncio.create_task(self._follow())

    @property
    def has_ended(self) -> bool:
        """Whether this feed's watch has failed or was closed."""
        return self._task is None or self._task.done()

    def close(self) -> None:
        """Stop the watch, and drop its task, whose traceback would keep this feed alive."""
        task, self._task = self._task, None
        if task is not None:
            task.cancel()

    async def read(
        self, position: Position | None, heartbeat_s: float
    ) -> AsyncGenerator[bytes, None]:
        """Yield the events after `position`, and a heartbeat when idle for `heartbeat_s`."""
        reader = object()
        try:
            async with aclosing(self._read(reader, position, heartbeat_s)) as chunks:
                async for chunk in chunks:
                    yield chunk
        finally:
            self._positions.pop(reader, None)
            if self._burst_size:
                self._trim()

    async def _read(
        self, reader: object, position: Position | None, heartbeat_s: float
    ) -> AsyncGenerator[bytes, None]:
        while not self._known_revision:
            await self._wait()
        has_begun = False
        while True:
            # Also catch up if the position is ahead of the feed: it may be from before a restore.
            if position is None or not self._floor <= position <= Position(self._known_revision):
                position, chunk = await self._source.catch_up(position)
                self._known_revision = max(self._known_revision, position.revision)
            else:
                position, chunk = self._after(position)
            self._positions[reader] = position
            if not chunk and has_begun:
                if self._burst_size:
                    self._trim()
                with anyio.move_on_after(heartbeat_s):
                    await self._wait()
                    continue
            # Yield the first chunk even without events, because the HTTP headers wait for it.
            has_begun = True
            yield chunk or HEARTBEAT

    async def _wait(self) -> None:
        if isinstance(self._error, folkmoot.FolkmootError):
            # Raise a copy, because a traceback on the stored error would keep this feed alive.
            raise copy(self._error)
        if self._error is not None:
            raise self._error
        await self._changed.wait()

    def _after(self, position: Position) -> tuple[Position, bytes]:
        start, chunk = bisect_right(self._events, position, key=itemgetter(0)), b""
        for index in range(start, len(self._events)):
            position, event = self._events[index]
            chunk += event
            if len(chunk) >= _CHUNK_BYTES:
                break
        return position, chunk

    async def _follow(self) -> None:
        try:
            async with self._source.watch() as changes:
                self._restart(changes.revision)
                unread = 0
                async for change in changes:
                    if isinstance(change, folkmoot.Resync):
                        self._restart(change.revision)
                    elif (unread := unread + self._append(change)) >= _CHUNK_BYTES:
                        unread = 0
                        # Let the readers run, so that they do not fall behind in a burst.
                        await asyncio.sleep(0)
                    # A `Resync` can hold a large snapshot, so free it before waiting.
                    del change
        except folkmoot.FolkmootError as error:
            self._error = error.with_traceback(None)
        except Exception as error:  # noqa: BLE001 - each reader raises it
            self._error = error
        finally:
            self._error = self._error or draining()
            self._changed.set()

    def _restart(self, revision: int) -> None:
        self._events.clear()
        self._size, self._floor = 0, Position(revision)
        self._trim()
        self._announce(revision)

    def _append(self, change: Any) -> int:
        last = self._events[-1][0] if self._events else Position(0)
        position = last.next(change.revision)
        kind, data = self._source.describe_change(change)
        event = encode_event(kind, position, data)
        if self._untrimmed >= min(self._bytes_max(), _CHUNK_BYTES):
            self._trim()
        self._untrimmed += len(event)
        self._events.append((position, event))
        self._size += len(event)
        self._announce(change.revision)
        return len(event)

    def _trim(self) -> None:
        """Drop the oldest events until this feed is within its size limit.

        Events that a connected reader has yet to read are kept beyond that limit, as long as the
        excess of all feeds fits in `BURST_BYTES`.
        """
        history = self._bytes_max()
        self._bursts.size -= self._burst_size
        if self._size > history:
            most = history + max(BURST_BYTES - self._bursts.size, 0)
            slowest = min(
                (at for at in self._positions.values() if at >= self._floor), default=None
            )
            while self._size > history:
                if slowest is not None and self._events[0][0] > slowest and self._size <= most:
                    break
                self._floor, dropped = self._events.popleft()
                self._size -= len(dropped)
        self._burst_size, self._untrimmed = max(self._size - history, 0), 0
        self._bursts.size += self._burst_size

    def _announce(self, revision: int) -> None:
        self._known_revision = max(self._known_revision, revision)
        self._changed.set()
        self._changed.clear()


class Feeds:
    """All feeds (shared watches) of one gateway.

    A feed stays open for up to `LINGER_S` after its last reader has left, in case it reconnects.
    """

    def __init__(self, heartbeat_s: float) -> None:
        self._heartbeat_s = heartbeat_s
        self._bursts = _Bursts()
        self._feeds: dict[Hashable, Feed] = {}
        self._idle: dict[Hashable, asyncio.TimerHandle] = {}

    async def read(
        self,
        key: Hashable,
        source: Followable,
        position: Position | None,
        heartbeat_s: float = math.inf,
    ) -> AsyncGenerator[bytes, None]:
        """Yield a source's events. `key` must identify both the source and the caller's rights.

        `heartbeat_s` can shorten the gateway's interval between heartbeats.
        """
        heartbeat_s = min(heartbeat_s, self._heartbeat_s)
        if timer := self._idle.pop(key, None):
            timer.cancel()
        feed = self._feeds.get(key)
        if feed is None or feed.has_ended:
            feed = self._feeds[key] = Feed(source, self._bytes_per_feed, self._bursts)
        feed.readers += 1
        try:
            async with aclosing(feed.read(position, heartbeat_s)) as chunks:
                async for chunk in chunks:
                    yield chunk
        finally:
            feed.readers -= 1
            if not feed.readers and self._feeds.get(key) is feed:
                self._idle[key] = asyncio.get_running_loop().call_later(LINGER_S, self._drop, key)
                if len(self._idle) > IDLE_FEEDS_MAX:
                    self._drop(next(iter(self._idle)))

    def close(self) -> None:
        """Stop all watches."""
        for key in list(self._feeds):
            self._drop(key)

    def _drop(self, key: Hashable) -> None:
        if timer := self._idle.pop(key, None):
            timer.cancel()
        self._feeds.pop(key).close()

    def _bytes_per_feed(self) -> int:
        return min(FEED_BYTES_MAX, max(TOTAL_BYTES // (len(self._feeds) or 1), _CHUNK_BYTES))
