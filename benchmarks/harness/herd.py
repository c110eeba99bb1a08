"""Thousands of clients in one thread: the real session core on plain sockets (Linux only).

`client/session/session.py` makes every decision of a real client: when to send a keep-alive, which
server to try, and when a session is lost. This module replaces only the tasks and the event loop
around it. The clients run only inside `Herd.until`.
"""

from __future__ import annotations

import gc
import heapq
import itertools
import math
import os
import random
import select
import socket
import time
from collections import Counter, deque
from collections.abc import Callable, Sequence
from contextlib import suppress

from folkmoot.client.resource import OVERLOAD_SHARE
from folkmoot.client.session.effects import StateChange
from folkmoot.client.session.pipeline import Command
from folkmoot.client.session.resources import Target
from folkmoot.client.session.session import SessionClient
from folkmoot.core.config import ClientConfig
from folkmoot.core.protocol.address import parse_address
from folkmoot.core.protocol.frame import FrameReader
from folkmoot.core.types import ConnectionState
from folkmoot.transport.credentials import Credentials
from folkmoot.transport.tls import Tls

CHECK_S = 0.05
"""How often `Herd.until` evaluates its condition."""
BATCH_MAX = 256
"""Timers and sockets take turns in batches of this size, so that neither starves the other."""
STARTS_MAX = 16
"""How many new clients begin to connect after each batch that leaves no timer overdue. A TLS
handshake takes milliseconds, and on separate hosts it would not delay other clients' keep-alives.
"""


class Call(Command):
    """A command that reports its outcome once: "answered", or whether it may have been applied."""

    __slots__ = ("on_done",)

    def __init__(self, target: Target, encoded: Command, on_done: Callable[[str], None]) -> None:
        super().__init__(target, "", ())
        self.body, self.parts, self.surplus = encoded.body, encoded.parts, encoded.surplus
        self.on_done: Callable[[str], None] | None = on_done

    def finished(self) -> None:
        self.report("answered" if self.error is None else self.error.applied)

    def report(self, outcome: str) -> None:
        if self.on_done is not None:
            on_done, self.on_done = self.on_done, None
            on_done(outcome)


class Client:
    """One session, with its own connections."""

    def __init__(self, herd: Herd, core: SessionClient) -> None:
        self.core = core
        self.connections: dict[int, Connection] = {}
        self._herd = herd
        self._timer_at = math.inf
        self._is_served = False

    def issue(self, call: Call, timeout_s: float | None = None) -> None:
        """Send a command. A timeout follows the rules of `Call` in `client/resource.py`."""
        now = time.monotonic()
        self.core.issue(call)
        if timeout_s is not None:
            self._herd.call_at(now + timeout_s, lambda: self._time_out(call))
            if self.core.pipeline.is_overloaded:
                self._herd.call_at(now + OVERLOAD_SHARE * timeout_s, lambda: self._shed(call))
        self.turn(now)

    def _time_out(self, call: Call) -> None:
        if call.on_done is None:
            return
        if self.core.pipeline.withdraw(call):
            call.report("no")
        else:
            self.core.cancel(call)
            self.turn(time.monotonic())
            call.report("maybe")

    def _shed(self, call: Call) -> None:
        if self.core.pipeline.is_overloaded and self.core.pipeline.withdraw(call):
            call.report("no")

    def turn(self, now: float) -> None:
        """Advance the core's timers, and perform its effects."""
        core, herd, connections = self.core, self._herd, self.connections
        core.tick(now)
        effects = core.effects(now)
        output: dict[int, bytes] = {}
        for number, data in effects.send:
            output[number] = output.get(number, b"") + data
        for number, data in output.items():
            if number in connections:
                connections[number].send(data)
        for number, _ in effects.disconnect:
            if number in connections:
                connections[number].close()
        for number, address in effects.connect:
            connections[number] = Connection(herd, self, number, address)
            herd.purposes[self._purpose_of(number)] += 1
        for notice in effects.notices:
            if isinstance(notice, StateChange):
                self._record(notice)
        if core.due_at < self._timer_at:
            self._timer_at = at = core.due_at
            herd.call_at(at, lambda: self._on_timer(at))
        for operation in effects.answers:
            operation.finished()

    def _purpose_of(self, number: int) -> str:
        peer = self.core.connector.trials.get(number)
        if peer is not None and (peer.is_standby or peer.expected_leader):
            return "standby" if peer.is_standby else "leader"
        return "first" if number == 1 else "search" if self.core.session.id else "retry"

    def _on_timer(self, at: float) -> None:
        if at == self._timer_at:
            self._timer_at = math.inf
            self.turn(time.monotonic())

    def _record(self, change: StateChange) -> None:
        is_served = change.state is ConnectionState.CONNECTED
        self._herd.connected += is_served - self._is_served
        self._is_served = is_served
        if change.state is ConnectionState.EXPIRED:
            self._herd.lost[change.cause] += 1


class Connection:
    """One socket of one client."""

    def __init__(self, herd: Herd, client: Client, number: int, address: str) -> None:
        self._herd, self._client, self._number = herd, client, number
        self._reader = FrameReader(1 << 24)
        self._tls: Tls | None = None
        self._unsent = b""
        self._is_connected = False
        self._socket = socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket.connect_ex(parse_address(address))  # epoll reports a failure
        herd.poll.register(self._socket, select.EPOLLIN | select.EPOLLOUT)
        herd.sockets[self._socket.fileno()] = self
        herd.attempts += 1
        herd.call_at(time.monotonic() + client.core.config.connect_timeout_s, self._time_out)

    def send(self, data: bytes) -> None:
        self._write(data if self._tls is None else self._tls.encrypt(data))

    def close(self) -> None:
        del self._client.connections[self._number], self._herd.sockets[self._socket.fileno()]
        self._socket.close()

    def on_events(self, events: int) -> None:
        now = time.monotonic()
        if events != select.EPOLLOUT:
            self._receive(now)
        else:
            self._herd.poll.modify(self._socket, select.EPOLLIN)
            unsent, self._unsent = self._unsent, b""
            self._write(unsent)
            if not self._is_connected:
                self._begin(now)
        self._client.turn(now)

    def _time_out(self) -> None:
        is_open = self._is_connected and (self._tls is None or self._tls.proof is not None)
        if not is_open and self._number in self._client.connections:
            self.close()
            self._client.core.disconnected(self._number, "timed out", now := time.monotonic())
            self._client.turn(now)

    def _begin(self, now: float) -> None:
        self._is_connected = True
        if self._herd.credentials is None:
            self._client.core.connected(self._number, now)
        else:
            self._tls = Tls(self._herd.credentials, accepts=False)
            self._write(self._tls.shake(b""))
            self._client.core.handshaking(self._number, now)

    def _write(self, data: bytes) -> None:
        if self._unsent or not data:
            self._unsent += data
            return
        sent = 0
        with suppress(OSError):  # the buffer is full, or epoll will report the error
            sent = self._socket.send(data)
        if sent < len(data):
            self._unsent = data[sent:]
            self._herd.poll.modify(self._socket, select.EPOLLIN | select.EPOLLOUT)

    def _receive(self, now: float) -> None:
        core, tls = self._client.core, self._tls
        try:
            data = self._socket.recv(1 << 16)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data or (tls is not None and tls.failure):
            self.close()
            core.disconnected(self._number, "closed", now)
        elif tls is not None and tls.proof is None:
            self._write(tls.shake(data))
            if tls.proof is not None:
                core.connected(self._number, now)
        else:
            if core.session.owns:
                self._herd.silence_s = max(self._herd.silence_s, now - core.heartbeats.alive_at)
            frames = self._reader.feed(data if tls is None else tls.decrypt(data))
            core.received(self._number, frames, now)


class Herd:
    """Clients that share a thread and nothing else."""

    def __init__(
        self, addresses: Sequence[str], config: ClientConfig, *, is_paced: bool = True
    ) -> None:
        self.clients: list[Client] = []
        self.connected = 0
        """How many clients are in the state CONNECTED."""
        self.lost = Counter[str]()
        """Lost sessions, by cause."""
        self.attempts = 0
        """Connection attempts."""
        self.purposes = Counter[str]()
        """All connection attempts, by purpose. A client with no session yet makes a "retry"."""
        self.silence_s = 0.0
        """The greatest age that a session's last acknowledged keep-alive has reached."""
        self.credentials = Credentials(config.tls.directory) if config.tls.directory else None
        self.poll = select.epoll()
        self.sockets: dict[int, Connection] = {}
        self._addresses, self._config, self._is_paced = addresses, config, is_paced
        self._random = random.Random()
        self._timers: list[tuple[float, int, Callable[[], None]]] = []
        self._starting = deque[Client]()
        self._numbers = itertools.count()

    def __enter__(self) -> Herd:
        gc.disable()  # a collection would pause all clients at once, unlike separate workers
        return self

    def __exit__(self, *_: object) -> None:
        for connection in list(self.sockets.values()):
            connection.close()
        self.poll.close()
        gc.enable()

    def add(self) -> Client:
        """Add a client, which connects as soon as this thread has time for it."""
        core = SessionClient(
            self._addresses, self._config, self._random, lambda: os.urandom(16), "herd"
        )
        self.clients.append(client := Client(self, core))
        self._starting.append(client)
        return client

    def servers(self) -> Counter[str]:
        """Count the clients by the address that they use or are trying."""
        return Counter(client.core.connector.address for client in self.clients)

    def leader(self) -> int:
        """Return the ID of the leader that most clients know."""
        peers = (client.core.connector.current for client in self.clients)
        return Counter(peer.leader_id for peer in peers if peer).most_common(1)[0][0]

    def call_at(self, at: float, function: Callable[[], None]) -> None:
        heapq.heappush(self._timers, (at, next(self._numbers), function))

    def run(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        self.until(lambda: time.monotonic() >= end)

    def until(self, condition: Callable[[], object], timeout_s: float = math.inf) -> None:
        """Run the clients until the condition holds. Raises TimeoutError."""
        end = time.monotonic() + timeout_s
        while not condition():
            now = time.monotonic()
            if now >= end:
                raise TimeoutError(f"{self.connected} of {len(self.clients)} clients are connected")
            self._run_until(now + CHECK_S)

    def _run_until(self, end: float) -> None:
        timers = self._timers
        while (now := time.monotonic()) < end:
            wait_s = max(min(timers[0][0] if timers else end, end) - now, 0.0)
            # Look them all up first: a new socket may reuse the descriptor of a closed one.
            ready = [(fd, self.sockets[fd], mask) for fd, mask in self.poll.poll(wait_s, BATCH_MAX)]
            for descriptor, connection, mask in ready:
                if self.sockets.get(descriptor) is connection:
                    connection.on_events(mask)
            for _ in range(BATCH_MAX):
                if not timers or timers[0][0] > now:
                    self._start_clients()
                    break
                heapq.heappop(timers)[2]()

    def _start_clients(self) -> None:
        waiting = len(self._starting)
        for _ in range(min(STARTS_MAX, waiting) if self._is_paced else waiting):
            (client := self._starting.popleft()).core.start()
            client.turn(time.monotonic())
