"""The links on which this server speaks to the other members.

Every member keeps one link to every other, on which it only speaks; what it hears comes in on the
links that the others made to it. A link begins with HELLO and WELCOME
(core/replica/membership/handshake.py), and carries nothing else before both sides have agreed to
speak. Frames for a member whose link is down are dropped: consensus repeats what matters, and what
was forwarded is routed again.

The links follow the members of the configuration in force. Besides, there is one to each member
that has made itself known and that this server has not heard of yet: it lags, and the other may be
its leader.
"""

from __future__ import annotations

import math
import random
import time
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import anyio
import attrs

from folkmoot.core.diagnostics import loggers
from folkmoot.core.diagnostics.reminder import Reminder
from folkmoot.core.errors import ConfigError, ConnectionLost, NotAMember, RemoteProtocolError
from folkmoot.core.protocol.client_frames import FrameType, decode
from folkmoot.core.types import NodeId
from folkmoot.transport.shelter import shelter_task
from folkmoot.transport.tls_hint import with_tls_hint

if TYPE_CHECKING:
    from folkmoot.core.raft import Configuration
    from folkmoot.core.replica.membership.handshake import Met, PeerHandshake
    from folkmoot.core.replica.membership.lifecycle import MemberLifecycle
    from folkmoot.transport.link import Link, Transport

log = loggers.server

PEER_FRAME_BYTES_MAX = 64 << 20
"""A member's frame: an append may carry one batch as large as a turn makes it."""
WELCOME_BYTES_MAX = 1 << 20
"""A member's greeting, which names its resource types and their commands: some thousands."""
CONNECT_TIMEOUT_S = 2.0
"""One attempt to reach a member; a black hole would hold it for minutes."""
RECONNECT_S = (0.02, 1.0)
"""Delay between two attempts to reach a member: doubled from the first to the second, jittered."""

PLACES_MAX = 4
LEAVE_TIMEOUTS = 4
"""For so many election timeouts members that have left are spoken to: they are to hear of it."""

OnChange = Callable[[NodeId, Mapping[str, Any] | None], None]
"""Told when a link comes up: to which member, and what that one says of itself (see WELCOME); and
when the two do not speak any more, with None for that.
"""


@attrs.define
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


@attrs.define(eq=False)
class PeerLink:
    """The link on which this server speaks to one other member.

    Receives nothing but answers to its HELLO.
    """

    owner: Peers
    node_id: NodeId
    address: str
    """Where it is reached, or is tried next."""
    places: tuple[str, ...] = ()
    """Where it may be, the newest first: a server that has moved says so to those that it reaches,
    and nobody can agree on that before enough of them have met.
    """
    link: Link | None = None
    up: bool = False
    refused: str = ""
    """Why one of the two refuses the other, while that is so."""
    scope: anyio.CancelScope = attrs.field(factory=anyio.CancelScope)
    """Ends it: at its deadline, where the member has left."""
    _has_reply: bool = False
    _is_misled: bool = False
    """Somebody else is where that member was."""
    _down: anyio.Event = attrs.field(factory=anyio.Event)
    _absence: Absence = attrs.field(
        default=attrs.Factory(lambda self: Absence(f"member {self.node_id}"), takes_self=True)
    )

    def on_frames(self, link: Link, frames: list[tuple[int, int, bytes]]) -> None:
        """Take answers to HELLO; there are no others."""
        self._has_reply = True
        try:  # first of all: a refusal, too, is believed only of that member
            self.owner.peer_handshake.check_certificate(self.node_id, link.identity)
        except RemoteProtocolError as error:
            self.refused, self._is_misled = f"{self.address}: {error}", True
            raise
        for frame_type, _, body in frames:
            if frame_type == FrameType.WELCOME:
                try:
                    met = self.owner.peer_handshake.heard_welcome(
                        self.node_id, self.address, body, link.identity
                    )
                except (RemoteProtocolError, NotAMember) as error:
                    self.refused = str(error)
                    raise RemoteProtocolError(self.refused) from error
                self.refused, self._is_misled = "", False
                self._absence.ends(time.monotonic())
                if met.is_up and not self.up:
                    self.up = True
                    self.owner.on_change(self.node_id, met.told)
                else:
                    self.owner.wake()
            elif frame_type == FrameType.REFUSED:
                code, message = decode(frame_type, body)
                self.refused = f"{self.address} refuses this server: {message} [{code}]"
                self._is_misled = code == RemoteProtocolError.code
                self.owner.lifecycle.refused(self.node_id, code, message)
                self.owner.wake()
            else:
                raise RemoteProtocolError(
                    f"frame type {frame_type} on a link that this server speaks on"
                )

    def on_closed(self, link: Link, reason: str) -> None:
        """Connect again (see `keep`)."""
        if self.up and self.owner.links.get(self.node_id) is self:  # else a newer one is there
            self.owner.on_change(self.node_id, None)
        self.up, self.link = False, None
        self._down.set()

    def may_be_at(self, address: str) -> None:
        """Try this address first from now on."""
        self.places = tuple(dict.fromkeys([address, *self.places]))[:PLACES_MAX]
        if self.link is None:
            self.address = address

    def _try_another(self) -> None:
        """Go on to the next place. Two members may have changed places: then it is any other's."""
        places = self.places or (self.address,)
        if self._is_misled:
            places = tuple(dict.fromkeys([*places, *self.owner.everywhere]))
        at = places.index(self.address) if self.address in places else -1
        self.address = places[(at + 1) % len(places)]

    def greet(self) -> None:
        """Say hello again, if the two have met and could not come to speak yet."""
        if self.link is not None and not self.up:
            self.link.send(self.owner.peer_handshake.hello(self.node_id))

    async def keep(self, transport: Transport, rng: random.Random) -> None:
        """Connect, say hello, and connect again whenever the link is lost.

        Runs until its scope ends.
        """
        shelter_task()
        with self.scope:
            await self._keep(transport, rng)
        if self.link is not None:
            self.link.close("it has left the cluster")
        self.owner.ended(self)

    async def _keep(self, transport: Transport, rng: random.Random) -> None:
        delay, delay_max = RECONNECT_S
        cause = ""
        while True:
            self._down, self._has_reply, is_there = anyio.Event(), False, False
            is_guess = bool(cause) and self.address not in self.places
            try:
                with anyio.fail_after(CONNECT_TIMEOUT_S):
                    self.link = await transport.connect(
                        self.address, self, frame_bytes_max=WELCOME_BYTES_MAX
                    )
            except (ConnectionLost, ConfigError) as error:  # members say where they are
                why = str(error)
            except TimeoutError:
                why = f"{self.address} does not answer"
            else:
                self.link.immediate, self.link.on_room = True, self.owner.wake
                self.greet()
                await self._down.wait()
                why = self.refused or with_tls_hint(
                    f"{self.address} closed the connection",
                    is_plaintext=transport.identity is None,
                    has_reply=self._has_reply,
                )
                if not self.refused:
                    delay, is_there = RECONNECT_S[0], True
            if is_there or not is_guess:  # the answer at another member's address explains nothing
                cause = why
            if self.owner.lifecycle.founding is None:  # else that says whom it waits for
                self._absence.goes_on(cause, time.monotonic())
            if not is_there:
                self._try_another()
            await anyio.sleep(delay * (0.5 + rng.random() / 2))
            delay = min(delay * 2, delay_max)


class Peers:
    """All links on which this server speaks to the other members.

    - There is at most one for each member.
    """

    def __init__(
        self,
        transport: Transport,
        rng: random.Random,
        leave_s: float,
        on_change: OnChange,
        wake: Callable[[], None],
        listed: Mapping[NodeId, str],
    ) -> None:
        """`listed` are the members that this server is configured with: they may be there, too.
        `leave_s` is how long those are spoken to that have left, so that they hear of it.

        `wake` is called when a turn is due: a full link has room again, or a member has news.
        """
        self.links: dict[NodeId, PeerLink] = {}
        self.on_change = on_change
        self.wake = wake
        self.peer_handshake: PeerHandshake
        self.lifecycle: MemberLifecycle
        self._transport = transport
        self._rng = rng
        self._leave_s = leave_s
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

    def follow(self, configuration: Configuration) -> None:
        """Keep a link to each member of it from now on; those that have left are left soon."""
        self.everywhere = [info.peer_address for info in configuration.members.values()]
        for node_id, info in configuration.members.items():
            if node_id != self.lifecycle.identity.node_id:
                self._reach(node_id, info.peer_address)
        leave_at = anyio.current_time() + self._leave_s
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
                if other.info.peer_address not in peer.places:
                    peer.may_be_at(other.info.peer_address)
                peer.greet()
        elif other.is_up:
            self._reach(other.node_id, other.info.peer_address)

    def _reach(self, node_id: NodeId, address: str) -> None:
        peer = self.links.get(node_id)
        if peer is not None and not peer.scope.cancel_called:
            peer.scope.deadline = math.inf
            if address not in peer.places:
                peer.may_be_at(address)
            return
        assert self._tasks is not None, "no links before it has begun"
        places = dict.fromkeys([address, self._listed.get(node_id, address)])
        self.links[node_id] = new = PeerLink(self, node_id, address, tuple(places))
        self._tasks.start_soon(new.keep, self._transport, self._rng)

    def greet(self) -> None:
        """Say hello again to those who could not come to speak with this server yet."""
        for peer in self.links.values():
            peer.greet()

    def ended(self, peer: PeerLink) -> None:
        """A link has ended for good."""
        if self.links.get(peer.node_id) is peer:
            del self.links[peer.node_id]
