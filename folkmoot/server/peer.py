"""The links on which this server sends to the other members.

Each member keeps one outgoing link to every other, and receives on the links that the others open.
A link begins with HELLO and WELCOME (core/replica/membership/handshake.py). Frames for a member
whose link is down are dropped: consensus repeats what matters, and commands are routed again.

`link_monitor.py` decides when a link is dead. A HELLO makes the receiver close the sender's
previous link, so a replacement must first answer a PING, and only one connection greets at a time.

There is a link to each member of the current configuration, and to each newer member that has
introduced itself: this server may lag, and that member may be its leader.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import anyio
import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.config import NodeConfig
from folkmoot.core.diagnostics.reminder import Reminder
from folkmoot.core.diagnostics.status import DeadLink
from folkmoot.core.errors import ConfigError, ConnectionLost, NotAMember, RemoteProtocolError
from folkmoot.core.protocol.client_frames import FrameType, decode
from folkmoot.core.types import NodeId
from folkmoot.runtime import loggers
from folkmoot.runtime.cancellation.shelter import protect_task
from folkmoot.runtime.loop_clock import loop_clock
from folkmoot.runtime.wakeup import Wakeup
from folkmoot.server.link_monitor import PING_FRAME, RECEIPT, Action, LinkMonitor, LinkState
from folkmoot.transport.tls_hint import with_tls_hint

if TYPE_CHECKING:
    from folkmoot.core.protocol.frame import Frame
    from folkmoot.core.protocol.link import Link, Transport
    from folkmoot.core.raft import Configuration
    from folkmoot.core.replica.membership.handshake import Met, PeerHandshake
    from folkmoot.core.replica.membership.lifecycle import MemberLifecycle

log = loggers.server

PEER_FRAME_BYTES_MAX = 64 << 20
"""The size limit for a member's frame. An append must be able to carry a whole turn's batch."""
WELCOME_BYTES_MAX = 1 << 20
"""The size limit for a WELCOME, which may list thousands of resource types and commands."""
ADDRESSES_MAX = 4
LEAVE_TIMEOUTS = 4
"""How long the link to a removed member stays open, in election timeouts. This gives the member
time to learn of its removal.
"""

OnChange = Callable[[NodeId, Mapping[str, Any] | None], None]
"""Called with a member's ID and WELCOME details when its link comes up, or with None in place of
the details when the link goes down.
"""


@lazy_attrs.define
class Absence:
    """Warns that a server is unreachable, at growing intervals: it may be down on purpose."""

    who: str
    _since: float = 0.0
    _has_warned: bool = False
    _reminder: Reminder | None = None
    """None while the server is reachable."""

    def record_failure(self, why: str, now: float) -> None:
        """Record a failed attempt to reach the server, and warn if a warning is due."""
        if self._reminder is None:
            self._since, self._reminder = now, Reminder.after_a_while(now)
        if self._reminder.is_due(now):
            self._has_warned = True
            log.warning(
                "%s has been unreachable for %.0f s: %s",
                *(self.who, now - self._since, why),
            )

    def record_success(self, now: float) -> None:
        """Record that the server is reachable, and log that if its outage was logged."""
        if self._has_warned:
            log.info("%s is reachable again after %.0f s", self.who, now - self._since)
        self._has_warned, self._reminder = False, None


@lazy_attrs.define(eq=False)
class _Dial:
    """One attempt to connect to a member, and the receiver of that connection's frames.

    If `peer` adopts the connection as its link, the frames are forwarded to `peer`.
    """

    peer: PeerLink
    address: str
    scope: anyio.CancelScope = attrs.field(factory=anyio.CancelScope)
    answered: anyio.Event = attrs.field(factory=anyio.Event)
    has_reply: bool = False

    def on_frames(self, link: Link, frames: list[Frame]) -> None:
        self.has_reply = True
        self.peer.check_certificate(link, self.address)
        if link is self.peer.link:
            self.peer.on_frames(link, frames)
        elif frames[0][0] == RECEIPT:
            self.answered.set()
        else:
            link.abort("it did not answer PING")

    def on_closed(self, link: Link, reason: str) -> None:
        self.answered.set()
        if link is self.peer.link:
            self.peer.drop(self.why_closed())

    def why_closed(self) -> str:
        """Explain the end of the connection to an operator."""
        return self.peer.refused or with_tls_hint(
            f"{self.address} closed the connection",
            is_plaintext=self.peer.owner.transport.identity is None,
            has_reply=self.has_reply,
        )


class PeerLink:
    """The outgoing link to one member, and the dials that may replace it."""

    def __init__(self, owner: Peers, node_id: NodeId, *addresses: str) -> None:
        self.owner = owner
        self.node_id = node_id
        self.addresses = addresses
        """The member's possible addresses, newest first. It announces a new address in its HELLO
        before the log records it.
        """
        self.address = addresses[0]
        """The address of the current or latest link."""
        self.link: Link | None = None
        self.up = False
        """Whether both sides have accepted the handshake on `link`."""
        self.has_welcomed = False
        self.refused = ""
        """Why one side refuses the other, if it does."""
        self.cause = ""
        """Why the link does not work, once a connection has failed."""
        self.monitor = LinkMonitor(owner.election_timeout_s, owner.rng, owner.now())
        self.scope = anyio.CancelScope()
        """The cancel scope of the `keep` task. It gets a deadline when the member is removed."""
        self._dials: list[_Dial] = []
        self._preferred = self.address
        """The address to dial next. If empty, the rotation continues after `_dialed`."""
        self._dialed = ""
        self._reached_wrong_server = False
        """Whether another server has answered in this member's place."""
        self._wakeup = Wakeup()
        self._absence = Absence(f"member {node_id}")

    # the link

    def check_certificate(self, link: Link, address: str) -> None:
        """Raise RemoteProtocolError unless the link has this member's certificate.

        No frame is trusted without this check, not even a refusal.
        """
        try:
            self.owner.peer_handshake.check_certificate(self.node_id, link.identity)
        except RemoteProtocolError as error:
            self.refused, self._reached_wrong_server = f"{address}: {error}", True
            raise

    def on_frames(self, link: Link, frames: list[Frame]) -> None:
        """Handle receipts and the answers to HELLO."""
        for frame_type, _, body in frames:
            if frame_type == RECEIPT and self.monitor.state is not LinkState.GREETING:
                self._mark_working()
            elif frame_type == FrameType.WELCOME:
                self._welcomed(link, body)
            elif frame_type == FrameType.REFUSED:
                code, message = decode(frame_type, body)
                self.refused = f"{self.address} refuses this server: {message} [{code}]"
                self._reached_wrong_server = code == RemoteProtocolError.code
                self.owner.lifecycle.refused(self.node_id, code, message)
                self.owner.wake()
            else:
                raise RemoteProtocolError(f"unexpected frame type {frame_type} on an outgoing link")

    def _welcomed(self, link: Link, body: bytes) -> None:
        handshake = self.owner.peer_handshake
        try:
            met = handshake.heard_welcome(self.node_id, self.address, body, link.identity)
        except (RemoteProtocolError, NotAMember) as error:
            self.refused = str(error)
            raise RemoteProtocolError(self.refused) from error
        self.refused, self._reached_wrong_server, self._preferred = "", False, self.address
        self.has_welcomed = True
        if met.is_up and not self.up:
            self.up = True
            self.owner.on_change(self.node_id, met.details)
        else:
            self.owner.wake()
        self._mark_working()

    def _mark_working(self) -> None:
        now = self.owner.now()
        if self.monitor.state is not LinkState.WORKING:
            self.cause = ""
            self._absence.record_success(now)
            self._wakeup.set()
        self.monitor.on_received(now)

    def greet(self) -> None:
        """Send HELLO, if there is a connection whose handshake is not complete.

        While a new cluster is forming, a handshake can take several HELLOs.
        """
        if self.link is not None and not self.up:
            self.link.send(self.owner.peer_handshake.hello(self.node_id))

    def drop(self, why: str) -> None:
        """Close the link, if there is one, and schedule a dial."""
        link, self.link = self.link, None
        if link is None:
            return
        if not link.closed:
            link.abort(why)
        if self.up and self.owner.links.get(self.node_id) is self:  # else it was superseded
            self.owner.on_change(self.node_id, None)
        self.up = False
        self.monitor.closed(self.owner.now(), is_refused=bool(self.refused))
        self._failed(self.address, why)

    def _failed(self, address: str, why: str) -> None:
        if address in self.addresses or not self.cause:  # prefer errors from its own addresses
            self.cause = why
        if self.owner.lifecycle.founding is None:  # bootstrap reports missing members itself
            self._absence.record_failure(self.cause, self.owner.now())
        self._wakeup.set()

    # dialing

    def add_address(self, address: str) -> None:
        """Record an address. If it is new, try it at once unless the link works."""
        if address not in self.addresses:
            self.addresses = (address, *self.addresses)[:ADDRESSES_MAX]
            if self.monitor.state is LinkState.GREETING and address != self.address:
                self.drop(f"it has moved to {address}")
            self.dial_now(address)

    def dial_now(self, address: str) -> None:
        """Skip the backoff, and use this address for the next dial."""
        self._preferred = address
        self.monitor.dial_by(self.owner.now())
        self._wakeup.set()

    def _next_address(self) -> str:
        """Return the next address to dial: the preferred one if set, else the next in rotation.

        If another server has answered in this member's place, the rotation includes all members'
        addresses, because two members may have swapped addresses.
        """
        addresses = self.addresses
        if self._reached_wrong_server:
            addresses = tuple(dict.fromkeys([*addresses, *self.owner.member_addresses]))
        at = addresses.index(self._dialed) if self._dialed in addresses else -1
        self._dialed, self._preferred = self._preferred or addresses[(at + 1) % len(addresses)], ""
        return self._dialed

    async def keep(self) -> None:
        """Maintain a working link until `scope` is cancelled."""
        protect_task()
        monitor = self.monitor
        with self.scope:
            async with anyio.create_task_group() as tasks:
                while True:
                    self._perform(monitor.poll(self.owner.now()), tasks)
                    wait_s = max(monitor.due_at - self.owner.now(), 0.0)
                    await self._wakeup.wait(None if wait_s == math.inf else wait_s)
        if self.link is not None:
            self.link.close("it has left the cluster")
        self.owner.ended(self)

    def _perform(self, action: Action | None, tasks: anyio.abc.TaskGroup) -> None:
        if action is Action.DIAL:
            self._dials.append(_Dial(self, self._next_address()))
            tasks.start_soon(self._dial, self._dials[-1])
        elif action is Action.ABORT:
            self.drop(f"{self.address} accepts connections, but does not answer")
        elif action is Action.PROBE and self.link is not None:
            self.link.send(PING_FRAME)
        if self.monitor.state is LinkState.WORKING:
            for dial in self._dials:
                dial.scope.cancel()

    async def _dial(self, dial: _Dial) -> None:
        protect_task()
        why = f"{dial.address} does not answer"
        dial.scope.deadline = anyio.current_time() + self.monitor.step_timeout_s
        try:
            with dial.scope:
                await self._connect(dial)
                return
        except (ConnectionLost, ConfigError) as error:  # a member may announce an invalid address
            why = str(error)
        finally:
            self._dials.remove(dial)
        if self.monitor.needs_connection:
            self.monitor.dial_failed(self.owner.now())
            self._failed(dial.address, why)

    async def _connect(self, dial: _Dial) -> None:
        """Connect to the member, and adopt the connection if the current link is down or silent.

        If the member has answered before, it must first answer a PING on the new connection.
        """
        transport = self.owner.transport
        link = await transport.connect(dial.address, dial, frame_bytes_max=WELCOME_BYTES_MAX)
        try:
            link.immediate, link.on_room = True, self.owner.wake
            if self.has_welcomed:
                link.send(PING_FRAME)
                await dial.answered.wait()
            if link.closed:
                raise ConnectionLost(dial.why_closed())
            if self.monitor.needs_connection:
                self.drop(f"the connection to {self.address} went silent")
                self.link, self.address = link, dial.address
                self.monitor.connected(self.owner.now())
                self.greet()
        finally:
            if link is not self.link:
                link.abort("the connection is not needed")


def _is_placeholder(node_id: NodeId, address: str) -> bool:
    return address == NodeConfig(node_id=node_id).member().peer_address


class Peers:
    """This server's outgoing links to the other members.

    - There is at most one link for each member.
    """

    def __init__(
        self,
        transport: Transport,
        rng: random.Random,
        election_timeout_s: float,
        on_change: OnChange,
        wake: Callable[[], None],
        listed: Mapping[NodeId, str],
    ) -> None:
        """`listed` has the peer addresses from the settings, which are tried as alternatives.

        `wake` requests a turn when a full link has drained, or a member has answered a HELLO.
        """
        self.links: dict[NodeId, PeerLink] = {}
        self.on_change = on_change
        self.wake = wake
        self.peer_handshake: PeerHandshake
        self.lifecycle: MemberLifecycle
        self.transport = transport
        self.rng = rng
        self.election_timeout_s = election_timeout_s
        self.now = loop_clock()
        self._listed = listed
        self.member_addresses: Sequence[str] = ()
        """The peer addresses of all members in the current configuration."""
        self._tasks: anyio.abc.TaskGroup | None = None

    def begin(
        self, tasks: anyio.abc.TaskGroup, peer_handshake: PeerHandshake, lifecycle: MemberLifecycle
    ) -> None:
        """Provide the task group and the handshake state. Call this before any link is opened."""
        self._tasks, self.peer_handshake, self.lifecycle = tasks, peer_handshake, lifecycle

    def send(self, node_id: NodeId, data: bytes) -> None:
        """Send data to a member, or drop the data if its link is down."""
        peer = self.links.get(node_id)
        if peer is not None and peer.up and peer.link is not None:
            peer.link.send(data)

    def is_full(self, node_id: NodeId) -> bool:
        """Return whether a member's send buffer is full, so that non-urgent frames should wait."""
        peer = self.links.get(node_id)
        return peer is not None and peer.link is not None and peer.link.is_full

    def dead_links(self) -> list[DeadLink]:
        """Describe the links to current members that do not work, for the status."""
        return [
            {
                "node_id": node_id,
                "dead_s": round(dead_s, 3),
                "cause": peer.cause or f"{peer.address} does not answer",
            }
            for node_id, peer in sorted(self.links.items())
            if peer.scope.deadline == math.inf
            if (dead_s := peer.monitor.dead_s(self.now())) is not None
        ]

    def follow(self, configuration: Configuration) -> None:
        """Open links to the current members, and schedule removed members' links to close."""
        own_id = self.lifecycle.identity.node_id
        # A joining server passes through the cluster's earlier configurations. If the cluster began
        # as an embedded node or a shared directory, those have a placeholder for an address.
        addresses = {
            node_id: info.peer_address
            for node_id, info in configuration.members.items()
            if own_id in configuration.members or not _is_placeholder(node_id, info.peer_address)
        }
        self.member_addresses = list(addresses.values())
        for node_id, address in addresses.items():
            if node_id != own_id:
                self._ensure_link(node_id, address)
        leave_at = anyio.current_time() + LEAVE_TIMEOUTS * self.election_timeout_s
        for node_id, peer in self.links.items():
            link, known = peer.link, configuration.certificate_of(node_id)
            if link is not None and link.identity and known not in ("", link.identity):
                link.close(f"member {node_id} has another certificate")
            if configuration.has_left(node_id):
                peer.scope.deadline = min(peer.scope.deadline, leave_at)

    def met(self, other: Met) -> None:
        """Handle a member's HELLO by opening or refreshing the outgoing link to that member."""
        peer = self.links.get(other.node_id)
        if peer is not None:
            if other.is_up or other.refusal:
                peer.add_address(other.info.peer_address)
                peer.greet()
            # After a refusal, keep the backoff. Otherwise two servers that refuse each other would
            # redial on each other's HELLO without a pause.
            if other.is_up and not peer.refused:
                peer.dial_now(other.info.peer_address)
        elif other.is_up:
            self._ensure_link(other.node_id, other.info.peer_address)

    def _ensure_link(self, node_id: NodeId, address: str) -> None:
        peer = self.links.get(node_id)
        if peer is not None and not peer.scope.cancel_called:
            peer.scope.deadline = math.inf
            peer.add_address(address)
            return
        assert self._tasks is not None, "no links before it has begun"
        addresses = dict.fromkeys([address, self._listed.get(node_id, address)])
        self.links[node_id] = new = PeerLink(self, node_id, *addresses)
        self._tasks.start_soon(new.keep)

    def greet(self) -> None:
        """Send HELLO again on every link whose handshake is incomplete."""
        for peer in self.links.values():
            peer.greet()

    def ended(self, peer: PeerLink) -> None:
        """Forget a link whose task has finished."""
        if self.links.get(peer.node_id) is peer:
            del self.links[peer.node_id]
