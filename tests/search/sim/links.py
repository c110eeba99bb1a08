"""Clients' connections. Each has two streams, which live and die together."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from folkmoot.core.replica.serving.connection import ClientConnection
from tests.search.sim.network import Network, Stream

if TYPE_CHECKING:
    from tests.search.sim.client import SimClient
    from tests.search.sim.member import Member


class ServerLink:
    """The server's end of a client's connection: what `ClientConnection` needs of a link."""

    def __init__(
        self, down: Stream, full_bytes: int, deliver: Callable[[bytes | None], None]
    ) -> None:
        self.frame_bytes_max = 1 << 14
        self.is_full = False
        self.on_room: Callable[[], None] | None = None
        self._down = down
        self._full_bytes = full_bytes
        down.on_arrival = self._look_for_room
        self._deliver = deliver
        self._held: list[bytes | None] | None = None

    @property
    def unsent_bytes(self) -> int:
        """Bytes that are under way."""
        return self._down.unsent_bytes

    def receive(self, data: bytes | None) -> None:
        """Pass on what the client has sent, or its end, unless reading is paused."""
        if self._held is None:
            self._deliver(data)
        else:
            self._held.append(data)

    def pause_reading(self) -> None:
        """Keep what comes."""
        if self._held is None:
            self._held = []

    def resume_reading(self) -> None:
        """Pass on what was kept."""
        held, self._held = self._held or [], None
        for data in held:
            self._deliver(data)

    def send(self, data: bytes) -> None:
        """Send to the client."""
        self._down.send(data)
        self.is_full = self.is_full or self.unsent_bytes > self._full_bytes

    def close(self, reason: str = "") -> None:
        """Close behind what was sent."""
        self._down.end()

    def abort(self, reason: str) -> None:
        """Close; the client has what has left already."""
        self._down.end()

    def _look_for_room(self) -> None:
        if self.is_full and self.unsent_bytes <= self._full_bytes // 4:
            self.is_full = False
            if self.on_room is not None:
                self.on_room()


class Connection:
    """A client's connection, or its attempt at one."""

    def __init__(self, network: Network, client: SimClient, member: Member, number: int) -> None:
        self.network = network
        self.number = number
        """By which the client knows it."""
        self.client = client
        self.member = member
        self.server: ClientConnection | None = None
        self.is_dropped = False
        """The client has let it go."""
        self._life = member.life
        self.up = Stream(network, client.name, member.name, self._to_server)
        self.down = Stream(network, member.name, client.name, self._to_client)
        network.scheduler.after(network.delay(), self._knock)

    def _knock(self) -> None:
        """The attempt arrives at the server's machine, or stalls on its way."""
        network, member = self.network, self.member
        if self.is_dropped or not network.is_open(self.client.name, member.name):
            return  # the client's own timeout ends it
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
            self.down.breaks()  # the machine answers that there is no such connection
        else:
            member.on_client_bytes(self, data)

    def _to_client(self, stream: Stream, data: bytes | None) -> None:
        if not self.is_dropped:
            self.client.on_bytes(self, data)

    def drop(self) -> None:
        """The client closes, behind what it has sent."""
        self.is_dropped = True
        self.up.end()
        self.down.drop()

    def server_died(self) -> None:
        """The server is gone: its answers arrive up to some point."""
        self.up.drop()
        self.down.breaks()

    def client_died(self) -> None:
        """The client is gone without closing."""
        self.is_dropped = True
        self.down.drop()
        self.up.breaks()

    def breaks(self) -> None:
        """The connection is lost for both."""
        self.up.breaks()
        self.down.breaks()

    def silence(self) -> None:
        """Stop forwarding the connection, without notice to either end."""
        self.up.silence()
        self.down.silence()
