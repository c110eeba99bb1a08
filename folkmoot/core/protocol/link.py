"""The interfaces between the transport and the code that handles frames.

A `Link` is one end of an established connection. A `Receiver` owns a link and handles its frames. A
`Transport` creates links and owns their background tasks.

Every implementation gives these guarantees, which `tests/unit/transport/test_links.py` checks:

- Sends in one event loop iteration are combined into one write, unless `immediate` is set. `send`
  never blocks, and never calls the receiver.
- All frames from one read are delivered in one synchronous call, so there is no task, queue or
  wake-up per message.
- A receiver is called only on the event loop's thread, never reentrantly, and not before `connect`
  or `on_link` has returned.
- `on_closed` is called exactly once for each link that has a receiver. It is the last call, and has
  a readable reason.
- The receiver is not called while reading is paused. Closing a link resumes reading.
- Incoming memory is limited to one incomplete frame (`frame_bytes_max`) and one read. A link whose
  unsent data exceeds `send_buffer_bytes_max` is closed.
- For backpressure, an owner stops sending while `is_full` is set, and resumes in `on_room`.
- Invalid input closes only its own link. Any other exception from a receiver is a bug. It is
  logged, closes the link, and is raised from the transport's `async with` block.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from types import TracebackType
from typing import Protocol, Self, runtime_checkable

from folkmoot.core.errors import FolkmootError
from folkmoot.core.protocol.frame import Frame

SEND_BUFFER_BYTES_MAX = 64 << 20
"""The default limit on a link's unsent bytes."""
UNSENT_HIGH_BYTES = 1 << 20
"""The high-water mark: a link with more unsent bytes than this is full."""
UNSENT_LOW_BYTES = 256 << 10
"""The low-water mark: a link stops being full when its unsent bytes drop to this."""
CLOSE_TIMEOUT_S = 1.0
"""The default time for which a closing link waits for the peer to read the remaining data."""


class Link(Protocol):
    """One connection, after connect or accept."""

    remote: str
    """The other side's address, printable."""
    identity: str | None
    """The peer's authenticated identity: "" for TLS without a certificate, None without TLS."""
    certificate_ends_at: float
    """When the peer's certificate or a CA expires, in Unix seconds. Infinite without one."""
    closed: bool
    """Whether either side or an error has closed the link. Set before `on_closed` is called."""
    writes: int
    """The number of network writes so far, for statistics."""
    immediate: bool
    """Set by an owner that batches its own output. Each `send` then writes immediately, if the
    transport supports that (see Transport.can_write_at_once).
    """
    farewell: Callable[[FolkmootError], bytes] | None
    """Set by the owner: returns the final frames to send when the peer violates the protocol, or
    its user is refused.
    """
    is_full: bool
    """Whether the send buffer is backed up, so the owner should postpone non-urgent data."""
    on_room: Callable[[], None] | None
    """Set by the owner: called when the link was full and has room again."""
    on_partial: Callable[[], None] | None
    """Set by the owner: called when bytes arrive that complete no frame."""

    @property
    def unsent_bytes(self) -> int:
        """Bytes passed to `send` that the operating system has not accepted yet."""

    @property
    def unfinished_bytes(self) -> int:
        """The bytes received so far of an incomplete frame."""

    @property
    def frame_bytes_max(self) -> int:
        """The size limit for incoming frames. A change applies from the next frame."""

    @frame_bytes_max.setter
    def frame_bytes_max(self, value: int) -> None: ...

    def send(self, data: bytes) -> None:
        """Buffer whole frames, to be written with the other sends of this event loop iteration.

        This does nothing on a closed link, for which `on_closed` has been or will be called. If the
        unsent bytes exceed their limit, the link closes and discards them.
        """

    def pause_reading(self) -> None:
        """Stop delivering frames until `resume_reading`. Calling this twice is harmless.

        The peer's data backs up in the network, which eventually blocks the peer. A close by the
        peer is not noticed while reading is paused.
        """

    def resume_reading(self) -> None:
        """Resume delivering frames. This does nothing unless reading is paused."""

    def close(self, reason: str = "") -> None:
        """Stop delivering frames, flush the send buffer within a time limit, and close.

        This returns immediately, and `on_closed` is later called with `reason`. Closing again does
        nothing.
        """

    def abort(self, reason: str) -> None:
        """Close immediately. Buffered data may be lost."""


@runtime_checkable
class HandshakeObserver(Protocol):
    """An optional method of the receiver that is passed to `Transport.connect`."""

    def on_handshake(self) -> None:
        """TCP has connected, and the TLS handshake begins. The attempt can still fail."""


class Receiver(Protocol):
    """The handler of a link's incoming frames. One receiver may serve many links."""

    def on_frames(self, link: Link, frames: list[Frame]) -> None:
        """Handle all frames from one read.

        Raise RemoteProtocolError to reject them. The link then closes, with the error as its
        reason.
        """

    def on_closed(self, link: Link, reason: str) -> None:
        """Handle the end of `link`. No further calls are made for it."""


class Listener(Protocol):
    """An address at which a transport accepts connections."""

    address: str
    """host:port, with the real port when port 0 was asked for."""

    async def aclose(self) -> None:
        """Stop accepting connections. Links that were already accepted stay open."""


OnLink = Callable[[Link], Receiver]
"""Returns the receiver for a newly accepted link. It may close the link immediately."""


class Transport(Protocol):
    """Creates links. Use it as `async with transport:`, which runs their background tasks.

    Leaving the block closes all listeners and links. Buffered data is flushed only if the block
    exits without an exception.
    """

    async def connect(self, address: str, receiver: Receiver, *, frame_bytes_max: int) -> Link:
        """Connect to `address`. If cancelled, no connection remains and `receiver` gets no link.

        Raises ConnectionLost, with the address and cause, if the server is unreachable. Raises
        ConfigError for a malformed address, and UsageError outside the transport's block.
        """

    def prefetch(self, addresses: Iterable[str]) -> None:
        """Resolve names now, so that a failover does not depend on DNS. Does not block."""

    async def listen(
        self, address: str, on_link: OnLink, *, frame_bytes_max: int, anonymous: bool = False
    ) -> Listener:
        """Accept links at `address`. With `anonymous`, TLS clients need no certificate.

        Raises ConfigError, with the address and cause, if listening fails.
        """

    def links_available(self) -> int:
        """Return how many more links can be opened while leaving file descriptors in reserve."""

    @property
    def identity(self) -> str | None:
        """The identity that this side presents to peers (see Link.identity)."""

    @property
    def can_write_at_once(self) -> bool:
        """Whether links with `immediate` set are sure to write their data before `send` returns."""

    async def __aenter__(self) -> Self: ...

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool | None: ...
