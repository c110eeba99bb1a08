"""Links: the contracts between those who move frames and those who understand them.

A LINK is one connection after it has been made, from either side. A RECEIVER is who owns it and
is called with what it brings. A TRANSPORT makes links, and owns the tasks behind them.

What every implementation keeps, and `tests/unit/transport/test_links.py` holds each of them to:

- Bulk out: whatever is sent during one turn of the event loop leaves as one write. `send` never
  blocks and never calls back.
- Bulk in: all frames of one receive come in one call. Nothing awaits between the network and the
  receiver, so there is no task, queue or wake-up per message.
- A receiver is called only from the thread of the event loop, never while it is being called, and
  not before `connect` or `on_link` has returned.
- `on_closed` comes exactly once for every link that was handed out, last, and always with a
  reason that a person can read.
- The receiver is not called while reading is paused; a link that closes resumes by itself.
- Memory is bounded: incoming by one incomplete frame (`frame_bytes_max`) and one receive,
  outgoing by the transport's `send_buffer_bytes_max`; a link that would pass it is closed.
- An owner that has much to send stops when the link `is_full`, and goes on when `on_room` is
  called.
- Bytes that are refused close their own link and nothing else. Any other exception out of a
  receiver is a bug in it: it is logged, the link is closed, and it comes out of the transport's
  `async with` block.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from types import TracebackType
from typing import Protocol, Self, runtime_checkable

from folkmoot.core.errors import RemoteProtocolError
from folkmoot.transport.frame import Frame

SEND_BUFFER_BYTES_MAX = 64 << 20
"""Default for unsent bytes per link."""
UNSENT_HIGH_BYTES = 1 << 20
"""A link with more unsent than this is full."""
UNSENT_LOW_BYTES = 256 << 10
"""A full link has room again when no more than this is unsent."""
CLOSE_TIMEOUT_S = 1.0
"""Default for how long a closing link waits for the other side to take what is left."""


class Link(Protocol):
    """One connection, after connect or accept."""

    remote: str
    """The other side's address, printable."""
    identity: str | None
    """Who the other side has proved to be; "" for TLS without a certificate, None in plain text.
    """
    closed: bool
    """Closed here, by the other side, or by an error. True before `on_closed` is called."""
    writes: int
    """How many writes have been handed to the network, for counting."""
    immediate: bool
    """Set by an owner that gathers a turn's output itself: each send is then written at once, where
    the transport can (see Transport.can_write_at_once)."""
    farewell: Callable[[RemoteProtocolError], bytes] | None
    """Set by the owner: the last frames to send when the other side's bytes are refused."""
    is_full: bool
    """So much is unsent that what can wait should not be sent now."""
    on_room: Callable[[], None] | None
    """Set by the owner: called when the link was full and has room again."""
    on_partial: Callable[[], None] | None
    """Set by the owner: called when bytes arrive that complete no frame."""

    @property
    def unsent_bytes(self) -> int:
        """Bytes sent that the operating system has not taken yet."""

    @property
    def unfinished_bytes(self) -> int:
        """Bytes that were received of a frame that is not complete."""

    @property
    def frame_bytes_max(self) -> int:
        """Largest frame accepted (see FrameReader); holds from the next frame on."""

    @frame_bytes_max.setter
    def frame_bytes_max(self, value: int) -> None: ...

    def send(self, data: bytes) -> None:
        """Buffer `data`, whole frames; it leaves with this turn's other sends as one write.

        On a closed link it does nothing: on_closed has been, or will be, called. When the unsent
        bytes pass their limit the link closes itself, and what was unsent is lost.
        """

    def pause_reading(self) -> None:
        """Bring nothing more until `resume_reading`. Repeating it is allowed.

        What the other side sends waits on its way, and soon the other side does, too. Its end is
        not noticed meanwhile.
        """

    def resume_reading(self) -> None:
        """Bring what has arrived meanwhile, and go on. Without a pause it does nothing."""

    def close(self, reason: str = "") -> None:
        """Stop receiving, deliver what is buffered (for a bounded time), then close.

        Returns at once; `on_closed` says when it is done, with `reason`. A second close does
        nothing.
        """

    def abort(self, reason: str) -> None:
        """Close at once: nothing of what is buffered is delivered for sure."""


@runtime_checkable
class HandshakeObserver(Protocol):
    """An optional method of the receiver that is passed to `Transport.connect`."""

    def on_handshake(self) -> None:
        """TCP has connected, and the TLS handshake begins. The attempt can still fail."""


class Receiver(Protocol):
    """A receiver of what links bring. One receiver may serve many links."""

    def on_frames(self, link: Link, frames: list[Frame]) -> None:
        """Take all frames of one receive.

        Raise RemoteProtocolError to refuse them: the link closes, with the error as the reason.
        """

    def on_closed(self, link: Link, reason: str) -> None:
        """Take notice that `link` brings nothing any more."""


class Listener(Protocol):
    """A place where links are accepted."""

    address: str
    """host:port, with the real port when port 0 was asked for."""

    async def aclose(self) -> None:
        """Accept no more. Links that were accepted live on."""


OnLink = Callable[[Link], Receiver]
"""Called for each accepted link; returns who owns it. May close it at once."""


class Transport(Protocol):
    """Makes links. Used as `async with transport:`, which owns the tasks behind them.

    Leaving the block closes all listeners and links; links deliver what is buffered only if it is
    left without an exception.
    """

    async def connect(self, address: str, receiver: Receiver, *, frame_bytes_max: int) -> Link:
        """Connect to `address`. Cancelled, it leaves nothing and gives `receiver` no link.

        Raises ConnectionLost, naming address and cause, when no server can be reached there;
        ConfigError for what is no address; UsageError outside of the transport's block.
        """

    def prefetch(self, addresses: Iterable[str]) -> None:
        """Resolve names now, so that a failover does not depend on DNS. Does not block."""

    async def listen(
        self, address: str, on_link: OnLink, *, frame_bytes_max: int, anonymous: bool = False
    ) -> Listener:
        """Accept links at `address`; with `anonymous` also those of TLS without a certificate.

        Raises ConfigError, naming address and cause, when it cannot be listened on.
        """

    def room(self) -> int:
        """Return how many more links there is room for now, leaving some to others."""

    @property
    def identity(self) -> str | None:
        """Who this side proves to be (see Link.identity)."""

    @property
    def can_write_at_once(self) -> bool:
        """Whether `Link.immediate` has an effect here."""

    async def __aenter__(self) -> Self: ...

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool | None: ...
