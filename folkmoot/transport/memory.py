"""An in-process network with fault injection.

It serves tests, simulations and programs that run a whole cluster in one process. Frames pass
through the same parser, buffers and limits as over TCP, and `send` never calls a receiver.

A `MemoryNetwork` connects the `MemoryTransport` objects of one event loop. Each represents a host,
and faults apply between hosts:

    network.cut("n1", "n2")                 hold all data and connection attempts until healed
    network.cut("n1", "n2", one_way=True)   hold data only from n1 to n2
    network.heal("n1", "n2")                deliver held data in order; heal() undoes all cuts
    network.delay("n1", "n2", 0.01)         add latency, in seconds, from n1 to n2 only
    network.drop("n1", "n2")                break their links, and lose the data in flight
    network.pause("n1")                     isolate n1, like a stopped process, until resume("n1")

The network is deterministic. It uses no randomness, and only the event loop's clock, which may be
mocked. Like TCP, an open link never reorders, loses or duplicates data. To simulate loss, call
`cut` and then `drop`.
"""

from __future__ import annotations

import itertools
from typing import Self

import anyio

from folkmoot.core.errors import ConfigError, ConnectionLost
from folkmoot.core.protocol.address import format_address, parse_address
from folkmoot.core.protocol.link import (
    CLOSE_TIMEOUT_S,
    SEND_BUFFER_BYTES_MAX,
    Link,
    Listener,
    OnLink,
    Receiver,
)
from folkmoot.transport.callbacks import start_turns
from folkmoot.transport.memory_link import Host, Lane, MemoryLink

_PORTS_FROM = 40_000


class MemoryNetwork:
    """The network between the transports of one process, and its faults (see the module)."""

    def __init__(self) -> None:
        self.is_disturbed = False
        """Whether a cut, pause or delay was ever injected."""
        self._listeners: dict[str, _MemoryListener] = {}
        self._cuts: set[tuple[str, str]] = set()
        self._paused: set[str] = set()
        self._delays: dict[tuple[str, str], float] = {}
        self._lanes: dict[Lane, None] = {}  # used as an ordered set
        self._ports = itertools.count(_PORTS_FROM)
        self._healed = anyio.Event()

    def cut(self, a: str, b: str, *, one_way: bool = False) -> None:
        """Hold all traffic from `a` to `b`, and also from `b` to `a` unless `one_way`."""
        self.is_disturbed = True
        self._cuts.add((a, b))
        if not one_way:
            self._cuts.add((b, a))

    def heal(self, a: str | None = None, b: str | None = None) -> None:
        """Undo the cuts that involve all given hosts, or every cut. Paused hosts stay paused."""
        named = {host for host in (a, b) if host is not None}
        self._cuts = {cut for cut in self._cuts if not named <= set(cut)}
        self._move_on()

    def pause(self, host: str) -> None:
        """Hold all traffic to and from `host`."""
        self.is_disturbed = True
        self._paused.add(host)

    def resume(self, host: str) -> None:
        """Undo `pause`, and deliver the held data."""
        self._paused.discard(host)
        self._move_on()

    def delay(self, a: str, b: str, seconds: float) -> None:
        """Delay future data from `a` to `b` by `seconds`. Pass 0 to remove the delay."""
        self.is_disturbed = True
        self._delays[a, b] = seconds

    def drop(self, a: str, b: str | None = None) -> None:
        """Break all links between `a` and `b` (or of `a`), at both ends."""
        named = {host for host in (a, b) if host is not None}
        for lane in list(self._lanes):
            if named <= set(lane.hosts):
                lane.source.break_off("connection lost: the network dropped it")
                lane.target.break_off("connection lost: the network dropped it")

    def remove(self, host: str) -> None:
        """Remove a host as if its process were killed: break its links, and free its addresses."""
        self.pause(host)
        self.drop(host)
        for listener in list(self._listeners.values()):
            if listener.owner.host == host:
                self.unbind(listener)

    def passes(self, source: str, target: str) -> bool:
        """Return whether traffic can currently flow from `source` to `target`."""
        return (source, target) not in self._cuts and not {source, target} & self._paused

    def delay_of(self, source: str, target: str) -> float:
        """Return the current latency from `source` to `target`, in seconds."""
        return self._delays.get((source, target), 0.0)

    def bind(self, listener: _MemoryListener) -> None:
        """Register `listener` at its address. Raises ConfigError if the address is in use."""
        if listener.address in self._listeners:
            raise ConfigError(f"cannot listen on {listener.address}: the address is in use")
        self._listeners[listener.address] = listener

    def unbind(self, listener: _MemoryListener) -> None:
        """Free the address of `listener`."""
        self._listeners.pop(listener.address, None)

    def free_port(self) -> int:
        """Return a port number that this method has not returned before."""
        return next(self._ports)

    def enter(self, lane: Lane) -> None:
        """Register a lane, so that `drop` and `heal` can find it."""
        self._lanes[lane] = None

    def leave(self, lane: Lane) -> None:
        """Unregister a lane."""
        self._lanes.pop(lane, None)

    def join(self, link: MemoryLink, peer: MemoryLink) -> None:
        """Make the two lanes of a connection."""
        for source, target in ((link, peer), (peer, link)):
            source.lane = Lane(self, source, target)

    async def reach(self, source: MemoryTransport, address: str) -> _MemoryListener:
        """Return the listener at `address` after one round trip. Wait while it is partitioned."""
        await anyio.lowlevel.checkpoint()
        while True:
            listener = self._listeners.get(address)
            target = listener.owner.host if listener else parse_address(address)[0]
            there, back = (source.host, target), (target, source.host)
            if self.passes(*there) and self.passes(*back):
                await anyio.sleep(self.delay_of(*there) + self.delay_of(*back))
                listener = self._listeners.get(address)
                if listener is None:
                    raise ConnectionLost(f"cannot connect to {address}: no server listens there")
                return listener
            await self._healed.wait()

    def _move_on(self) -> None:
        healed, self._healed = self._healed, anyio.Event()
        healed.set()
        for lane in list(self._lanes):
            lane.schedule_delivery()


class MemoryTransport(Host):
    """The transport of one host in a `MemoryNetwork`.

    Args:
        network: The network to join.
        host: The name used to inject faults. Defaults to the host of the first listening address.
        send_buffer_bytes_max: A link with more unsent bytes than this is closed.
        close_timeout_s: How long a closing link waits for its peer.
    """

    def __init__(
        self,
        network: MemoryNetwork,
        host: str = "",
        *,
        send_buffer_bytes_max: int = SEND_BUFFER_BYTES_MAX,
        close_timeout_s: float = CLOSE_TIMEOUT_S,
    ) -> None:
        super().__init__(
            send_buffer_bytes_max=send_buffer_bytes_max, close_timeout_s=close_timeout_s
        )
        self.network = network
        self.host = host

    async def __aenter__(self) -> Self:
        await super().__aenter__()
        self.turns = start_turns(self._running())
        return self

    async def connect(self, address: str, receiver: Receiver, *, frame_bytes_max: int) -> Link:
        """Connect to `address` (see Transport.connect). While it is cut off, this waits."""
        self._open()
        parse_address(address)
        listener = await self.network.reach(self, address)
        self._open()
        own_address = format_address(self.host or "memory", self.network.free_port())
        link = MemoryLink(self, address, frame_bytes_max)
        peer = MemoryLink(listener.owner, own_address, listener.frame_bytes_max)
        self.network.join(link, peer)
        link.hand_out(receiver)
        listener.owner.accept(peer, listener.on_link, listener.address)
        return link

    async def listen(
        self, address: str, on_link: OnLink, *, frame_bytes_max: int, anonymous: bool = False
    ) -> Listener:
        """Accept links at `address` (see Transport.listen)."""
        self._open()
        host, port = parse_address(address)
        address = format_address(host, port or self.network.free_port())
        listener = _MemoryListener(self, address, on_link, frame_bytes_max)
        self.network.bind(listener)
        self.add_listener(listener)
        self.host = self.host or host
        await anyio.lowlevel.checkpoint()
        return listener


class _MemoryListener:
    def __init__(
        self, owner: MemoryTransport, address: str, on_link: OnLink, frame_bytes_max: int
    ) -> None:
        self.owner = owner
        self.address = address
        self.on_link = on_link
        self.frame_bytes_max = frame_bytes_max

    async def aclose(self) -> None:
        self.owner.network.unbind(self)
        self.owner.discard_listener(self)
        await anyio.lowlevel.checkpoint()
