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
from folkmoot.core.diagnostics import loggers
from folkmoot.core.diagnostics.reminder import Reminder
from folkmoot.core.errors import ConfigError, ConnectionLost, NotAMember, RemoteProtocolError
from folkmoot.core.protocol.client_frames import FrameType, decode
from folkmoot.core.runtime.loop_clock import loop_clock
from folkmoot.core.runtime.wakeup import Wakeup
from folkmoot.core.server.link_monitor import PING_FRAME, RECEIPT, Action, LinkMonitor, LinkState
from folkmoot.core.types import NodeId
from folkmoot.transport.shelter import shelter_task
from folkmoot.transport.tls_hint import with_tls_hint

if TYPE_CHECKING:
    from folkmoot.core.raft import Configuration
    from folkmoot.core.replica.membership.handshake import Met, PeerHandshake
    from folkmoot.core.replica.membership.lifecycle import MemberLifecycle
    from folkmoot.transport.frame import Frame
    from folkmoot.transport.link import Link, Transport

log = loggers.server

PEER_FRAME_BYTES_MAX = 64 << 20
"""A member's frame: an append may carry one batch as large as a turn makes it."""
WELCOME_BYTES_MAX = 1 << 20
"""A member's greeting, which names its resource types and their commands: some thousands."""
PLACES_MAX = 4
LEAVE_TIMEOUTS = 4
"""For so many election timeouts members that have left are spoken to: they are to hear of it."""

OnChange = Callable[[NodeId, Mapping[str, Any] | None], None]
"""Told when a link comes up: to which member, and what that one says of itself (see WELCOME); and
when the two do not speak any more, with None for that.
"""


@lazy_attrs.define
class Absence:
    """The time for which somebody is not reached, told seldom: it may be away on purpose."""

    who: str
    _since: float = 0.0
    _is_told: bool = False
    _reminder: Reminder | None = None
    """None: it is there."""

    def goes_on(self, why: str, now: float) -> None:
        """It was not reached, again."""
        if self._reminder is None:
            self._since, self._reminder = now, Reminder.after_a_while(now)
        if self._reminder.is_due(now):
            self._is_told = True
            log.warning(
                "%s has been unreachable for %.0f s: %s",
                *(self.who, now - self._since, why),
            )

    def ends(self, now: float) -> None:
        """It is there."""
        if self._is_told:
            log.info("%s is reachable again after %.0f s", self.who, now - self._since)
        self._is_told, self._reminder = False, None


@lazy_attrs.define(eq=False)
class _Dial:
    """One attempt to connect. If its connection becomes the link, it forwards what arrives."""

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
            self.peer.sends_receipts = False
            link.abort("it runs an earlier release")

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

    def __init__(self, owner: Peers, node_id: NodeId, *places: str) -> None:
        self.owner = owner
        self.node_id = node_id
        self.places = places
        """Its possible addresses, newest first. A member announces a move before it is logged."""
        self.address = places[0]
        """The address of the current or latest link."""
        self.link: Link | None = None
        self.up = False
        """Whether both sides have accepted the handshake on `link`."""
        self.sends_receipts = False
        """Whether its latest WELCOME promised receipts. Releases up to 0.5.0 send none."""
        self.refused = ""
        """Why one side refuses the other, if it does."""
        self.cause = ""
        """Why the link does not work, once a connection has failed."""
        self.monitor = LinkMonitor(owner.election_timeout_s, owner.rng, owner.now())
        self.scope = anyio.CancelScope()
        """Ends `keep`. It gets a deadline when the member leaves the cluster."""
        self._dials: list[_Dial] = []
        self._preferred = self.address
        """The address for the next dial. If empty, the one after `_dialed`."""
        self._dialed = ""
        self._is_misled = False
        """Whether another server has answered in this member's place."""
        self._wakeup = Wakeup()
        self._absence = Absence(f"member {node_id}")

    # the link

    def check_certificate(self, link: Link, address: str) -> None:
        """Raise RemoteProtocolError unless the member itself answers. Even a refusal needs that."""
        try:
            self.owner.peer_handshake.check_certificate(self.node_id, link.identity)
        except RemoteProtocolError as error:
            self.refused, self._is_misled = f"{address}: {error}", True
            raise

    def on_frames(self, link: Link, frames: list[Frame]) -> None:
        """Handle receipts and the answers to HELLO."""
        for frame_type, _, body in frames:
            if frame_type == RECEIPT and self.monitor.state is not LinkState.GREETING:
                self._heard()
            elif frame_type == FrameType.WELCOME:
                self._welcomed(link, body)
            elif frame_type == FrameType.REFUSED:
                code, message = decode(frame_type, body)
                self.refused = f"{self.address} refuses this server: {message} [{code}]"
                self._is_misled = code == RemoteProtocolError.code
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
        self.refused, self._is_misled, self._preferred = "", False, self.address
        self.sends_receipts = "receipts" in met.told
        if met.is_up and not self.up:
            self.up = True
            self.owner.on_change(self.node_id, met.told)
        else:
            self.owner.wake()
        self._heard()

    def _heard(self) -> None:
        now = self.owner.now()
        if self.monitor.state is not LinkState.WORKING:
            self.cause = ""
            self._absence.ends(now)
            self._wakeup.set()
        self.monitor.heard(now, can_probe=self.sends_receipts)

    def greet(self) -> None:
        """Send HELLO, unless the handshake is complete. During founding, it takes several."""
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
        if address in self.places or not self.cause:  # another member's address explains nothing
            self.cause = why
        if self.owner.lifecycle.founding is None:  # founding reports missing members itself
            self._absence.goes_on(self.cause, self.owner.now())
        self._wakeup.set()

    # dialing

    def may_be_at(self, address: str) -> None:
        """Record an address. If it is new, try it at once unless the link works."""
        if address not in self.places:
            self.places = (address, *self.places)[:PLACES_MAX]
            if self.monitor.state is LinkState.GREETING and address != self.address:
                self.drop(f"it has moved to {address}")
            self.dial_now(address)

    def dial_now(self, address: str) -> None:
        """Skip the backoff, and use this address for the next dial."""
        self._preferred = address
        self.monitor.dial_by(self.owner.now())
        self._wakeup.set()

    def _next_address(self) -> str:
        """Rotate through its addresses, and those of all members if two may have swapped."""
        places = self.places
        if self._is_misled:
            places = tuple(dict.fromkeys([*places, *self.owner.everywhere]))
        at = places.index(self._dialed) if self._dialed in places else -1
        self._dialed, self._preferred = self._preferred or places[(at + 1) % len(places)], ""
        return self._dialed

    async def keep(self) -> None:
        """Maintain a working link until `scope` is cancelled."""
        shelter_task()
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
        shelter_task()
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
        """Open a connection, and make it the link if one is still needed when it answers."""
        transport = self.owner.transport
        link = await transport.connect(dial.address, dial, frame_bytes_max=WELCOME_BYTES_MAX)
        try:
            link.immediate, link.on_room = True, self.owner.wake
            if self.sends_receipts:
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


class Peers:
    """All links on which this server speaks to the other members.

    - There is at most one for each member.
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
        """`listed` are the members that this server is configured with: they may be there, too.

        `wake` is called when a turn is due: a full link has room again, or a member has news.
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
        self.everywhere: Sequence[str] = ()
        """Where members are, by the configuration in force."""
        self._tasks: anyio.abc.TaskGroup | None = None

    def begin(
        self, tasks: anyio.abc.TaskGroup, peer_handshake: PeerHandshake, lifecycle: MemberLifecycle
    ) -> None:
        """Make links from now on, in tasks of this group."""
        self._tasks, self.peer_handshake, self.lifecycle = tasks, peer_handshake, lifecycle

    def send(self, node_id: NodeId, data: bytes) -> None:
        """Send to a member if its link is up; else drop."""
        peer = self.links.get(node_id)
        if peer is not None and peer.up and peer.link is not None:
            peer.link.send(data)

    def is_full(self, node_id: NodeId) -> bool:
        """Whether a member's link has so much unsent that what can wait should."""
        peer = self.links.get(node_id)
        return peer is not None and peer.link is not None and peer.link.is_full

    def dead_links(self) -> list[dict[str, object]]:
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
        """Keep a link to each member of it from now on; those that have left are left soon."""
        self.everywhere = [info.peer_address for info in configuration.members.values()]
        for node_id, info in configuration.members.items():
            if node_id != self.lifecycle.identity.node_id:
                self._reach(node_id, info.peer_address)
        leave_at = anyio.current_time() + LEAVE_TIMEOUTS * self.election_timeout_s
        for node_id, peer in self.links.items():
            link, known = peer.link, configuration.certificate_of(node_id)
            if link is not None and link.identity and known not in ("", link.identity):
                link.close(f"member {node_id} has another certificate")
            if configuration.has_left(node_id):
                peer.scope.deadline = min(peer.scope.deadline, leave_at)

    def met(self, other: Met) -> None:
        """A member has said hello: speak to it, too."""
        peer = self.links.get(other.node_id)
        if peer is not None:
            if other.is_up or other.refusal:
                peer.may_be_at(other.info.peer_address)
                peer.greet()
            if other.is_up and not peer.refused:  # or two that refuse each other would never pause
                peer.dial_now(other.info.peer_address)
        elif other.is_up:
            self._reach(other.node_id, other.info.peer_address)

    def _reach(self, node_id: NodeId, address: str) -> None:
        peer = self.links.get(node_id)
        if peer is not None and not peer.scope.cancel_called:
            peer.scope.deadline = math.inf
            peer.may_be_at(address)
            return
        assert self._tasks is not None, "no links before it has begun"
        places = dict.fromkeys([address, self._listed.get(node_id, address)])
        self.links[node_id] = new = PeerLink(self, node_id, *places)
        self._tasks.start_soon(new.keep)

    def greet(self) -> None:
        """Say hello again to those who could not come to speak with this server yet."""
        for peer in self.links.values():
            peer.greet()

    def ended(self, peer: PeerLink) -> None:
        """A link has ended for good."""
        if self.links.get(peer.node_id) is peer:
            del self.links[peer.node_id]
