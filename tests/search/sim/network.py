"""The simulated network: latency, partitions, streams and datagrams.

A `Way` is a (sender, receiver) pair. Servers are named "1", "2", ... and clients "c0", "c1", ...

A stream is one direction of a TCP connection, so its bytes arrive in order. It stalls while its way
is blocked, and afterwards delivers the stale messages, which Raft must tolerate. A broken stream
loses a random suffix of the data in flight. A silent stream accepts bytes but delivers nothing, not
even its close, like a proxy that has stopped forwarding.

Datagrams are lost, duplicated and reordered individually. No real transport of ours does that, but
Raft must tolerate it too.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable, Iterable
from typing import NamedTuple

from tests.search.sim.options import Options
from tests.search.sim.scheduler import Scheduler
from tests.search.sim.trace import Trace

Way = tuple[str, str]


class Passage(NamedTuple):
    """The record of one delivered or lost message, for `picture.py`."""

    sender: str
    receiver: str
    sent_at: float
    ended_at: float
    data: bytes
    is_lost: bool


class Network:
    """The delays and blocked directions between all servers and clients."""

    def __init__(
        self, options: Options, scheduler: Scheduler, trace: Trace, rng: random.Random
    ) -> None:
        self.options = options
        self.scheduler = scheduler
        self.trace = trace
        self.rng = rng
        self.calm = False
        """Set when the fault phase ends, to stop random loss, duplication, reordering and
        delays.
        """
        self.changes = 0
        """The number of times that a partition or an added delay has begun or ended."""
        self._added_delays_s: list[float] = []
        self.passages: list[Passage] | None = None
        """Every delivered or lost message. None unless the run is being drawn."""
        self._blocks: dict[int, frozenset[Way]] = {}
        self._blocked: set[Way] = set()
        self._number = 0
        self._stalled: dict[Stream, None] = {}

    def delay(self) -> float:
        """Draw the latency of one frame, in seconds."""
        options, rng = self.options, self.rng
        if options.tail and not self.calm and rng.random() < options.tail:
            return rng.random() ** 2 * options.tail_s
        delay_s = options.latency_s * (0.5 + rng.random())
        return delay_s + self.added_delay_s

    @property
    def added_delay_s(self) -> float:
        """The extra latency that `add_delay` currently imposes on each frame."""
        return max(self._added_delays_s) if self._added_delays_s and not self.calm else 0.0

    def add_delay(self, delay_s: float, duration_s: float) -> None:
        """Delay every frame for a while. Of overlapping delays, the longest applies."""
        self.changes += 1
        self._added_delays_s.append(delay_s)
        self.scheduler.after(duration_s, self._remove_delay, delay_s)

    def _remove_delay(self, delay_s: float) -> None:
        self.changes += 1
        self._added_delays_s.remove(delay_s)

    def note(self, way: Way, sent_at: float, data: bytes | None, *, is_lost: bool) -> None:
        """Record a delivery or a loss, if the run is being drawn."""
        if self.passages is not None and data:
            self.passages.append(Passage(*way, sent_at, self.scheduler.now, data, is_lost))

    def is_open(self, sender: str, receiver: str) -> bool:
        """Whether frames get through."""
        return (sender, receiver) not in self._blocked

    def blocked_from(self, name: str) -> list[str]:
        """Describe the peers that `name` cannot send to (→), receive from (←), or both (↔)."""
        out = {to for sender, to in self._blocked if sender == name}
        back = {sender for sender, to in self._blocked if to == name}
        arrows = {"↔": out & back, "→": out - back, "←": back - out}
        return [arrow + ",".join(sorted(names)) for arrow, names in arrows.items() if names]

    def block(self, ways: Iterable[Way]) -> int:
        """Block these directions. Return a number to pass to `unblock`."""
        self._number += 1
        self._blocks[self._number] = frozenset(ways)
        self._refresh()
        return self._number

    def unblock(self, number: int) -> None:
        """End the partition for which `block` returned `number`, unless it has already ended."""
        if self._blocks.pop(number, None) is not None:
            self._refresh()

    def heal(self) -> None:
        """End all partitions."""
        self._blocks.clear()
        self._refresh()

    def stall(self, stream: Stream) -> None:
        """Register a blocked stream, to resume it when its direction is unblocked."""
        self._stalled[stream] = None

    def _refresh(self) -> None:
        self.changes += 1
        self._blocked = {way for ways in self._blocks.values() for way in ways}
        stalled, self._stalled = self._stalled, {}
        for stream in stalled:
            if self.is_open(stream.sender, stream.receiver):
                self.trace.count("stalled streams resumed")
                stream.resume()
            else:
                self._stalled[stream] = None

    def datagram(
        self, sender: str, receiver: str, data: bytes, deliver: Callable[[bytes], None]
    ) -> None:
        """Send a message that may be lost, duplicated or reordered."""
        options, rng = self.options, self.rng
        way, now = (sender, receiver), self.scheduler.now
        # After the fault phase, use a fixed latency to keep messages in order. Each reordered
        # command would otherwise be delayed by a second.
        if self.calm:
            self.scheduler.after(options.latency_s, self._arrive, way, now, data, deliver)
            return
        if rng.random() < options.drop:
            self.trace.count("frames dropped")
            self.note(way, now, data, is_lost=True)
            return
        copies = 1
        if rng.random() < options.repeat:
            self.trace.count("frames repeated")
            copies = 2
        for copy in range(copies):
            late = rng.random() * 2 * options.tail_s if copy else 0.0
            self.scheduler.after(self.delay() + late, self._arrive, way, now, data, deliver)

    def _arrive(
        self, way: Way, sent_at: float, data: bytes, deliver: Callable[[bytes], None]
    ) -> None:
        self.note(way, sent_at, data, is_lost=not self.is_open(*way))
        if self.is_open(*way):
            deliver(data)


class Stream:
    """One direction of one connection.

    - The receiver gets a prefix of the data sent, in order, and then possibly None for the close.
    - At most one scheduler event is pending, for the oldest data in flight.
    """

    __slots__ = (
        "_deliver",
        "_flight",
        "_is_silent",
        "_network",
        "_scheduled",
        "is_over",
        "on_arrival",
        "receiver",
        "sender",
        "unsent_bytes",
    )

    def __init__(
        self,
        network: Network,
        sender: str,
        receiver: str,
        deliver: Callable[[Stream, bytes | None], None],
    ) -> None:
        self.sender = sender
        self.receiver = receiver
        self.is_over = False
        """Whether the stream is closed, so that `send` does nothing."""
        self.unsent_bytes = 0
        """Bytes in flight, which stand in for the size of the send buffer."""
        self.on_arrival: Callable[[], None] = lambda: None
        self._network = network
        self._is_silent = False
        self._deliver = deliver
        self._flight: deque[tuple[float, bytes | None, float]] = deque()
        """(arrival time, data, send time) of each message in flight."""
        self._scheduled = False

    def send(self, data: bytes) -> None:
        if not self.is_over:
            self._put(data)

    def end(self) -> None:
        """Close the stream. The receiver gets None after the data already sent."""
        if not self.is_over:
            self._put(None)
            self.is_over = True

    def breaks(self) -> None:
        """Lose a random suffix of the data in flight, and then close the stream."""
        self._lose_all_but(self._network.rng.randint(0, len(self._flight)))
        self.is_over = False
        self.end()

    def drop(self) -> None:
        """Discard the data in flight and accept no more, because the receiver is gone."""
        self._lose_all_but(0)
        self.is_over = True

    def silence(self) -> None:
        """Discard the data in flight and all later data, without notifying either end."""
        self._lose_all_but(0)
        self._is_silent = True

    def _lose_all_but(self, count: int) -> None:
        while len(self._flight) > count:
            _, data, sent_at = self._flight.pop()
            self.unsent_bytes -= len(data or b"")
            self._network.note((self.sender, self.receiver), sent_at, data, is_lost=True)

    def resume(self) -> None:
        """Continue delivering after a partition has ended."""
        self._schedule(self._network.scheduler.now + self._network.delay())

    def _put(self, data: bytes | None) -> None:
        network = self._network
        if self._is_silent:
            network.note((self.sender, self.receiver), network.scheduler.now, data, is_lost=True)
            return
        when = network.scheduler.now + network.delay()
        if self._flight:
            when = max(when, self._flight[-1][0])
        self._flight.append((when, data, network.scheduler.now))
        self.unsent_bytes += len(data or b"")
        self._schedule(when)

    def _schedule(self, when: float) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._network.scheduler.at(when, self._arrive)

    def _arrive(self) -> None:
        self._scheduled = False
        network, flight = self._network, self._flight
        if not flight:
            return
        if not network.is_open(self.sender, self.receiver):
            network.stall(self)
            return
        while flight and flight[0][0] <= network.scheduler.now:
            _, data, sent_at = flight.popleft()
            if network.passages is not None:
                network.note((self.sender, self.receiver), sent_at, data, is_lost=False)
            self.unsent_bytes -= len(data or b"")
            self._deliver(self, data)
            self.on_arrival()
        if flight:
            self._schedule(flight[0][0])
