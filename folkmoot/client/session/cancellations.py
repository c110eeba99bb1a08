"""Asks the server to drop sent commands whose callers have given up.

Pure: no I/O, no clock, no randomness.

A cancelled command stays in flight and consumes its sequence number. If it is still queued at the
server, the server logs a marker in its place. The command, or a copy sent on another connection,
may reach the log first, so the caller cannot know whether it was applied.
"""

from __future__ import annotations

from folkmoot.client.session.pipeline import Command, Pipeline
from folkmoot.core.protocol.client_frames import FrameType, encode

SEQUENCES_MAX = 1024
"""Maximum sequence numbers per CANCEL frame, exceeded only to complete a transaction.

The resulting frame fits in SMALL_BYTES_MAX.
"""


class Cancellations:
    """The cancelled commands of one client."""

    def __init__(self, pipeline: Pipeline) -> None:
        self._pipeline = pipeline
        self._connections: dict[Command, int] = {}
        """For each command, the connection that last carried its CANCEL, or 0 if none has."""

    def add(self, command: Command) -> None:
        """Cancel a command in flight. A transaction is cancelled once all its commands are."""
        # A command with a codec claim may record the resource's codec on the servers. Later
        # commands may rely on that record, so such a command is not cancelled.
        if command.claim is None:
            self._connections.setdefault(command, 0)

    def take_frames(self, session_id: int, connection: int) -> list[bytes]:
        """Build the CANCEL frames that this connection has not carried yet."""
        chunks: list[list[int]] = []
        for command, last_connection in list(self._connections.items()):
            if command.answered:
                del self._connections[command]
            elif (
                last_connection != connection
                and 0 < command.sequence <= self._pipeline.sent_sequence
                and self._completes_request(command)
            ):
                self._connections[command] = connection
                if not chunks or len(chunks[-1]) >= SEQUENCES_MAX:
                    chunks.append([])
                chunks[-1] += [one.sequence for one in command.together or (command,)]
        return [encode(FrameType.CANCEL, session_id, chunk) for chunk in chunks]

    def _completes_request(self, command: Command) -> bool:
        """Whether the command is outside any transaction, or ends a fully cancelled one."""
        together = command.together
        return not together or (
            command is together[-1] and all(one in self._connections for one in together[1:])
        )
