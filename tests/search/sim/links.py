"""Connections between clients and servers. Each is a pair of streams, one in each direction."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from folkmoot.core.replica.serving.connection import ClientConnection
from tests.search.sim.network import Network, Stream

if TYPE_CHECKING:
    from tests.search.sim.client import SimClient
    from tests.search.sim.member import Member


class ServerLink:
    """The server's end of a client connection, with the link interface of `ClientConnection`."""

    def __init__(
        self, down: Stream, full_bytes: int, deliver: Callable[[bytes | None], None]
    ) -> None:
        self.frame_bytes_max = 1 << 14
        self.is_full = False
        self.on_room: Callable[[], None] | None = None
        self._down = down
        self._full_bytes = full_bytes
        down.on_arrival = self._check_drained
        self._deliver = deliver
        self._held: list[bytes | None] | None = None

    @property
    def unsent_bytes(self) -> int:
        return self._down.unsent_bytes

    def receive(self, data: bytes | None) -> None:
        """Deliver the client's bytes (None for a close), or buffer them if reading is paused."""
        if self._held is None:
            self._deliver(data)
        else:
            self._held.append(data)

    def pause_reading(self) -> None:
        if self._held is None:
            self._held = []

    def resume_reading(self) -> None:
        held, self._held = self._held or [], None
        for data in held:
            self._deliver(data)

    def send(self, data: bytes) -> None:
        self._down.send(data)
        self.is_full = self.is_full or self.unsent_bytes > self._full_bytes

    def close(self, reason: str = "") -> None:
        """Close the connection after the bytes already sent."""
        self._down.end()

    def abort(self, reason: str) -> None:
        """Close like `close`: bytes in flight still reach the client."""
        self._down.end()

    def _check_drained(self) -> None:
        if self.is_full and self.unsent_bytes <= self._full_bytes // 4:
            self.is_full = False
            if self.on_room is not None:
                self.on_room()


class Connection:
    """A client's connection, or its attempt at one."""

    def __init__(self, network: Network, client: SimClient, member: Member, number: int) -> None:
        self.network = network
        self.number = number
        """The number by which the client's session code identifies this connection."""
        self.client = client
        self.member = member
        self.server: ClientConnection | None = None
        self.is_dropped = False
        """Whether the client has closed the connection or crashed."""
        self._life = member.life
        self.up = Stream(network, client.name, member.name, self._to_server)
        self.down = Stream(network, member.name, client.name, self._to_client)
        network.scheduler.after(network.delay(), self._reach_server)

    def _reach_server(self) -> None:
        """Accept or refuse the connection attempt, or ignore it if the network is blocked."""
        network, member = self.network, self.member
        if self.is_dropped or not network.is_open(self.client.name, member.name):
            return  # the client's connect timeout ends the attempt
        self._life = member.life
        if not member.is_up:
            self.down.end()
            return
        if not network.is_open(member.name, self.client.name):
            return
        self.server = member.accept(self)
        self.network.trace.add("accept", member.name, self.client.name)
        network.scheduler.after(network.delay(), self._opened)

    def _opened(self) -> None:
        if not self.is_dropped:
            self.client.on_connected(self)

    def _to_server(self, stream: Stream, data: bytes | None) -> None:
        member, server = self.member, self.server
        if server is None or not member.is_up or member.life != self._life:
            self.up.drop()
            self.down.breaks()  # the host resets an unknown connection
        else:
            member.on_client_bytes(self, data)

    def _to_client(self, stream: Stream, data: bytes | None) -> None:
        if not self.is_dropped:
            self.client.on_bytes(self, data)

    def drop(self) -> None:
        """Close the client's end. Bytes already sent still reach the server."""
        self.is_dropped = True
        self.up.end()
        self.down.drop()

    def server_died(self) -> None:
        """Handle a server crash. Only a random prefix of the responses in flight arrives."""
        self.up.drop()
        self.down.breaks()

    def client_died(self) -> None:
        """Handle a client crash. Only a random prefix of the requests in flight arrives."""
        self.is_dropped = True
        self.down.drop()
        self.up.breaks()

    def breaks(self) -> None:
        """Break the connection in both directions."""
        self.up.breaks()
        self.down.breaks()

    def silence(self) -> None:
        """Stop forwarding the connection, without notice to either end."""
        self.up.silence()
        self.down.silence()
