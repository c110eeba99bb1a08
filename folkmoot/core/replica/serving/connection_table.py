"""A server's client connections: lookup, refusal and removal.

Pure: no I/O, no clock, no randomness.

A full server has spare connections for operators. It can recognize an operator only by the HELLO
frame, so it accepts connections beyond its limit as *candidates*, and decides in `admit`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from folkmoot.core.diagnostics.status import ConnectionSection
from folkmoot.core.errors import FolkmootError, Overloaded, Unavailable
from folkmoot.core.protocol.client_frames import FrameType
from folkmoot.core.replica.serving.connection import ClientConnection

SPARE_MAX = 8
"""The most connections that operators may have beyond the limit."""


class ConnectionTable:
    """All client connections of one server.

    - `by_session` holds the connection that last opened or resumed each session.
    - `candidates` and `spares` are disjoint parts of `connections`. They count neither towards the
      limit nor in `origins`.
    """

    def __init__(self, limit: int) -> None:
        self.limit = limit
        """The maximum number of connections. The driver lowers it to fit the open file limit."""
        self.connections: dict[ClientConnection, None] = {}
        """The open connections in order of arrival. Unlike a set, this iterates deterministically.
        """
        self.candidates: dict[ClientConnection, float] = {}
        """The connections beyond the limit that have not sent HELLO, with their arrival times."""
        self.spares: set[ClientConnection] = set()
        """The connections beyond the limit that belong to operators."""
        self.origins: Counter[str] = Counter()
        """The number of connections from each origin."""
        self.by_session: dict[int, ClientConnection] = {}
        self.on_closed: list[Callable[[ClientConnection], None]] = []
        """Cleanup callbacks of the components that keep state per connection."""

    def add(self, connection: ClientConnection) -> None:
        """Register a new client connection."""
        self.connections[connection] = None
        self.origins[connection.origin] += 1

    def add_candidate(self, connection: ClientConnection, now: float) -> None:
        """Register a connection for which there is no room unless it is an operator's."""
        self.connections[connection] = None
        self.candidates[connection] = now

    @property
    def used(self) -> int:
        """The number of connections that count towards the limit."""
        return len(self.connections) - len(self.candidates) - len(self.spares)

    def is_counted(self, connection: ClientConnection) -> bool:
        """Return whether a connection is open and counts towards the limit."""
        return (
            connection in self.connections
            and connection not in self.candidates
            and connection not in self.spares
        )

    def admit(self, connection: ClientConnection) -> None:
        """Find room for a client that has sent HELLO, if it is a candidate, or raise Overloaded."""
        if connection not in self.candidates:
            return
        if self.used < self.limit:
            del self.candidates[connection]
            self.add(connection)
        elif not self.make_spare(connection):
            raise self.full_error()

    def make_spare(self, connection: ClientConnection) -> bool:
        """Exempt a connection from the limit if it is an operator's and a spare one is free."""
        if not connection.is_operator or len(self.spares) >= SPARE_MAX:
            return False
        self._release(connection)
        self.spares.add(connection)
        return True

    def full_error(self) -> Overloaded:
        """Return the error for a client that finds no room."""
        return Overloaded(f"{self.limit} clients are connected, the limit")

    def refuse(self, connection: ClientConnection, error: FolkmootError) -> None:
        """Send the error to the client, and close its connection."""
        connection.send(FrameType.REFUSED, error.code, Exception.__str__(error))
        connection.flush()
        connection.link.close(str(error))
        self.closed(connection)

    def closed(self, connection: ClientConnection) -> None:
        """Remove a closed connection, and run the cleanup callbacks.

        Its session stays open, and can be resumed until it expires.
        """
        self._release(connection)
        self.connections.pop(connection, None)
        for forget in self.on_closed:
            forget(connection)

    def _release(self, connection: ClientConnection) -> None:
        """Remove a connection from whichever of `origins`, `candidates` and `spares` has it."""
        if self.is_counted(connection):
            self.origins[connection.origin] -= 1
            if not self.origins[connection.origin]:
                del self.origins[connection.origin]
        self.candidates.pop(connection, None)
        self.spares.discard(connection)

    def disconnect_sessions(self, count: int) -> None:
        """Disconnect up to `count` clients, which resume their sessions on other servers."""
        for connection in list(self.by_session.values())[:count]:
            self.refuse(connection, Unavailable("this server is drained"))

    def cluster_formed(self) -> None:
        """Make clients reconnect, so that they learn the ID of the newly founded cluster."""
        for connection in list(self.connections):
            if connection.greeted:
                self.refuse(connection, Unavailable("the cluster has just formed: connect again"))

    def status(self) -> ConnectionSection:
        """Return this part of the server's status."""
        return {"connections": self.used, "connections_max": self.limit}
