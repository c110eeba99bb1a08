"""Accepts connections from clients and other members, and limits the resources that they use.

Links are accepted between the server's turns, and `process_member_frames` and `run_checks` run
within turns. Apart from a member's HELLO and PING, frames are passed to the replica uninterpreted.

A server is full when it has `connections_max` clients, or has reached its file descriptor limit. A
new connection is then handled as follows:

1. The oldest connection without a session is evicted, so silent connections cannot lock clients
   out.
2. Otherwise, a client from the origin (source address) with the most connections is evicted, if
   that origin has more than the new client's origin would. Its session survives, and can be resumed
   on another server.
3. Otherwise, the new connection is refused, unless its HELLO shows that it may use one of the spare
   connections for operators (core/replica/serving/connection_table.py).

An operator's connection becomes a spare one instead of being evicted, as long as one is free.
"""

from __future__ import annotations

import math
from collections import OrderedDict, deque
from collections.abc import Callable
from itertools import islice
from operator import itemgetter

from folkmoot.core import lazy_attrs
from folkmoot.core.config import LimitsConfig
from folkmoot.core.diagnostics.reminder import Reminder
from folkmoot.core.errors import (
    FolkmootError,
    NotAMember,
    Overloaded,
    RemoteProtocolError,
    Unavailable,
)
from folkmoot.core.protocol.address import origin_of
from folkmoot.core.protocol.client_frames import FrameType, encode
from folkmoot.core.protocol.frame import Frame
from folkmoot.core.protocol.link import Link, Receiver
from folkmoot.core.replica.membership.handshake import Met
from folkmoot.core.replica.replica import Replica
from folkmoot.core.replica.serving.connection import ClientConnection
from folkmoot.core.state.access.policy import LOCAL
from folkmoot.core.types import SHARED_ORIGIN_PREFIX, NodeId
from folkmoot.runtime import loggers
from folkmoot.server.link_monitor import PING, RECEIPT_FRAME, RECEIPT_S
from folkmoot.server.peer import LEAVE_TIMEOUTS, PEER_FRAME_BYTES_MAX
from folkmoot.transport.credentials import NODE
from folkmoot.transport.refusal_log import RefusalLog

UNIDENTIFIED_MAX = 32
"""The most connections to the peer address that have not sent HELLO. The oldest is evicted."""
ANONYMOUS_MAX = 64
"""The most clients without a certificate whose first frames are read at the same time.

Hundreds of maximum-size frames at once would block the loop for longer than an election timeout.
Further clients are paused rather than closed, because that many legitimate clients can arrive
together after a failover.
"""
CANDIDATES_MAX = 128
"""The most connections beyond the limit whose HELLO is awaited. The oldest is refused.

Refused clients keep retrying, so an operator's HELLO must arrive before this many other attempts.
"""
CANDIDATE_TIMEOUT_S = 1.0
"""How long a connection beyond the limit may take to send HELLO."""
EVICTION_SCAN_MAX = 64
"""The most connections that are examined when choosing one to evict."""
UNFINISHED_BYTES_MAX = 256 << 20
"""The limit for the partly received frames of all clients together. A quarter of the free memory
applies instead if that is less.
"""
REFUSALS_MAX = 64
CHECK_INTERVAL_S = 0.1
"""The interval between checks for overdue handshakes and for too much partly received input."""
INPUT_CHECK_CLIENTS = 1024
"""With more clients than this, the total size of their partly received frames is checked
proportionally less often. With 10,000 clients, that check would otherwise account for a tenth of
the cost of serving them.
"""


@lazy_attrs.define(eq=False)
class _ClientLink:
    """Receives the callbacks of one client's link."""

    owner: IncomingLinks
    link: Link
    connection: ClientConnection
    since: float

    @property
    def is_greeted(self) -> bool:
        """Whether the client has identified itself with HELLO."""
        return self.connection.greeted

    def on_frames(self, link: Link, frames: list[Frame]) -> None:
        if not self.connection.greeted:
            self.owner.release_read_slot(self)
        try:
            if self.owner.replica.clients.receive(self.connection, frames):
                self.owner.wake()
        except BaseException as error:  # noqa: BLE001 - the server's loop raises it
            self.owner.fail(error)

    def on_room(self) -> None:
        self.owner.replica.clients.answers.resume_output(self.connection)
        self.owner.wake()

    def on_closed(self, link: Link, reason: str) -> None:
        self.owner.client_links.pop(self, None)
        self.owner.release_read_slot(self)
        clients = self.owner.replica.clients
        if self.connection.greeted:
            clients.backlog.end(self.connection)
        else:
            clients.table.closed(
                self.connection
            )  # without a handshake, its pending frames can be discarded
        self.owner.wake()


@lazy_attrs.define(eq=False)
class _MemberLink:
    """Receives the callbacks of a member's link. `node_id` is 0 until the handshake completes."""

    owner: IncomingLinks
    link: Link
    since: float
    node_id: NodeId = NodeId(0)
    met: Met | None = None
    receipt_at: float = math.inf
    """The earliest time for the next RECEIPT. Infinite until the member has sent HELLO."""

    @property
    def is_greeted(self) -> bool:
        """Whether the member has identified itself with HELLO."""
        return self.met is not None

    def replaces(self, older: _MemberLink) -> bool:
        """Return whether this link supersedes an older link from the same member.

        A link whose handshake is complete replaces only another such link. An incomplete one
        replaces only an incomplete link from the same data directory.
        """
        if self.met is None or older.met is None or self.met.node_id != older.met.node_id:
            return False
        if self.met.is_up:
            return bool(older.node_id)
        return not older.node_id and self.met.info.directory_id == older.met.info.directory_id

    def on_frames(self, link: Link, frames: list[Frame]) -> None:
        if frames[0][0] == PING and len(frames) == 1:  # needs no turn, and may precede HELLO
            self._send_receipt()
            return
        self.on_bytes()
        self.owner.inbox.append((self, frames))
        self.owner.wake()

    def on_bytes(self) -> None:
        """Confirm arriving bytes with a RECEIPT, if one is due."""
        now = self.owner.clock()
        if now >= self.receipt_at:
            self.receipt_at = now + RECEIPT_S
            self._send_receipt()

    def _send_receipt(self) -> None:
        if not self.link.unsent_bytes:  # a sender that never reads must not fill the buffer
            self.link.send(RECEIPT_FRAME)

    def on_closed(self, link: Link, reason: str) -> None:
        self.owner.unidentified.pop(self, None)
        if self in self.owner.members:  # otherwise a newer link has replaced this one
            self.owner.members.discard(self)
            if self.met is not None:
                self.owner.replica.peer_handshake.silent(self.met)


class IncomingLinks:
    """All links that clients and other members have opened to this server.

    - `client_links` holds the link of every admitted client or candidate that is still connected.
    - `unidentified` holds the links to the peer address that have not sent HELLO, oldest first.
    - Each member has at most one link, which also bounds members' partial frames and descriptors.
    """

    def __init__(
        self,
        replica: Replica,
        limits: LimitsConfig,
        clock: Callable[[], float],
        wake: Callable[[], None],
        on_member: Callable[[Met], None],
    ) -> None:
        """`on_member` is called for each HELLO from a member. A member may send several."""
        self.replica = replica
        self.wake = wake
        self.on_member = on_member
        self.client_links: OrderedDict[_ClientLink, None] = OrderedDict()
        self.unidentified: OrderedDict[_MemberLink, None] = OrderedDict()
        self.anonymous: OrderedDict[_ClientLink, None] = OrderedDict()
        """Clients that presented no certificate and have not yet sent a frame. The server reads
        from only the first ANONYMOUS_MAX of them at a time.
        """
        self.members: set[_MemberLink] = set()
        self.inbox: list[tuple[_MemberLink, list[Frame]]] = []
        self.failure: BaseException | None = None
        """An error from handling a frame on arrival, which must stop the server."""
        self.is_closing = False
        """Whether the server is stopping, and therefore refuses new clients."""
        self._awaiting_hello: deque[_ClientLink | _MemberLink] = deque()
        """Links to check for the HELLO timeout, oldest first. Some may have sent HELLO by now."""
        self._limits = limits
        self.clock = clock
        self.check_at = 0.0
        """When to call `run_checks` next."""
        self._input_check_at = 0.0
        self._removed_since: dict[NodeId, float] = {}
        """When each removed member was first found to be still connected."""
        self._refusals: dict[str, Reminder] = {}
        """For each reason that a member was refused, when it may be logged again."""
        self._log = RefusalLog(loggers.server)

    def fail(self, error: BaseException) -> None:
        """Leave all further frames to the server's loop, and have it raise `error`."""
        self.failure = self.failure or error
        self.replica.timer.request()
        self.wake()

    def accept_client(self, link: Link) -> Receiver:
        """Admit a client's connection, or send it the reason for refusing it."""
        link.immediate, link.farewell = True, refusal
        clients, table = self.replica.clients, self.replica.table
        connection = ClientConnection(link, clients.answers.unflushed, origin_of(link.remote))
        is_local = link.identity is None and self.replica.config.is_embedded
        connection.identity = LOCAL if is_local else link.identity or ""
        if connection.origin.startswith(SHARED_ORIGIN_PREFIX):
            connection.pid = int(link.remote.rpartition(":")[2])
        connection.needs_token = link.identity == ""
        client = _ClientLink(self, link, connection, self.clock())
        link.on_room = client.on_room
        if self.is_closing:
            table.refuse(connection, Overloaded("this server is stopping"))
            return client
        if table.used < table.limit or self._evict_for(connection):
            self.replica.add_connection(connection)
            self._awaiting_hello.append(client)
        else:
            table.add_candidate(connection, client.since)
            self._limit_candidates(client.since)
        self.client_links[client] = None
        if connection.needs_token:
            self.anonymous[client] = None
            if len(self.anonymous) > ANONYMOUS_MAX:
                link.pause_reading()
        return client

    def _limit_candidates(self, now: float) -> None:
        """Refuse the connections beyond the limit that are too many, or too slow to send HELLO."""
        table = self.replica.table
        timeout_s = min(CANDIDATE_TIMEOUT_S, self._limits.hello_timeout_s)
        while table.candidates:
            oldest, since = next(iter(table.candidates.items()))
            if len(table.candidates) <= CANDIDATES_MAX and now - since < timeout_s:
                break
            table.refuse(oldest, table.full_error())

    def release_read_slot(self, client: _ClientLink) -> None:
        """Remove a client from `anonymous`, after its first frame or when its link closes.

        Only the first ANONYMOUS_MAX clients in `anonymous` are read. This resumes reading from the
        removed client, and from the client that moves up into that group.
        """
        if client in self.anonymous:
            del self.anonymous[client]
            for one in client, *islice(self.anonymous, ANONYMOUS_MAX - 1, ANONYMOUS_MAX):
                one.link.resume_reading()

    def _rotate_anonymous(self) -> None:
        """Pause the anonymous clients that have sent no frame, and read the next ones instead."""
        for one in list(islice(self.anonymous, ANONYMOUS_MAX)):
            one.link.pause_reading()
            self.anonymous.move_to_end(one)
        for one in islice(self.anonymous, ANONYMOUS_MAX):
            one.link.resume_reading()

    def accept_member(self, link: Link) -> Receiver:
        """Accept a connection to the peer address, and wait for its HELLO."""
        link.immediate, link.farewell = True, refusal
        member = _MemberLink(self, link, self.clock())
        link.on_partial = member.on_bytes
        self.members.add(member)
        self.unidentified[member] = None
        self._awaiting_hello.append(member)
        if link.identity is not None and not link.identity.startswith(NODE):
            if self._should_log(link.identity, member.since):
                why = f"{link.identity} used a client certificate on the peer address"
                self._log.add(f"closing the link from {link.remote}", why, member.since)
            link.close("this address is for members, and the certificate is a client's")
        if len(self.unidentified) > UNIDENTIFIED_MAX:
            oldest, _ = self.unidentified.popitem(last=False)
            oldest.link.abort("it was idle while other connections arrived")
        return member

    def run_checks(self, now: float) -> None:
        """Run the periodic checks: timeouts, input limits, removed members and certificates."""
        self.check_at = now + CHECK_INTERVAL_S
        if self._awaiting_hello:
            self._expire_handshakes(now)
        self._limit_candidates(now)
        if len(self.anonymous) > ANONYMOUS_MAX:
            self._rotate_anonymous()
        if now >= self._input_check_at:
            self._limit_partial_input()
            self._input_check_at = (
                now + CHECK_INTERVAL_S * len(self.client_links) / INPUT_CHECK_CLIENTS
            )
        self._close_removed_members(now)
        self._check_certificates(now)

    def close(self, reason: str) -> None:
        """Close all links."""
        for client in list(self.client_links):
            client.link.close(reason)
        for member in list(self.members):
            member.link.close(reason)

    def _evict_for(self, new_connection: ClientConnection) -> bool:
        """Try to evict a client to admit a new one, and return whether that succeeded.

        An unauthenticated client never evicts an authenticated one. A connection that is saving a
        backup is never evicted.
        """
        clients = self.replica.clients
        victim, most = None, clients.table.origins[new_connection.origin] + 1
        counted = (one for one in self.client_links if clients.table.is_counted(one.connection))
        for client in list(islice(counted, EVICTION_SCAN_MAX)):
            connection = client.connection
            if clients.table.make_spare(connection):
                return True
            is_protected = new_connection.needs_token and connection.identity
            if is_protected or self.replica.snapshots.backups.is_saving(connection):
                self.client_links.move_to_end(client)
                continue
            if connection.session_id:
                self.client_links.move_to_end(client)
                if clients.table.origins[connection.origin] > most:
                    victim, most = client, clients.table.origins[connection.origin]
                continue
            if client.is_greeted:
                text = "this server is full: connections without a session are evicted"
                clients.table.refuse(connection, Overloaded(text))
            else:
                clients.table.closed(connection)
                client.link.abort("it was idle while other connections arrived")
            self.client_links.pop(client, None)
            return True
        if victim is not None:
            text = f"this server is full, and {most} clients come from {victim.connection.origin}"
            clients.table.refuse(
                victim.connection, Overloaded(f"{text}: this connection was evicted")
            )
            self.client_links.pop(victim, None)
        return victim is not None

    def process_member_frames(self, now: float) -> None:
        """Process the frames that members have sent since the last turn."""
        inbox, self.inbox = self.inbox, []
        for member, frames in inbox:
            try:
                for frame_type, _, body in frames:
                    if frame_type == PING:
                        continue
                    if member.node_id and frame_type != FrameType.HELLO:
                        self.replica.peer_frame(member.node_id, frame_type, body, now)
                    else:
                        self._greet_member(member, frame_type, body, now)
            except (RemoteProtocolError, NotAMember) as error:
                self._refuse_member(member, error, now)

    def _refuse_member(self, member: _MemberLink, error: FolkmootError, now: float) -> None:
        if not isinstance(error, Unavailable) and self._should_log(str(error), now):
            self._log.add(f"closing the link from {member.link.remote}", str(error), now)
        member.link.send(refusal(error))
        member.link.close(str(error))

    def _check_certificates(self, now: float) -> None:
        """Close the links of members whose certificate does not have the expected name.

        The handshake checks this too, but this server may learn the expected name only later.
        """
        for member in [one for one in self.members if one.node_id and one.link.identity]:
            try:
                self.replica.peer_handshake.check_certificate(member.node_id, member.link.identity)
            except RemoteProtocolError as error:
                self._refuse_member(member, error, now)

    def _should_log(self, text: str, now: float) -> bool:
        """Return whether the refusal with this text is due to be logged.

        A refused member retries every second, so repeats of a text are logged only occasionally.
        """
        reminders = self._refusals
        reminder = reminders.pop(text, None) or Reminder(now)
        if len(reminders) >= REFUSALS_MAX:
            del reminders[next(iter(reminders))]
        reminders[text] = reminder
        return reminder.is_due(now)

    def _greet_member(self, member: _MemberLink, frame_type: int, body: bytes, now: float) -> None:
        if frame_type != FrameType.HELLO:
            raise RemoteProtocolError(f"frame type {frame_type} before HELLO")
        replica = self.replica
        member.met = met = replica.peer_handshake.heard_hello(body, member.link.identity)
        self.unidentified.pop(member, None)
        for older in [one for one in self.members if one is not member]:
            if member.replaces(older):
                self.members.discard(older)
                older.link.abort(f"member {met.node_id} has connected again")
        if met.is_up:
            member.node_id = met.node_id
            member.link.frame_bytes_max = PEER_FRAME_BYTES_MAX
        self.on_member(met)
        if met.refusal is None:
            member.link.send(replica.peer_handshake.welcome())
            member.receipt_at = now + RECEIPT_S
        else:
            self._refuse_member(member, met.refusal, now)

    def _expire_handshakes(self, now: float) -> None:
        """Close the connections that have not sent HELLO in time."""
        timeout_s = self._limits.hello_timeout_s
        while self._awaiting_hello:
            oldest = self._awaiting_hello[0]
            if not oldest.is_greeted and now - oldest.since < timeout_s:
                break
            self._awaiting_hello.popleft()
            if not oldest.is_greeted:
                oldest.link.close(f"no HELLO within {timeout_s} s")

    def _close_removed_members(self, now: float) -> None:
        """Close the links of removed members, after giving them time to learn of their removal.

        The grace period starts once the latest configuration is committed. A member that has not
        learned of its removal by the end finds out from the handshake when it reconnects.
        """
        raft, removed_since = self.replica.raft, self._removed_since
        latest = raft.configuration
        for member in [one for one in self.members if latest.has_left(one.node_id)]:
            if latest.index > raft.commit_index or not member.node_id:
                continue
            timeout_s = LEAVE_TIMEOUTS * self.replica.config.raft.election_timeout_s
            if now >= removed_since.setdefault(member.node_id, now) + timeout_s:
                del removed_since[member.node_id]
                member.link.close("it has left the cluster")

    def _limit_partial_input(self) -> None:
        """Disconnect the clients with the largest partial frames until the total is in bounds."""
        bytes_max = self.replica.space.memory.input_limit(UNFINISHED_BYTES_MAX)
        if len(self.client_links) * self._limits.frame_bytes_max <= bytes_max:
            return
        sizes = [(client.link.unfinished_bytes, client) for client in self.client_links]
        excess = sum(size_bytes for size_bytes, _ in sizes) - bytes_max
        if excess <= 0:
            return
        sizes.sort(key=itemgetter(0), reverse=True)
        for size_bytes, client in sizes:
            if excess <= 0:
                break
            excess -= size_bytes
            text = (
                "this server has no more memory for unfinished frames, and this client's frame is "
                "among the largest: retry, or send less data at once"
            )
            self.replica.table.refuse(client.connection, Overloaded(text))


def refusal(error: FolkmootError) -> bytes:
    """Encode the REFUSED frame that tells the other side why its link is being closed."""
    return encode(FrameType.REFUSED, error.code, Exception.__str__(error))
