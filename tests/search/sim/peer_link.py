"""The link on which one member sends to another.

It stands in for server/peer.py and drives the product's `LinkMonitor`, which decides when to
probe and to dial. A dial takes one round trip, including the greeting.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

from folkmoot.core.protocol.frame import FrameReader, encode_frame
from folkmoot.server.link_monitor import (
    PING_FRAME,
    RECEIPT_FRAME,
    RECEIPT_S,
    Action,
    LinkMonitor,
)
from tests.search.sim.network import Network, Stream
from tests.search.sim.scheduler import Timer
from tests.support.core.greetings import greet

if TYPE_CHECKING:
    from tests.search.sim.member import Member


def _when_running(member: Member, act: Callable[[], None]) -> None:
    if member.is_paused:
        member.after_pause.append(act)
    else:
        act()


class PeerLink:
    """The link from `source` to `target`, over all its connections."""

    def __init__(self, network: Network, source: Member, target: Member) -> None:
        self.network = network
        self.source = source
        self.target = target
        """The server at the address of member `node_id`. It may belong to another cluster."""
        self.node_id = target.node_id
        self.stream: Stream | None = None
        self.is_full = False
        self._receipts: Stream
        """The opposite direction of `stream`, on which the target acknowledges received data."""
        self._receipt_at = 0.0
        """When the target next confirms arriving bytes, on its own clock."""
        self._monitor: LinkMonitor
        self._timer = Timer(network.scheduler, partial(_when_running, source, self._poll))
        self._target_life = 0

    def open(self) -> None:
        """Start dialing, because the source has started."""
        self.stream, self.is_full = None, False
        timeout_s = self.source.config.raft.election_timeout_s
        self._monitor = LinkMonitor(timeout_s, self.network.rng, self.source.clock.now())
        self._poll()

    def send(self, data: bytes) -> None:
        """Send a frame, or drop it while there is no connection."""
        if self.network.options.datagrams:
            self._send_datagram(data)
        elif self.stream is not None:
            self.stream.send(data)
            full_bytes = self.network.options.full_bytes
            self.is_full = self.is_full or self.stream.unsent_bytes > full_bytes
        else:
            way = self.source.name, self.target.name
            self.network.note(way, self.network.scheduler.now, data, is_lost=True)

    # -- faults --------------------------------------------------------------------------------

    def breaks(self) -> None:
        """Close the connection, and lose its frames from some point on."""
        if self.stream is not None:
            self.stream.breaks()
            self._receipts.drop()
            self.stream, self.is_full = None, False
            if self.source.is_up:
                self.source.on_link_changed(self.node_id, None)
                self._tell(self._monitor.closed)

    def silence(self) -> None:
        """Stop forwarding the current connection, without notice to either end.

        Does nothing if the run has the `datagrams` option.
        """
        if self.stream is not None and not self.network.options.datagrams:
            self.stream.silence()
            self._receipts.silence()

    def target_ended(self) -> None:
        """Let the target's host close the connection, because the process has ended."""
        if self.stream is not None:
            self._receipts.end()

    # -- dialing -------------------------------------------------------------------------------

    def hurry(self) -> None:
        """Dial at once, if a connection is needed."""
        self._tell(self._monitor.dial_by)

    def _tell(self, record: Callable[[float], None]) -> None:
        """Call a monitor method with the current time, and reset the timer to the new deadline."""
        record(self.source.clock.now())
        self._timer.set(self.source.clock.true(self._monitor.due_at))

    def _poll(self) -> None:
        source = self.source
        if not source.is_up or source.links.get(self.node_id) is not self:
            return
        action = self._monitor.poll(source.clock.now())
        self._timer.set(source.clock.true(self._monitor.due_at))
        if action is Action.DIAL:
            self._dial()
        elif action is Action.PROBE and self.stream is not None:
            self.stream.send(PING_FRAME)

    def _dial(self) -> None:
        source, target, network = self.source, self.target, self.network
        ways = (source.name, target.name), (target.name, source.name)
        if not all(network.is_open(*way) for way in ways):
            return
        if not target.is_up or not source.finds(target):
            self._tell(self._monitor.dial_failed)
        elif not target.is_paused:
            round_trip_s = network.delay() + network.delay()
            network.scheduler.after(round_trip_s, self._answered, source.life, target.life)

    def _answered(self, life: int, target_life: int) -> None:
        source, target, network = self.source, self.target, self.network
        if life != source.life or not source.is_up or not self._monitor.needs_connection:
            return
        told = self._greet() if target_life == target.life and target.is_up else None
        if told is None:
            self._tell(self._monitor.dial_failed)
            return
        network.trace.count("silent links replaced", self.stream is not None)
        self.breaks()
        self.stream = Stream(network, source.name, target.name, self._deliver)
        self.stream.on_arrival = self._check_drained
        self._receipts = Stream(network, target.name, source.name, self._on_receipt)
        self._target_life, self._receipt_at = target_life, target.clock.now() + RECEIPT_S
        self._tell(self._monitor.connected)
        self._tell(self._welcomed)
        source.on_link_changed(self.node_id, told)
        _when_running(target, partial(target.on_peer_hello, source.node_id))

    def _greet(self) -> Mapping[str, Any] | None:
        """Run the handshake. Return the target's details, or None if the link may not be used.

        Unless `options.greets` is set, identities are not checked, and the handshake always passes.
        """
        source, target = self.source, self.target
        if not self.network.options.greets:
            return target.multiplexer.directory.machines()
        met = greet(source.replica, target.replica, self.node_id)
        source.wake()
        target.wake()
        if isinstance(met, Exception):
            self.network.trace.add("refused", source.name, target.name, str(met))
            self.network.trace.count("members refused")
            return None
        target.met_at[source.node_id] = source.config.member().peer_address
        if not met.is_up:
            return None
        source.world.checks.met(source, target)
        return met.details

    # -- receiving -----------------------------------------------------------------------------

    def _check_drained(self) -> None:
        stream = self.stream
        if self.is_full and stream is not None:
            self.is_full = stream.unsent_bytes > self.network.options.full_bytes // 4
            if not self.is_full and self.source.is_up:
                self.source.wake()

    def _deliver(self, stream: Stream, data: bytes | None) -> None:
        target = self.target
        if data is None:
            return  # the source has closed the connection, and is already redialing
        if not target.is_up or target.life != self._target_life:
            stream.drop()
            if stream is self.stream:  # the host resets the connection
                self.breaks()
            return
        now = target.clock.now()
        if stream is self.stream and (data is PING_FRAME or now >= self._receipt_at):
            self._receipt_at = now + RECEIPT_S
            _when_running(target, partial(self._receipts.send, RECEIPT_FRAME))
        if data is not PING_FRAME:
            target.on_peer_bytes(self.source.node_id, data)

    def _welcomed(self, now: float) -> None:
        self._monitor.on_received(now)
        if self.network.options.datagrams:  # such a link carries no probes, and never times out
            self._monitor.due_at = math.inf

    def _on_receipt(self, stream: Stream, data: bytes | None) -> None:
        if data is None:
            self.breaks()
        else:
            self._tell(self._monitor.on_received)

    def _send_datagram(self, data: bytes) -> None:
        source, target = self.source, self.target

        def deliver(data: bytes) -> None:
            if target.is_up:
                target.on_peer_bytes(source.node_id, data)

        for frame_type, flags, body in FrameReader(1 << 30).feed(data):
            frame = encode_frame(frame_type, body, flags)
            self.network.datagram(source.name, target.name, frame, deliver)
