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
"""Work of one client in one turn; its first frame is taken however much it is. One unit is a frame,
an operation, a KiB or a connection that ends: some 10 us.
"""
TURN = 4096
"""Work of all clients in one turn."""
TURN_S = 0.1
"""And it takes no longer, as far as more than a few clients are concerned: what is little work may
take long where the processor is busy with other things, and members must be heard meanwhile. Much
shorter turns did harm: what each costs besides kept thousands from being served.
"""
_LOOK_CLIENTS = 64
"""The clock is looked at after so many clients."""

READ_AHEAD_BYTES, READ_AHEAD_FRAMES = 128 << 10, 256
"""How far to read past blocked commands: four times the window of a client that gets slow answers.
"""

GREETING_WORK = 10
"""What a connection that begins, and one that resumes a session, counts for. When a server has died
thousands come to another at once, and members must be heard meanwhile: they elect a leader.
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
    """The frames of each client that wait for their turn.

    - A client's frames are taken in the order in which they came, and its end behind them. Only
      liveness frames overtake, and only blocked commands.
    - A link is paused while frames are left waiting after a turn, unless it is read ahead.
    """

    def __init__(
        self,
        local: LocalMember,
        table: ConnectionTable,
        outstanding: OutstandingCommands,
        meter: WorkMeter,
    ) -> None:
        self._local = local
        self._table = table
        self._outstanding = outstanding
        self.meter = meter
        self.waiting: dict[ClientConnection, list[Frame]] = {}
        """Longest waiting first."""
        self._ended: set[ClientConnection] = set()
        """Their links have ended behind the frames that wait."""
        self._paused: set[ClientConnection] = set()

    def add(self, connection: ClientConnection, frames: list[Frame]) -> None:
        """Take what a client's link has brought. Of a connection that was closed, nothing."""
        waiting = self.waiting.get(connection)
        if waiting is not None:
            waiting.extend(frames)
        elif connection in self._table.connections:
            self.waiting[connection] = frames

    def end(self, connection: ClientConnection) -> None:
        """A client's link has ended: it leaves once its last frames had a turn."""
        self.waiting.setdefault(connection, [])
        self._ended.add(connection)

    def forget(self, connection: ClientConnection) -> None:
        """A connection is gone, and what it has sent."""
        self.waiting.pop(connection, None)
        self._ended.discard(connection)
        self._paused.discard(connection)

    def turn(self, now: float, dispatch: Dispatch) -> None:
        """Give each client its share, as far as the turn's work goes."""
        self.meter.work = 0
        ends_at, clock = now + TURN_S, self._local.clock
        for count, connection in enumerate(list(self.waiting), 1):
            if self.meter.work >= TURN or (count % _LOOK_CLIENTS == 0 and clock() >= ends_at):
                break
            frames = self.waiting.pop(connection, None)
            if frames is None:
                continue  # another client's frame has closed it
            taken = self._take_share(connection, frames, now, dispatch)
            if connection in self._ended:
                self.meter.work += 1
                self._table.closed(connection)
            elif taken < len(frames) and connection in self._table.connections:
                self.waiting[connection] = frames[taken:]
            elif connection in self._paused:
                self._paused.discard(connection)
                connection.link.resume_reading()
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
        """Whether a client waits for nothing but its turn."""
        return bool(self.waiting) and any(
            not frames or not self._must_wait(connection, frames[0])
            for connection, frames in self.waiting.items()
        )

    def _take_share(
        self, connection: ClientConnection, frames: list[Frame], now: float, dispatch: Dispatch
    ) -> int:
        """Handle a client's next frames; return how many."""
        end = self.meter.work + SHARE
        outstanding = self._outstanding
        taken = 0
        for frame in frames:
            if self.meter.work >= end:
                break
            if outstanding.size_bytes and self._must_wait(connection, frame):
                if urgent := _extract_liveness(frames, taken):
                    self.meter.work += len(urgent)
                    dispatch(connection, urgent, now)
                break
            taken += 1
            self.meter.work += 1 + (len(frame[2]) >> 10)
            dispatch(connection, [frame], now)
            if taken < len(frames) and connection not in self._table.connections:
                break
        return taken

    def _may_read_ahead(self, connection: ClientConnection) -> bool:
        """Whether the client's commands are blocked, and there is room for what follows them."""
        frames = self.waiting[connection]
        return (
            0 < len(frames) < READ_AHEAD_FRAMES
            and self._must_wait(connection, frames[0])
            and sum([len(body) for _, _, body in frames]) < READ_AHEAD_BYTES
        )

    def _must_wait(self, connection: ClientConnection, frame: Frame) -> bool:
        """Whether these are commands that others would stand behind. Nothing is behind the last."""
        outstanding = self._outstanding
        if frame[0] != COMMANDS or not outstanding.size_bytes:
            return False
        if connection in self._ended:
            return False
        return outstanding.must_wait(connection.session_id, len(frame[2]))


def _extract_liveness(frames: list[Frame], start: int) -> list[Frame]:
    """Remove and return the keep-alives and liveness probes among the frames from `start` on."""
    urgent: list[Frame] = []
    others: list[Frame] = []
    window, keep_alive = slice(start, start + READ_AHEAD_FRAMES), FrameType.KEEP_ALIVE
    for frame in frames[window]:
        is_urgent = frame[0] == keep_alive or (frame[0] == READ and frame[2] == QUESTION_BODY)
        (urgent if is_urgent else others).append(frame)
    frames[window] = others
    return urgent
