"""A server's client connections: lookup, refusal and removal.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from folkmoot.core.errors import FolkmootError, Unavailable
from folkmoot.core.protocol.client_frames import FrameType
from folkmoot.core.replica.serving.connection import ClientConnection


class ConnectionTable:
    """All client connections of one server.

    - `by_session` holds the connection that last opened or resumed each session.
    """

    def __init__(self, limit: int) -> None:
        self.limit = limit
        """The maximum number of connections. The driver lowers it to fit the open file limit."""
        self.connections: dict[ClientConnection, None] = {}
        """The open connections in order of arrival. Unlike a set, this iterates deterministically.
        """
        self.origins: Counter[str] = Counter()
        """The number of connections from each origin."""
        self.by_session: dict[int, ClientConnection] = {}
        self.on_closed: list[Callable[[ClientConnection], None]] = []
        """Cleanup callbacks of the components that keep state per connection."""

    def add(self, connection: ClientConnection) -> None:
        """Register a new client connection."""
        self.connections[connection] = None
        self.origins[connection.origin] += 1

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
        if connection in self.connections:
            del self.connections[connection]
            self.origins[connection.origin] -= 1
            if not self.origins[connection.origin]:
                del self.origins[connection.origin]
        for forget in self.on_closed:
            forget(connection)

    def disconnect_sessions(self, count: int) -> None:
        """Disconnect up to `count` clients, which resume their sessions on other servers."""
        for connection in list(self.by_session.values())[:count]:
            self.refuse(connection, Unavailable("this server is drained"))

    def cluster_formed(self) -> None:
        """Make clients reconnect, so that they learn the ID of the newly founded cluster."""
        for connection in list(self.connections):
            if connection.greeted:
                self.refuse(connection, Unavailable("the cluster has just formed: connect again"))

    def status(self) -> dict[str, object]:
        """Return this part of the server's status."""
        return {"connections": len(self.connections), "connections_max": self.limit}
