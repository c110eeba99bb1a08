"""Many clients at little cost: the client's own decisions, on plain sockets, without an event loop.

What a real client decides (where to connect, how long to wait, when to give up) is in
`core/session/session.py`, which is pure. This drives hundreds of those, each with its own
connections, from one thread. Nothing runs but in `until`.
"""

from __future__ import annotations

import contextlib
import errno
import heapq
import itertools
import os
import random
import selectors
import socket
import time
from collections.abc import Callable, Sequence

import attrs

from folkmoot.core.config import ClientConfig
from folkmoot.core.session.effects import StateChange
from folkmoot.core.session.session import SessionClient
from folkmoot.core.types import ConnectionState
from folkmoot.transport.frame import FrameReader

LOOK_S = 0.05


@attrs.define(eq=False)
class Connection:
    """One socket of one client."""

    client: OneOfMany
    number: int
    sock: socket.socket
    reader: FrameReader = attrs.field(factory=lambda: FrameReader(1 << 20))
    is_up: bool = False


class OneOfMany:
    """One client of the herd."""

    def __init__(self, herd: Herd, addresses: Sequence[str], config: ClientConfig) -> None:
        self.core = SessionClient(
            addresses, config, herd.rng, lambda: os.urandom(16), "one of many"
        )
        self.connections: dict[int, Connection] = {}
        self.changes: list[StateChange] = []
        self.due_at = float("inf")
        self._herd = herd
        self.core.start()

    def turn(self, now: float) -> None:
        """Do what is due, and what follows from what has come."""
        self.core.tick(now)
        effects = self.core.effects(now)
        for number, data in effects.send:
            connection = self.connections.get(number)
            if connection is not None and connection.is_up:
                self._herd.send(connection, data)
        for number, _ in effects.disconnect:
            self._herd.drop(self.connections.pop(number, None))
        for number, address in effects.connect:
            self.connections[number] = self._herd.connect(self, number, address)
        self.changes += [one for one in effects.notices if isinstance(one, StateChange)]
        self._herd.remind(self)


class Herd:
    """Clients that hold a session each."""

    def __init__(self, addresses: Sequence[str], count: int, config: ClientConfig) -> None:
        self.rng = random.Random(1)
        self._selector = selectors.DefaultSelector()
        self._due: list[tuple[float, int, OneOfMany]] = []
        self._numbers = itertools.count()
        self.clients = [OneOfMany(self, addresses, config) for _ in range(count)]

    def __enter__(self) -> Herd:
        for client in self.clients:
            client.turn(time.monotonic())
        return self

    def __exit__(self, *_: object) -> None:
        for client in self.clients:
            for connection in client.connections.values():
                self.drop(connection)
        self._selector.close()

    @property
    def connected(self) -> int:
        """How many have a session that is served."""
        return sum(one.core.state is ConnectionState.CONNECTED for one in self.clients)

    @property
    def lost(self) -> list[str]:
        """Why sessions were lost."""
        changes = itertools.chain.from_iterable(one.changes for one in self.clients)
        return [one.cause for one in changes if one.state is ConnectionState.EXPIRED]

    def until(self, condition: Callable[[], bool], timeout_s: float) -> None:
        """Let the clients live until then."""
        look_at, end = 0.0, time.monotonic() + timeout_s
        while (now := time.monotonic()) < end:
            if now >= look_at:
                if condition():
                    return
                look_at = now + LOOK_S
            while self._due and self._due[0][0] <= now:
                at, _, client = heapq.heappop(self._due)
                if at == client.due_at:
                    client.turn(now)
            for key, _ in self._selector.select(LOOK_S / 5):
                self._take(key.data)
        raise TimeoutError(f"{self.connected} of {len(self.clients)} are connected")

    # what the clients ask for

    def connect(self, client: OneOfMany, number: int, address: str) -> Connection:
        """Begin to connect."""
        host, port = address.rsplit(":", 1)
        connection = Connection(client, number, socket.socket())
        connection.sock.setblocking(False)
        error = connection.sock.connect_ex((host, int(port)))
        assert error in (0, errno.EINPROGRESS), os.strerror(error)
        events = selectors.EVENT_READ | selectors.EVENT_WRITE
        self._selector.register(connection.sock, events, connection)
        return connection

    def send(self, connection: Connection, data: bytes) -> None:
        """Send a few bytes, for which there is always room; a lost connection is told of later."""
        with contextlib.suppress(ConnectionError):
            connection.sock.send(data)

    def drop(self, connection: Connection | None) -> None:
        """Close."""
        if connection is not None and connection.sock.fileno() >= 0:
            self._selector.unregister(connection.sock)
            connection.sock.close()

    def remind(self, client: OneOfMany) -> None:
        """Give a client its next turn when it wants one."""
        client.due_at = client.core.due_at
        heapq.heappush(self._due, (client.due_at, next(self._numbers), client))

    # what the network brings

    def _take(self, connection: Connection) -> None:
        client, number, sock, now = (
            connection.client,
            connection.number,
            connection.sock,
            time.monotonic(),
        )
        if client.connections.get(number) is not connection:
            return  # given up a moment ago
        if not connection.is_up and not sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            connection.is_up = True
            self._selector.modify(sock, selectors.EVENT_READ, connection)
            client.core.connected(number, now)
        else:
            try:
                data = sock.recv(1 << 16)
            except OSError:
                data = b""
            if data:
                client.core.received(number, connection.reader.feed(data), now)
            else:
                self.drop(client.connections.pop(number))
                client.core.disconnected(number, "closed", now)
        client.turn(now)
