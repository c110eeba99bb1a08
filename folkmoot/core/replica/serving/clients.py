"""Dispatches client frames to their handlers.

Pure: no I/O, no clock, no randomness.

A frame that is malformed, or invalid in its connection's state, raises `RemoteProtocolError`.
The client then receives REFUSED with the reason, and its connection closes.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from folkmoot.core.errors import (
    FolkmootError,
    RemoteProtocolError,
)
from folkmoot.core.protocol.client_frames import (
    COMMANDS,
    PROTOCOL_VERSION,
    READ,
    FrameType,
)
from folkmoot.core.replica.maintenance_timer import MaintenanceTimer
from folkmoot.core.replica.serving.backlog import Backlog
from folkmoot.core.replica.serving.connection import ClientConnection
from folkmoot.core.replica.serving.connection_table import ConnectionTable
from folkmoot.core.replica.serving.instant_reads import InstantReads
from folkmoot.core.replica.serving.instant_writes import InstantWrites
from folkmoot.core.replica.serving.output import ClientOutput

Handler = Callable[[ClientConnection, bytes, float], None]

_ORDINARY = frozenset({FrameType.COMMANDS, FrameType.READ, FrameType.KEEP_ALIVE})
"""The common frame types, which do not trigger maintenance."""


class Clients:
    """The entry point for all client input."""

    def __init__(
        self,
        table: ConnectionTable,
        backlog: Backlog,
        answers: ClientOutput,
        instant_reads: InstantReads,
        instant_writes: InstantWrites,
        timer: MaintenanceTimer,
        handlers: Mapping[int, Handler],
    ) -> None:
        self.table = table
        self.backlog = backlog
        self.answers = answers
        self._instant_reads = instant_reads
        self._instant_writes = instant_writes
        self._timer = timer
        self._handlers = handlers

    def receive(self, connection: ClientConnection, frames: list[tuple[int, int, bytes]]) -> bool:
        """Accept a client's frames, and return whether the main loop must run to handle them.

        A single frame of reads or commands may be handled immediately. All others are queued.
        """
        if len(frames) == 1 and not self.backlog.waiting and connection in self.table.connections:
            ((frame_type, _, body),) = frames
            if frame_type == COMMANDS and self._instant_writes.accepts(connection):
                return self._instant_writes.run(connection, body)
            if frame_type == READ and self._instant_reads.answer(connection, body):
                return False
        self.backlog.add(connection, frames)
        return True

    def frames(
        self, connection: ClientConnection, frames: list[tuple[int, int, bytes]], now: float
    ) -> None:
        """Dispatch a client's frames in order. On an error, send it and close the connection."""
        try:
            for frame_type, _, body in frames:
                if not (frame_type in _ORDINARY and connection.greeted):
                    self._notice_unusual(connection, frame_type)
                self._handlers[frame_type](connection, body, now)
        except FolkmootError as error:
            self.table.refuse(connection, error)

    def _notice_unusual(self, connection: ClientConnection, frame_type: int) -> None:
        """Request maintenance, or raise RemoteProtocolError if the client may not send this."""
        if frame_type not in self._handlers:
            raise RemoteProtocolError(
                f"frame type {frame_type} from a client; "
                f"protocol version {PROTOCOL_VERSION} has no such request"
            )
        if not connection.greeted and frame_type != FrameType.HELLO:
            raise RemoteProtocolError(f"{FrameType(frame_type).name} before HELLO")
        self._timer.request()
