"""Fair scheduling of client frames, with backpressure.

Pure: no I/O, no clock, no randomness.

In one turn each client gets at most SHARE units of work, and all clients together at most TURN.
The remaining frames wait here, and go first in the next turn. Their link is paused meanwhile, so
the server buffers at most one receive per client and TCP slows the sender down.

    turn 1    A's frames: |share|share|share|      B's: |one|        A, B
    turn 2                      |share|share|      C's: |one|        A, C      A is not read
    turn 3                            |share|                        A         A is read again

COMMANDS frames also wait while their session has so much in flight that it would delay other
sessions (see `OutstandingCommands.is_full`). That can take long, so keep-alives and liveness probes
overtake them, and the link is read until READ_AHEAD_BYTES are waiting.
"""

from __future__ import annotations

import math
from collections.abc import Callable

from folkmoot.core import lazy_attrs
from folkmoot.core.protocol.client_frames import COMMANDS, QUESTION_BODY, READ, FrameType
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.outstanding_commands import OutstandingCommands
from folkmoot.core.replica.serving.connection import ClientConnection
from folkmoot.core.replica.serving.connection_table import ConnectionTable

SHARE = 1024
"""The work budget of one client per turn. Its first frame is handled whatever it costs. A unit is
about 10 µs: one frame, one operation, one KiB or one closed connection.
"""
TURN = 4096
"""The work budget of all clients together in one turn."""
TURN_S = 0.1
"""The time limit for client frames in one turn, checked every few dozen clients. On a busy CPU
even a little work can take long enough to delay Raft messages. With a much lower limit, the fixed
cost of each turn prevents serving thousands of clients.
"""
_CLIENTS_PER_CLOCK_CHECK = 64
"""How many clients are served between two readings of the clock."""

READ_AHEAD_BYTES, READ_AHEAD_FRAMES = 128 << 10, 256
"""How many bytes and frames may be queued for a client whose commands are blocked by backpressure.
The server keeps reading up to these limits, to find keep-alives that follow the commands. This is
four times the send window of a client whose responses are slow.
"""

HANDSHAKE_WORK = 10
"""The work units charged for a HELLO or a session resume. When a server dies, thousands of clients
reconnect at once, and they must not delay the messages of the election.
"""

Frame = tuple[int, int, bytes]
Dispatch = Callable[[ClientConnection, list[Frame], float], None]


@lazy_attrs.define
class WorkMeter:
    """The work done for clients in this turn. Each frame handler adds its cost."""

    work: int = 0
    deferred_at: float = -math.inf
    """When a turn last left frames waiting."""


class Backlog:
    """Queues each client's received frames until they are scheduled.

    - A client's frames are handled in arrival order, followed by its disconnection. The only
      exception is that keep-alives and liveness probes overtake blocked commands.
    - A link with frames left after a turn is paused, unless it is being read past blocked commands.
    """

    def __init__(
        self,
        local: LocalMember,
        table: ConnectionTable,
        outstanding: OutstandingCommands,
        meter: WorkMeter,
    ) -> None:
        self._member = local
        self._table = table
        self._outstanding = outstanding
        self.meter = meter
        self.waiting: dict[ClientConnection, list[Frame]] = {}
        """The unhandled frames of each connection, with the longest-waiting connection first."""
        self._ended: set[ClientConnection] = set()
        """Connections whose link has closed, but which may still have queued frames."""
        self._paused: set[ClientConnection] = set()

    def add(self, connection: ClientConnection, frames: list[Frame]) -> None:
        """Queue the frames received from a client. They are ignored if the connection is closed."""
        waiting = self.waiting.get(connection)
        if waiting is not None:
            waiting.extend(frames)
        elif connection in self._table.connections:
            self.waiting[connection] = frames

    def end(self, connection: ClientConnection) -> None:
        """Record that a client's link has closed.

        Its queued frames are still handled up to one turn's budget (SHARE). The rest are dropped.
        """
        self.waiting.setdefault(connection, [])
        self._ended.add(connection)

    def forget(self, connection: ClientConnection) -> None:
        """Drop a closed connection and its queued frames."""
        self.waiting.pop(connection, None)
        self._ended.discard(connection)
        self._paused.discard(connection)

    def turn(self, now: float, dispatch: Dispatch) -> None:
        """Handle each client's share of frames, until the turn's budget is spent."""
        meter, waiting = self.meter, self.waiting
        meter.work = 0
        if len(waiting) == 1 and not (self._outstanding.size_bytes or self._ended or self._paused):
            # One frame from one client, with no commands ahead of it, leaves nothing to schedule.
            ((connection, arrived),) = waiting.items()
            if len(arrived) == 1:
                del waiting[connection]
                meter.work = 1 + (len(arrived[0][2]) >> 10)
                dispatch(connection, arrived, now)
                return
        for count, connection in enumerate(list(waiting), 1):
            frames = waiting.pop(connection, None)
            if frames is None:
                continue  # handling another client's frame closed this connection
            left = self._take_share(connection, frames, now, dispatch)
            if connection in self._ended:
                meter.work += 1
                self._table.closed(connection)
            elif left and connection in self._table.connections:
                waiting[connection] = left
            elif connection in self._paused:
                self._paused.discard(connection)
                connection.link.resume_reading()
            if not waiting:
                return
            if meter.work >= TURN or (
                count % _CLIENTS_PER_CLOCK_CHECK == 0 and self._member.clock() >= now + TURN_S
            ):
                break
        self._limit_reading(now)

    def _limit_reading(self, now: float) -> None:
        """Pause the links of the clients whose frames this turn has left waiting."""
        for connection in self.waiting:
            self.meter.deferred_at = now
            if self._may_read_ahead(connection):
                if connection in self._paused:
                    self._paused.discard(connection)
                    connection.link.resume_reading()
            elif connection not in self._paused:
                self._paused.add(connection)
                connection.link.pause_reading()

    @property
    def is_due(self) -> bool:
        """Whether any client has queued input that is not blocked by backpressure."""
        return bool(self.waiting) and any(
            not frames or not self._must_wait(connection, frames[0])
            for connection, frames in self.waiting.items()
        )

    def _take_share(
        self, connection: ClientConnection, frames: list[Frame], now: float, dispatch: Dispatch
    ) -> list[Frame]:
        """Handle a client's next frames, up to its work budget. Return the others."""
        meter, outstanding = self.meter, self._outstanding
        end = meter.work + SHARE
        for taken, frame in enumerate(frames):
            if taken and (meter.work >= end or connection not in self._table.connections):
                return frames[taken:]
            size_bytes = len(frame[2])
            if outstanding.size_bytes + size_bytes > outstanding.uncontested_bytes and (
                self._must_wait(connection, frame)
            ):
                if urgent := _extract_liveness(frames, taken):
                    meter.work += len(urgent)
                    dispatch(connection, urgent, now)
                return frames[taken:]
            meter.work += 1 + (size_bytes >> 10)
            dispatch(connection, [frame], now)
        return []

    def _may_read_ahead(self, connection: ClientConnection) -> bool:
        """Whether to keep reading from a client whose commands are blocked, to find keep-alives.

        True while its queued frames are below both READ_AHEAD_FRAMES and READ_AHEAD_BYTES.
        """
        frames = self.waiting[connection]
        return (
            0 < len(frames) < READ_AHEAD_FRAMES
            and self._must_wait(connection, frames[0])
            and sum([len(body) for _, _, body in frames]) < READ_AHEAD_BYTES
        )

    def _must_wait(self, connection: ClientConnection, frame: Frame) -> bool:
        """Whether backpressure blocks a frame. It blocks only commands, and only on open links."""
        outstanding = self._outstanding
        if frame[0] != COMMANDS or not outstanding.size_bytes:
            return False
        if connection in self._ended:
            return False
        return outstanding.must_wait(connection.session_id, len(frame[2]))


def _extract_liveness(frames: list[Frame], start: int) -> list[Frame]:
    """Remove and return the keep-alives and liveness probes among the frames from `start` on.

    At most READ_AHEAD_FRAMES frames are examined.
    """
    urgent: list[Frame] = []
    others: list[Frame] = []
    window, keep_alive = slice(start, start + READ_AHEAD_FRAMES), FrameType.KEEP_ALIVE
    for frame in frames[window]:
        is_urgent = frame[0] == keep_alive or (frame[0] == READ and frame[2] == QUESTION_BODY)
        (urgent if is_urgent else others).append(frame)
    frames[window] = others
    return urgent
