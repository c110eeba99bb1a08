"""In-memory links, and the queues that connect them.

A connection consists of two links and two *lanes*, one per direction. A lane queues the data in
flight, which network faults can hold, delay or discard. Delivery runs in event loop callbacks
(`callbacks.py`), so `send` never calls a receiver.
"""

from __future__ import annotations

import enum
from collections import deque
from typing import Protocol

from folkmoot.transport.base import BaseLink, BaseTransport
from folkmoot.transport.callbacks import Turns


class Route(Protocol):
    """The part of the network that a lane needs."""

    is_disturbed: bool
    """Whether a cut, pause or delay was ever injected. If not, lanes skip those checks."""

    def passes(self, source: str, target: str) -> bool:
        """Return whether traffic can currently flow from `source` to `target`."""

    def delay_of(self, source: str, target: str) -> float:
        """Return the current latency from `source` to `target`, in seconds."""

    def enter(self, lane: Lane) -> None:
        """Register a lane that is in use, or is about to be."""

    def leave(self, lane: Lane) -> None:
        """Unregister a lane that is empty and expects no more data."""


class Host(BaseTransport):
    """The in-memory transport's attributes that `MemoryLink` and `Lane` use."""

    host: str
    turns: Turns


class _Mark(enum.Enum):
    END = "the sender sends no more"
    RESET = "the sender is gone"


class Lane:
    """One direction of a connection.

    - Data arrives in the order sent, even if the latency has decreased in between.
    - No data follows an END or RESET mark.
    - A delivery is scheduled whenever the lane holds data that is not blocked.
    """

    def __init__(self, route: Route, source: MemoryLink, target: MemoryLink) -> None:
        self.source = source
        self.target = target
        self.unsent_bytes = 0
        self._route = route
        self._in_flight: deque[tuple[float, bytes | _Mark]] = deque()
        self._delivery_scheduled = False
        route.enter(self)

    @property
    def hosts(self) -> tuple[str, str]:
        """The source and target host names."""
        return self.source.owner.host, self.target.owner.host

    def carry(self, item: bytes | _Mark) -> None:
        """Queue data or an end mark, to be delivered after the current latency."""
        self._route.enter(self)
        due = self.source.owner.turns.now()
        if self._route.is_disturbed:
            due += self._route.delay_of(*self.hosts)
        self._in_flight.append((due, item))
        if isinstance(item, bytes):
            self.unsent_bytes += len(item)
        self.schedule_delivery()

    def lose(self) -> None:
        """Discard everything in flight."""
        self._route.leave(self)
        self._in_flight.clear()
        self.unsent_bytes = 0

    def schedule_delivery(self) -> None:
        """Schedule the next delivery, unless the lane is empty, blocked or already scheduled."""
        if not self._in_flight or self._delivery_scheduled or self.target.is_paused:
            return
        if not self._route.is_disturbed or self._can_pass():
            self._delivery_scheduled = True
            turns = self.target.owner.turns
            due = self._in_flight[0][0]
            if due <= turns.now():
                turns.call_soon(self._deliver_due)
            else:
                turns.call_at(due, self._deliver_due)

    def _can_pass(self) -> bool:
        return not self.target.is_paused and self._route.passes(*self.hosts)

    def _deliver_due(self) -> None:
        self._delivery_scheduled = False
        if self.target.is_paused or (self._route.is_disturbed and not self._can_pass()):
            return
        now = self.target.owner.turns.now()
        arrived: list[bytes] = []
        mark: _Mark | None = None
        while self._in_flight and self._in_flight[0][0] <= now:
            item = self._in_flight.popleft()[1]
            if isinstance(item, bytes):
                arrived.append(item)
            else:
                mark = item
        data = b"".join(arrived)
        self.unsent_bytes -= len(data)
        if self.source.is_full:
            self.source.check_drained()
        if data:
            self.target.arrive(data)
        if mark is None:
            if self._in_flight:
                self.schedule_delivery()
        else:
            self._route.leave(self)
            self.target.arrive_end(reset=mark is _Mark.RESET)
            self.source.end_arrived()


class MemoryLink(BaseLink):
    """One end of a connection. `lane` leads to the other end."""

    lane: Lane

    def __init__(self, owner: Host, remote: str, frame_bytes_max: int) -> None:
        super().__init__(owner, remote, frame_bytes_max)
        self.owner = owner
        self._flush_scheduled = False
        self._peer_is_done = False
        self._own_end_arrived = False

    def arrive(self, data: bytes) -> None:
        """Handle data from the incoming lane."""
        self._deliver(data)

    def arrive_end(self, *, reset: bool) -> None:
        """Handle the peer's EOF or reset."""
        if reset:
            self.break_off("connection lost: reset by the other side")
            return
        self._peer_ended()
        self._peer_is_done = True
        self._end_if_done()

    def end_arrived(self) -> None:
        """Record that the peer has received this side's end mark."""
        self._own_end_arrived = True
        self._end_if_done()

    def break_off(self, reason: str) -> None:
        """Break this end of the connection without notifying the peer."""
        self.closed = True
        self._reason = self._reason or reason
        self._pending.clear()
        self._pending_bytes = 0
        self.lane.lose()
        self.owner.turns.call_soon(lambda: self._ended(reason))

    def _end_if_done(self) -> None:
        if self._peer_is_done and self._own_end_arrived:
            self._ended("closed by the other side")

    def _written_unsent_bytes(self) -> int:
        return self.lane.unsent_bytes

    def send(self, data: bytes) -> None:
        """Buffer `data` for the next write, or write it now (see Link.immediate)."""
        if not self.immediate or self.closed:
            super().send(data)
            return
        if self._pending:
            self._flush_now()
        self.writes += 1
        self.lane.carry(data)
        self._send_budget = self._full_bytes - self.lane.unsent_bytes
        if self._send_budget < 0:
            self._check_send_limits()

    def _flush_soon(self) -> None:
        if not self._flush_scheduled:
            self._flush_scheduled = True
            self.owner.turns.call_soon(self._flush_now)

    def _flush_now(self) -> None:
        self._flush_scheduled = False
        if self._pending:
            self.lane.carry(self._take_pending())
            self._send_budget = self._full_bytes - self.lane.unsent_bytes

    def _pause(self) -> None:
        """Do nothing, because the incoming lane checks `is_paused` itself."""

    def _resume(self) -> None:
        self.lane.target.lane.schedule_delivery()

    def _begin_close(self) -> None:
        self._flush_now()
        self.lane.carry(_Mark.END)
        turns = self.owner.turns
        turns.call_at(turns.now() + self.owner.close_timeout_s, self._on_close_timeout)

    def _begin_abort(self) -> None:
        self.break_off(self._reason)
        self.lane.carry(_Mark.RESET)

    def _on_close_timeout(self) -> None:
        if self._receiver is not None:
            if self.unsent_bytes:
                self._reason += f" ({self.unsent_bytes} bytes could not be delivered)"
            self.abort(self._reason)
