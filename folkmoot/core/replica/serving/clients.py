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
    FrameType,
)
from folkmoot.core.replica.maintenance_timer import MaintenanceTimer
from folkmoot.core.replica.serving.backlog import Backlog
from folkmoot.core.replica.serving.connection import ClientConnection
from folkmoot.core.replica.serving.connection_table import ConnectionTable
from folkmoot.core.replica.serving.output import ClientOutput

Handler = Callable[[ClientConnection, bytes, float], None]

_ORDINARY = frozenset({FrameType.COMMANDS, FrameType.READ, FrameType.KEEP_ALIVE})
"""Frames that give nothing to do but to route and answer them."""


class Clients:
    """The entry point for all client input."""

    def __init__(
        self,
        table: ConnectionTable,
        backlog: Backlog,
        answers: ClientOutput,
        timer: MaintenanceTimer,
        handlers: Mapping[int, Handler],
    ) -> None:
        self.table = table
        self.backlog = backlog
        self.answers = answers
        self._timer = timer
        self._handlers = handlers

    def frames(
        self, connection: ClientConnection, frames: list[tuple[int, int, bytes]], now: float
    ) -> None:
        """Take a client's frames in order; a wrong one closes the connection with the reason."""
        try:
            for frame_type, _, body in frames:
                handler = self._handlers.get(frame_type)
                if handler is None:
                    raise RemoteProtocolError(
                        f"frame type {frame_type} from a client; "
                        f"protocol version {PROTOCOL_VERSION} has no such"
                    )
                if not connection.greeted and frame_type != FrameType.HELLO:
                    raise RemoteProtocolError(f"{FrameType(frame_type).name} before HELLO")
                if frame_type not in _ORDINARY:
                    self._timer.look()
                handler(connection, body, now)
        except FolkmootError as error:
            self.table.refuse(connection, error)
