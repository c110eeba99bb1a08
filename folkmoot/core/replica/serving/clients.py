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
    PROTOCOL_VERSION,
    READ,
    FrameType,
)
from folkmoot.core.replica.maintenance_timer import MaintenanceTimer
from folkmoot.core.replica.serving.backlog import Backlog
from folkmoot.core.replica.serving.connection import ClientConnection
from folkmoot.core.replica.serving.connection_table import ConnectionTable
from folkmoot.core.replica.serving.instant_reads import InstantReads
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
        timer: MaintenanceTimer,
        handlers: Mapping[int, Handler],
    ) -> None:
        self.table = table
        self.backlog = backlog
        self.answers = answers
        self._instant_reads = instant_reads
        self._timer = timer
        self._handlers = handlers

    def receive(self, connection: ClientConnection, frames: list[tuple[int, int, bytes]]) -> bool:
        """Accept a client's frames, and return whether the main loop must run to handle them.

        A single read may be answered immediately instead. All other frames are queued.
        """
        if (
            len(frames) == 1
            and frames[0][0] == READ
            and not self.backlog.waiting
            and connection in self.table.connections
            and self._instant_reads.answer(connection, frames[0][2])
        ):
            return False
        self.backlog.add(connection, frames)
        return True

    def frames(
        self, connection: ClientConnection, frames: list[tuple[int, int, bytes]], now: float
    ) -> None:
        """Dispatch a client's frames in order. On an error, send it and close the connection."""
        try:
            for frame_type, _, body in frames:
                handler = self._handlers.get(frame_type)
                if handler is None:
                    raise RemoteProtocolError(
                        f"frame type {frame_type} from a client; "
                        f"protocol version {PROTOCOL_VERSION} has no such request"
                    )
                if not connection.greeted and frame_type != FrameType.HELLO:
                    raise RemoteProtocolError(f"{FrameType(frame_type).name} before HELLO")
                if frame_type not in _ORDINARY:
                    self._timer.request()
                handler(connection, body, now)
        except FolkmootError as error:
            self.table.refuse(connection, error)
