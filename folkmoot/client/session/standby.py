"""An idle connection to a second server, so that a failover needs no TLS handshake.

Pure: no I/O, no clock, no randomness. Driven by `client/session/connector.py`.

Hundreds of simultaneous handshakes can take longer than a session's timeout. If a cluster has many
TLS clients, each therefore connects to a second server in advance. Usually that is the server which
it has left for the leader. A standby connection has no session, so a server at its connection limit
evicts it first.
"""

from __future__ import annotations

from folkmoot.client.session.addresses import NEVER, Addresses, Peer

_BACKOFF_MAX = 32


class Standby:
    """The standby connection, or when to open one."""

    def __init__(self, addresses: Addresses) -> None:
        self.peer: Peer | None = None
        self._addresses = addresses
        self._next_at = NEVER
        self._backoff = 1
        self.planned_for = 0
        """The number of sessions over which the next attempt was spread."""

    @property
    def due_at(self) -> float:
        """When to attempt a connection."""
        return NEVER if self.node_id else self._next_at

    @property
    def node_id(self) -> int:
        """The standby's server, or 0 if there is none or it has yet to send WELCOME."""
        return 0 if self.peer is None else self.peer.node_id

    def plan(self, current: Peer, now: float) -> None:
        """Decide whether the session, which is now on `current`, needs a standby."""
        self._backoff, self._next_at = 1, NEVER
        self.planned_for = self._addresses.sessions
        if self._addresses.needs_standby(current):
            since = max(now, self._addresses.starting_until)
            self._next_at = since + self._addresses.standby_delay_s()

    def postpone(self, now: float) -> None:
        """Back off after an attempt, or after losing the connection."""
        self._next_at = max(self._next_at, now + self._backoff * self._addresses.standby_delay_s())
        self._backoff = min(2 * self._backoff, _BACKOFF_MAX)

    def keep(self, peer: Peer) -> None:
        """Make an open connection the standby."""
        self.peer, peer.is_standby, peer.expected_leader, peer.renewed = peer, True, 0, None

    def take(self) -> Peer | None:
        """Remove and return the connection."""
        peer, self.peer = self.peer, None
        return peer
