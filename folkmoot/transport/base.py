"""Base classes for all transports and links. Internal to this package.

`BaseTransport` owns the task group, links and listeners, and re-raises receivers' unexpected
exceptions. `BaseLink` manages the send buffer, delivers frames, and reports the close exactly once.
Subclasses implement its abstract methods to move the bytes.

Every link has the same life cycle:

    open ── close() or EOF ──> closing: flush, send EOF, and discard input until the peer's EOF
      │                           │     or until close_timeout_s
      │                           v
      └─ reset, overflow ────> ended: on_closed is called once
         or receiver bug

A closing link keeps reading because closing a TCP socket with unread data sends a reset. The reset
destroys data that the peer has not read yet, often the very frame that explains the close.
"""

from __future__ import annotations

import abc
import math
from collections.abc import Callable, Iterable
from types import TracebackType
from typing import TYPE_CHECKING, Self

import anyio
from anyio.abc import TaskGroup

from folkmoot.core.errors import FolkmootError, RemoteProtocolError, UsageError
from folkmoot.core.protocol.frame import FrameReader
from folkmoot.core.protocol.link import (
    CLOSE_TIMEOUT_S,
    SEND_BUFFER_BYTES_MAX,
    UNSENT_HIGH_BYTES,
    UNSENT_LOW_BYTES,
    Listener,
    OnLink,
    Receiver,
)
from folkmoot.runtime import loggers
from folkmoot.runtime.cancellation.shelter import protect_task
from folkmoot.runtime.cancellation.uncancelled import UncancelledTasks

if TYPE_CHECKING:
    from folkmoot.transport.tls import Tls

logger = loggers.transport

_EXIT_GRACE_S = 1.0
"""How long beyond `close_timeout_s` an exiting transport waits for its links to close."""


class BaseTransport:
    """Owns a transport's links, listeners and background tasks.

    - `_links` holds every link that has a receiver and has not been reported closed.
    - No link or listener is added once `_closing` is set.
    """

    def __init__(
        self,
        *,
        send_buffer_bytes_max: int = SEND_BUFFER_BYTES_MAX,
        close_timeout_s: float = CLOSE_TIMEOUT_S,
    ) -> None:
        self.send_buffer_bytes_max = send_buffer_bytes_max
        self.close_timeout_s = close_timeout_s
        self._group: TaskGroup | None = None
        self._tasks: UncancelledTasks | None = None
        self._links: dict[BaseLink, None] = {}  # used as an ordered set
        self._listeners: dict[Listener, None] = {}
        self._closing = False
        self._failure: BaseException | None = None

    def links_available(self) -> int:
        """Return how many more links can be opened. By default there is no practical limit."""
        return 1 << 31

    def prefetch(self, addresses: Iterable[str]) -> None:
        """Do nothing: only TCP resolves names (see Transport.prefetch)."""

    @property
    def identity(self) -> str | None:
        """The identity that this side presents to peers (see Link.identity)."""
        return None

    @property
    def can_write_at_once(self) -> bool:
        """Whether links with `immediate` set write their data before `send` returns."""
        return False

    async def __aenter__(self) -> Self:
        if self._tasks is not None or self._closing:
            raise UsageError("a transport can only be entered once: create a new one")
        self._wake_guard = anyio.Event()
        self._drained = anyio.Event()
        group = anyio.create_task_group()
        await group.__aenter__()
        group.start_soon(self._guard)
        self._group, self._tasks = group, UncancelledTasks(group)
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool | None:
        self._closing = True
        if exc_type is None:
            await self._close_all()
        else:
            for link in list(self._links):
                link.abort("the transport was closed by an error")
        group = self._group
        assert group is not None, "left before it was entered"
        self._running().end()
        group.cancel_scope.cancel()
        self._group = self._tasks = None
        try:
            return await group.__aexit__(exc_type, exc, traceback)
        finally:
            await self._dispose_all()

    async def _close_all(self) -> None:
        """Close all listeners and flush all links, within a time limit, even if cancelled."""
        with anyio.move_on_after(self.close_timeout_s + _EXIT_GRACE_S, shield=True):
            for listener in list(self._listeners):
                await listener.aclose()
            for link in list(self._links):
                link.close("the transport was closed")
            if self._links:
                await self._drained.wait()

    async def _dispose_all(self) -> None:
        """Finish closing the remaining links, whose tasks and callbacks no longer run."""
        known = self._failure
        with anyio.CancelScope(shield=True):
            for link in list(self._links):
                await link.dispose()
        if self._failure is not known and self._failure is not None:
            raise self._failure  # `_guard` has ended, so it cannot raise this

    def fail(self, error: BaseException, doing: str) -> None:
        """Log an unexpected exception, and have the transport's `async with` block raise it."""
        logger.error("a bug while %s; the transport stops", doing, exc_info=error)
        if self._failure is None:
            self._failure = error
            self._wake_guard.set()

    def add(self, link: BaseLink) -> None:
        """Track `link` until it is reported closed."""
        self._links[link] = None

    def discard(self, link: BaseLink) -> None:
        """Stop tracking a link that was reported closed."""
        self._links.pop(link, None)
        if self._closing and not self._links:
            self._drained.set()

    def add_listener(self, listener: Listener) -> None:
        """Track `listener` until it is closed."""
        self._listeners[listener] = None

    def discard_listener(self, listener: Listener) -> None:
        """Stop tracking a closed listener."""
        self._listeners.pop(listener, None)

    def accept(self, link: BaseLink, on_link: OnLink, address: str) -> bool:
        """Attach an accepted link to the receiver from `on_link`. Return False if that raises."""
        try:
            receiver = on_link(link)
        except Exception as error:  # noqa: BLE001 - re-raised by the transport's block
            link.abort(f"it was not accepted: {error!r}")
            self.fail(error, f"{link.remote} was accepted at {address}")
            return False
        link.hand_out(receiver)
        return True

    def _running(self) -> UncancelledTasks:
        if self._tasks is None:
            raise UsageError(
                f"{type(self).__name__} is not running: use it inside `async with transport:`"
            )
        return self._tasks

    def _open(self) -> UncancelledTasks:
        tasks = self._running()
        if self._closing:
            raise UsageError(f"{type(self).__name__} is closing: it cannot open connections")
        return tasks

    async def _guard(self) -> None:
        protect_task()
        try:
            await self._wake_guard.wait()
        finally:
            if self._failure is not None:
                raise self._failure


class BaseLink(abc.ABC):
    """Send buffering, backpressure, frame delivery and closing for one link.

    - Once `closed` is true, it stays true and no more frames are delivered.
    - `_pending` holds the data for the next write, and `_pending_bytes` is its total size.
    - `_send_budget` is at most the size that `_pending` can reach before the link is full, so that
      `send` needs only one comparison.
    - `is_full` is set when more than `_full_bytes` are unsent. Clearing it calls `on_room`, unless
      the link is closed.
    """

    identity: str | None = None
    tls: Tls | None = None
    certificate_ends_at = math.inf
    immediate = False
    farewell: Callable[[FolkmootError], bytes] | None = None
    is_full = False
    on_room: Callable[[], None] | None = None
    on_partial: Callable[[], None] | None = None

    def __init__(self, owner: BaseTransport, remote: str, frame_bytes_max: int) -> None:
        self.remote = remote
        self.closed = False
        self.is_paused = False
        self.writes = 0
        self._owner = owner
        self._receiver: Receiver | None = None
        self._reader = FrameReader(frame_bytes_max)
        self._pending: list[bytes] = []
        self._pending_bytes = 0
        self._full_bytes = min(UNSENT_HIGH_BYTES, owner.send_buffer_bytes_max)
        self._send_budget = self._full_bytes
        self._reason = ""

    def __repr__(self) -> str:
        state = "closed" if self.closed else f"{self.unsent_bytes} bytes unsent"
        return f"<{type(self).__name__} {self.remote}, {state}>"

    @property
    def frame_bytes_max(self) -> int:
        """The size limit for incoming frames. A change applies from the next frame."""
        return self._reader.frame_bytes_max

    @frame_bytes_max.setter
    def frame_bytes_max(self, value: int) -> None:
        self._reader.frame_bytes_max = value

    @property
    def unsent_bytes(self) -> int:
        """Bytes passed to `send` that the operating system has not accepted yet."""
        return self._pending_bytes + self._written_unsent_bytes()

    @property
    def unfinished_bytes(self) -> int:
        """The bytes received so far of an incomplete frame."""
        return self._reader.kept_bytes

    def hand_out(self, receiver: Receiver) -> None:
        """Attach the receiver, which is then guaranteed a call of `on_closed`."""
        self._receiver = receiver
        self._owner.add(self)

    def send(self, data: bytes) -> None:
        """Buffer `data` for the next write (see Link.send)."""
        if self.closed:
            return
        if not self._pending:
            self._flush_soon()
        self._pending.append(data)
        self._pending_bytes += len(data)
        if self._pending_bytes > self._send_budget:
            self._check_send_limits()

    def pause_reading(self) -> None:
        """Stop delivering frames (see Link.pause_reading)."""
        if not (self.is_paused or self.closed):
            self.is_paused = True
            self._pause()

    def resume_reading(self) -> None:
        """Resume delivering frames (see Link.resume_reading)."""
        if self.is_paused:
            self.is_paused = False
            self._resume()

    def close(self, reason: str = "") -> None:
        """Send the buffered data, then close (see Link.close)."""
        self.resume_reading()
        if not self.closed:
            self.closed = True
            self._reason = reason or "closed by this side"
            self._begin_close()

    def abort(self, reason: str) -> None:
        """Close immediately, and discard the data that has not been sent."""
        self.resume_reading()
        if not self.closed:
            self.closed = True
            self._reason = reason
        self._pending.clear()
        self._pending_bytes = 0
        self._begin_abort()

    async def dispose(self) -> None:
        """Report the link closed now. Called after the transport's tasks have stopped."""
        self._ended("the transport was closed")

    def _check_send_limits(self) -> None:
        limit = self._owner.send_buffer_bytes_max
        unsent_bytes = self.unsent_bytes
        if unsent_bytes > limit:
            self.abort(
                f"{self.remote} does not read: {unsent_bytes} bytes unsent, the limit is {limit}"
            )
        else:
            if unsent_bytes > self._full_bytes:
                self.is_full = True
            self._send_budget = self._full_bytes - self._written_unsent_bytes()

    def check_drained(self) -> None:
        """Call `on_room` if the link was full and has drained to the low-water mark."""
        if self.is_full and self.unsent_bytes <= UNSENT_LOW_BYTES:
            self._notify_drained()

    def _notify_drained(self) -> None:
        self.is_full = False
        if self.on_room is not None and not self.closed:
            self.on_room()

    def _take_pending(self) -> bytes:
        """Empty the send buffer, and return its contents for a single write."""
        pending = self._pending
        data = pending[0] if len(pending) == 1 else b"".join(pending)
        pending.clear()
        self._pending_bytes = 0
        self.writes += 1
        return data

    def _deliver(self, data: bytes) -> None:
        """Split received bytes into frames, and pass them to the receiver. Does not raise."""
        if self.closed or self._receiver is None:
            return
        try:
            reader = self._reader
            frames = reader.feed(data)
            if not frames and self.on_partial is not None:
                self.on_partial()
            while frames:
                self._receiver.on_frames(self, frames)
                # The receiver may just have raised the size limit, so retry an oversized frame.
                frames = reader.feed(b"") if reader.blocked and not self.closed else []
        except RemoteProtocolError as error:
            self.refuse(error)
        except Exception as error:  # noqa: BLE001 - re-raised by the transport's block
            self.abort(f"its receiver failed: {error!r}")
            self._owner.fail(error, f"{self.remote}'s frames were received")

    def refuse(self, error: FolkmootError) -> None:
        """Close the link, after telling the peer why if the owner has set `farewell`."""
        if self.farewell is not None:
            self.send(self.farewell(error))
        self.close(str(error))

    def _peer_ended(self) -> None:
        """Close after the peer's EOF. The reason mentions any incomplete frame."""
        retained = self._reader.kept_bytes
        inside = f" after {retained} bytes of an incomplete frame" if retained else ""
        self.close(f"closed by the other side{inside}")

    def _ended(self, reason: str) -> None:
        """Call `on_closed` once, preferring a previously recorded reason. Does not raise."""
        self.closed = True
        self.on_room = self.on_partial = None  # break reference cycles: servers rarely run the GC
        receiver, self._receiver = self._receiver, None
        if receiver is None:
            return
        try:
            receiver.on_closed(self, self._reason or reason)
        except Exception as error:  # noqa: BLE001 - re-raised by the transport's block
            self._owner.fail(error, f"the end of {self.remote} was reported")
        finally:
            self._owner.discard(self)

    @abc.abstractmethod
    def _written_unsent_bytes(self) -> int:
        """Bytes of earlier writes that the operating system has not taken."""

    @abc.abstractmethod
    def _flush_soon(self) -> None:
        """Schedule `_pending` to be written in the next event loop iteration."""

    @abc.abstractmethod
    def _pause(self) -> None:
        """Stop reading from the connection."""

    @abc.abstractmethod
    def _resume(self) -> None:
        """Resume reading. Must not call the receiver synchronously."""

    @abc.abstractmethod
    def _begin_close(self) -> None:
        """Flush and close within `close_timeout_s`. Must not call the receiver synchronously."""

    @abc.abstractmethod
    def _begin_abort(self) -> None:
        """Drop the connection, even while closing. Must not call the receiver synchronously."""
