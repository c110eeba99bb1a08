"""One client's connection on a server: its state, and what leaves on it next.

Pure: no I/O, no clock, no randomness. Driven by `core/replica/serving/clients.py` (what comes in)
and `core/replica/serving/output.py` (what leaves).

PULL, NOT PUSH. Answers, events and reads are made into frames only while the link has room for
them; until then they wait where they are small: in the replicated session (see
`session_delivery.py`), or as the question that was asked. A read's answer leaves after all events
up to the index at which it was read: so reads wait until the session's client has been told
everything.
"""

from __future__ import annotations

from collections import deque
from typing import Protocol

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import RemoteProtocolError
from folkmoot.core.protocol.client_frames import FrameType, encode
from folkmoot.core.replica.serving.read_queue import PendingRead
from folkmoot.core.replica.serving.session_delivery import SessionDelivery


class ClientLink(Protocol):
    """The part of `transport/link.py` that a connection needs."""

    frame_bytes_max: int
    is_full: bool

    @property
    def unsent_bytes(self) -> int:
        """Bytes sent that the operating system has not taken yet."""

    def send(self, data: bytes) -> None:
        """Buffer; never blocks."""

    def pause_reading(self) -> None:
        """Bring nothing more, until `resume_reading`."""

    def resume_reading(self) -> None:
        """Go on."""

    def close(self, reason: str = "") -> None:
        """Flush, then close."""

    def abort(self, reason: str) -> None:
        """Close, and drop what is unsent."""


@lazy_attrs.define(eq=False)
class ClientConnection:
    """A server's record of one client's connection.

    - `session_id` is 0 until SESSION was sent; one session is on at most one connection of a
      server.
    - `delivery` is there from then on, until the client was told that the session has ended. (Not
      for one that had ended already when its client was told of it.)
    """

    link: ClientLink
    unflushed: list[ClientConnection] = attrs.field(repr=False)
    """The server's list of connections with output; this one is in it while `out` is not empty."""
    origin: str = ""
    """Where the client connects from (see `transport/address.py`); empty: unknown."""
    identity: str = ""
    """Who it has proved to be (core/state/access/policy.py)."""
    needs_token: bool = False
    """It is encrypted and has no certificate: its HELLO has to prove who it is."""
    token_hash: bytes = attrs.field(default=b"", repr=False)
    greeted: bool = False
    session_id: int = 0
    delivery: SessionDelivery | None = None
    ending: bytes = b""
    """The frame that says that the session has ended; it leaves behind the last answers."""
    opening: bytes = b""
    """Secret hash of the session that this connection is opening."""
    is_resuming: bool = False
    """The client wants to have a session back, and has not been told yet whether it has it."""
    reads_waiting: int = 0
    """Reads that have not been answered to the end, whatever they wait for."""
    read_bytes: int = 0
    """What these take."""
    reads_behind: deque[PendingRead] = attrs.field(factory=deque, repr=False)
    """Those of them that wait for commands of this client, in the order in which they came."""
    due_reads: deque[PendingRead] = attrs.field(factory=deque)
    """Those of them that only wait for room, or for what is told before them."""
    refused_from: int = 0
    """First sequence of commands that were refused and have not come again (0: none)."""
    resumed_at: int = 0
    """First unanswered sequence when a session was resumed here (0: it was not). A frame whose low
    water lies below it was made before anything was answered here: it may be a repetition.
    """
    current_for: int = attrs.field(default=0, kw_only=True)
    """The last sequence for which this server has started to catch up (feature_gate.py)."""
    current_until: float = attrs.field(default=0.0, kw_only=True)
    """Until when that counts. Infinite while the server is still catching up."""
    sign: int = 0
    """The number of the keep-alive that this server sent for the client when it resumed (0: none).
    """
    ended_session: int = 0
    """The session that ended last on this connection: frames for it may still be under way."""
    later: bytes = b""
    """Who leads: a frame that has no hurry, and leaves with the next one."""
    out: list[bytes] = attrs.field(factory=list)
    """Frames of this turn that have not left."""

    @property
    def has_session(self) -> bool:
        """Whether the client has a session here, as far as it knows."""
        return bool(self.session_id or self.ending or self.opening or self.is_resuming)

    def is_for(self, session_id: int, frame: FrameType) -> bool:
        """Whether a frame is for the session that this connection has.

        False where it is for the one before, whose end the client has not heard of yet. Raises
        RemoteProtocolError for any other.
        """
        if session_id and session_id == self.session_id:
            return True
        if session_id and session_id == self.ended_session:
            return False
        raise RemoteProtocolError(
            f"{frame.name} for session {session_id}; "
            f"this connection has session {self.session_id or 'none'}"
        )

    def send(self, frame_type: FrameType, *fields: object) -> None:
        """Queue one frame for the end of the turn."""
        self.put(encode(frame_type, *fields))

    def put(self, frame: bytes) -> None:
        """Queue one frame for the end of the turn."""
        if not self.out:
            self.unflushed.append(self)
        if self.later:
            self.out.append(self.later)
            self.later = b""
        self.out.append(frame)

    def next_frame(self) -> bytes | None:
        """Make the next frame of what the session is still to be told; None: nothing now."""
        delivery, frame = self.delivery, None
        if delivery is not None:
            session = delivery.session
            told_all = delivery.next_sequence > session.sequence
            if not told_all or session.events.last > delivery.event_index:
                frame = delivery.next_frame()
        if frame is None and self.ending:
            frame, self.ending, self.delivery = self.ending, b"", None
        return frame

    def flush(self) -> None:
        """One write for everything of this turn."""
        if self.out:
            out, self.out = self.out, []
            self.link.send(out[0] if len(out) == 1 else b"".join(out))
