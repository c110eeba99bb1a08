"""A simulated client: the real `SessionClient`, its event loop and its application.

The loop mirrors client/client.py: it handles input, advances time and performs the resulting
effects. A crashed client loses all its state. Its replacement has the same number and a new
session.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from folkmoot.client.session.effects import SessionEffects
from folkmoot.client.session.events import Event
from folkmoot.client.session.pipeline import Pipeline
from folkmoot.client.session.session import SessionClient
from folkmoot.core.config import ClientConfig, LimitsConfig
from folkmoot.core.protocol.frame import Frame, FrameReader
from folkmoot.core.types import ConnectionState
from tests.search.sim.application import Application
from tests.search.sim.links import Connection
from tests.search.sim.scheduler import NEVER, Clock, Timer
from tests.search.sim.tenants import OPERATOR, TENANTS, Operator, Tenant

if TYPE_CHECKING:
    from tests.search.sim.simulation import Simulation

FRAME_BYTES_MAX = 64 << 20
TOLD_S = 1.0
"""A connected client learns a server's new address within this time."""


class SimClient:
    """One client process, from its start until it crashes or the run ends."""

    def __init__(self, world: Simulation, number: int, life: int, clock: Clock) -> None:
        self.world = world
        self.number = number
        self.life = life
        self.name = f"c{number}"
        self.clock = clock
        self.is_alive = True
        self.is_paused = False
        rng = world.random(f"client {number}.{life}")
        options = world.options
        config = ClientConfig(
            session_timeout_s=options.session_timeout_s,
            connect_timeout_s=0.5,
            reconnect_delay_max_s=0.5,
            prefer_leader=rng.random() < options.prefer_leader,
            limits=options.limits() if rng.random() < 0.5 else LimitsConfig(),
        )
        addresses = [member.config.member().client_address for member in world.members.values()]
        if options.addresses_given:
            first = number % len(addresses)
            addresses = (2 * addresses)[first : first + options.addresses_given]
        self.core = SessionClient(
            addresses, config, rng, lambda: rng.randbytes(16), f"{self.name}.{life}"
        )
        if options.small_limits and world.random(f"greed {number}.{life}").random() < 0.3:
            _make_greedy(self.core.pipeline)
        self.session_id = 0
        """The session whose events and state changes are being delivered to the application. `core`
        may already have a newer session.
        """
        self.connections: dict[int, Connection] = {}
        """Connections and connection attempts, by the number that `core` assigned to each."""
        self._connected_session = 0
        self._is_holding = False
        self._served_at = world.scheduler.now
        self._readers: dict[int, FrameReader] = {}
        self._inbox: list[tuple[int, list[Frame] | None, str]] = []
        self._connect_by: dict[int, float] = {}
        self._timer = Timer(world.scheduler, self._on_timer)
        self.is_tenant = number >= options.clients
        self.identity = ""
        """The identity that servers see, in place of a TLS certificate."""
        if options.policy_rate:
            self.identity = TENANTS[number - options.clients] if self.is_tenant else OPERATOR
        usual = Operator if options.policy_rate else world.application_type
        kind = Tenant if self.is_tenant else usual
        self.application: Application = kind(self, world.random(f"application {number}.{life}"))
        self.core.start()
        self.application.start()
        self.wake()

    @property
    def connection(self) -> Connection | None:
        """The connection that carries the session, or is being opened to carry it."""
        return self.connections.get(self.core.connector.number)

    # -- input ---------------------------------------------------------------------------------

    def on_connected(self, connection: Connection) -> None:
        """Queue a successful connection attempt for the next turn."""
        self._inbox.append((connection.number, None, "connected"))
        self.wake()

    def on_bytes(self, connection: Connection, data: bytes | None) -> None:
        """Queue received bytes for the next turn. None means that the connection has closed."""
        number = connection.number
        if not self.is_alive or number not in self.connections:
            return
        if data is None:
            self._inbox.append((number, None, ""))
        else:
            self.world.trace.frame("", connection.member.name, self.name, data)
            self._inbox.append((number, self._readers[number].feed(data), ""))
        self.wake()

    def wake(self) -> None:
        """Schedule a turn of the client's loop for the current time."""
        self._timer.set(self.world.scheduler.now)

    # -- the loop ------------------------------------------------------------------------------

    def _on_timer(self) -> None:
        if not self.is_alive or self.is_paused:
            return
        now, core = self.clock.now(), self.core
        self.session_id = core.session.id
        while self._inbox:
            number, frames, text = self._inbox.pop(0)
            if number not in self.connections:
                continue
            if frames is not None:
                core.received(number, frames, now)
            elif text:
                self._connect_by.pop(number, None)
                core.connected(number, now)
            else:
                self._forget(number)
                core.disconnected(number, "the connection was lost", now)
        for number in [number for number, by in self._connect_by.items() if by <= now]:
            self.connections[number].drop()
            self._forget(number)
            core.disconnected(number, "no connection in time", now)
        is_holding = any(claim.state == "held" for claim in self.application.claims)
        if is_holding != self._is_holding:
            self._is_holding = is_holding
            core.set_holding(is_holding)
        core.tick(now)
        self._perform(core.effects(now))
        if core.state is ConnectionState.CONNECTED:
            self._served_at = self.world.scheduler.now
        self.world.checks.client_turned(self)
        assert core.due_at <= core.deadline(), f"{core.deadline()}, and {core.due_at} is told"
        due = min(core.due_at, *self._connect_by.values(), NEVER)
        if self._inbox:
            due = now
        self._timer.set(self.clock.true(due))

    @property
    def is_stranded(self) -> bool:
        """Whether the client knows no server's current address, and had no chance to learn one."""
        world, addresses = self.world, self.core.connector.addresses
        known = {*addresses.cluster.given, *addresses._advertised}
        present = [one.config.member().client_address for one in world.members.values()]
        return known.isdisjoint(present) and all(
            world.first_used_at[address] > self._served_at - TOLD_S for address in present
        )

    def _perform(self, effects: SessionEffects) -> None:
        for number, data in effects.send:
            if number in self.connections:
                self.connections[number].up.send(data)
        for number, reason in effects.disconnect:
            connection = self.connections.get(number)
            if connection is not None:
                self.world.trace.add("leaves", self.name, connection.member.name, reason)
                self.world.checks.left(self, reason)
                connection.drop()
                self._forget(number)
        for number, address in effects.connect:
            self._connect(number, address)
        for operation in effects.answers:
            operation.finished()
        self.session_id = self.session_id or self.core.session.id
        for notice in effects.notices:
            if isinstance(notice, Event):
                self.world.checks.event(self, notice)
                self.application.on_event(notice)
            else:
                self.world.trace.add("state", self.name, notice.state.value, notice.session_id)
                if notice.state is ConnectionState.CONNECTED:
                    again = notice.session_id == self._connected_session
                    self.world.trace.count("sessions resumed", int(again))
                    self._connected_session = notice.session_id
                if notice.state in (ConnectionState.EXPIRED, ConnectionState.CLOSED):
                    self.session_id = self.core.session.id
                    self.application.on_session_lost()

    def _forget(self, number: int) -> None:
        del self.connections[number], self._readers[number]
        self._connect_by.pop(number, None)

    def _connect(self, number: int, address: str) -> None:
        world = self.world
        self._readers[number] = FrameReader(FRAME_BYTES_MAX)
        self._connect_by[number] = self.clock.now() + self.core.config.connect_timeout_s
        self.connections[number] = Connection(
            world.network, self, world.by_address[address], number
        )

    # -- faults --------------------------------------------------------------------------------

    def crash(self) -> None:
        """Kill the client. Its session stays open on the servers until it expires."""
        self.is_alive = False
        self.world.trace.add("client crash", self.name)
        self.world.trace.count("clients crashed")
        for connection in self.connections.values():
            connection.client_died()
        self.application.on_crash()

    def pause(self) -> None:
        """Suspend the client's loop. Its session may expire meanwhile."""
        self.is_paused = True
        self.world.trace.add("client pause", self.name)
        self.world.trace.count("clients paused")

    def resume(self) -> None:
        if self.is_alive and self.is_paused:
            self.is_paused = False
            self.world.trace.add("client resume", self.name)
            self.wake()

    def is_expired(self) -> bool:
        """Whether the session's local deadline has passed on the client's own clock."""
        return self.core.local_deadline <= self.clock.now()


def _make_greedy(pipeline: Pipeline) -> None:
    """Make a client keep up to twice as many commands in flight as the servers allow."""
    keep_to, repeat_frames = pipeline.apply_limits, pipeline.resend_frames

    def keep_to_more(limits: LimitsConfig, frame_bytes: int) -> None:
        keep_to(limits, frame_bytes)
        pipeline.window *= 2

    def repeat_in_frames_that_fit(session_id: int, event_index: int) -> list[bytes]:
        """Limit each resent frame to the number of commands that servers allow in flight.

        A larger frame would be rejected on every retry.
        """
        usual = pipeline.frame_operations
        pipeline.frame_operations = min(usual, pipeline.window // 2)
        frames = repeat_frames(session_id, event_index)
        pipeline.frame_operations = usual
        return frames

    pipeline.apply_limits = keep_to_more  # type: ignore[method-assign]
    pipeline.resend_frames = repeat_in_frames_that_fit  # type: ignore[method-assign]
