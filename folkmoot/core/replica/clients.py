"""The clients of a server, and what each frame of a client means.

Pure: no I/O, no clock, no randomness. Driven by `core/replica/replica.py`.

One handler per frame type, found in a table. A frame that is malformed, or that does not fit the
state of its connection, raises RemoteProtocolError: that connection gets a REFUSED with the reason
and closes, the server lives.
"""

from __future__ import annotations

import hmac
from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING

from folkmoot.core.audit import DENIED
from folkmoot.core.client_frames import (
    DIRECTORY,
    PROTOCOL_VERSION,
    RESUMED,
    SECRET_BYTES,
    SMALL_BYTES_MAX,
    FrameType,
    check_count,
    check_operation,
    decode,
    encode,
    error_fields,
    frame_parts_max,
)
from folkmoot.core.codec_record import CODEC_KEY
from folkmoot.core.config import limits_for_clients
from folkmoot.core.errors import (
    FolkmootError,
    OtherCluster,
    Overloaded,
    PermissionDenied,
    RemoteProtocolError,
    Unavailable,
)
from folkmoot.core.replica.client_output import ClientOutput
from folkmoot.core.replica.client_turns import Backlog
from folkmoot.core.replica.command_gate import CommandGate
from folkmoot.core.replica.connection import ClientConnection
from folkmoot.core.replica.read_queue import PendingRead
from folkmoot.core.replica.session_delivery import SessionDelivery
from folkmoot.core.replica.status import action_of, answer
from folkmoot.core.state.journal import DISCONNECTED, SILENT, LossReport
from folkmoot.core.state.policy import ANYBODY, LOCAL
from folkmoot.core.state.sessions import (
    Ended,
    Kept,
    Opened,
    encode_close,
    encode_open,
    hash_secret,
)
from folkmoot.core.types import Consistency

if TYPE_CHECKING:
    from folkmoot.core.replica.replica import Replica

DISCONNECTED_MAX = 10_000
"""So many sessions without their connection are remembered: those that lost it last."""
ELSEWHERE_MS = 1000
"""Who was heard of so long after his connection here had ended had one elsewhere."""
ADMIN_WORK = 100
"""What a question of an operator counts for, in operations."""
GREETING_WORK = 10
"""What a connection that begins, and one that resumes a session, counts for. When a server has died
thousands come to another at once, and members must be heard meanwhile: they elect a leader.
"""

_ORDINARY = frozenset({FrameType.COMMANDS, FrameType.READ, FrameType.KEEP_ALIVE})
"""Frames that give nothing to do but to route and answer them."""
_OWN_SIGNS = 1 << 62
"""Keep-alives that servers send for clients have numbers from here on."""
_BEYOND_ALL = 1 << 64
"""A sequence that is too large for any frame."""
_DOES_IT_SERVE = [[DIRECTORY, "count", []]]
"""The read by which clients find out whether a server serves: no quota may refuse it."""
_CONSISTENCIES = {level.value: level for level in Consistency}


class Clients:
    """All client connections of one server.

    - `by_session` holds the connection on which a session was last opened or resumed; an older one
      is closed.
    """

    def __init__(self, replica: Replica) -> None:
        self.replica = replica
        self.connections: dict[ClientConnection, None] = {}
        """In the order in which they came, so that nothing depends on where objects lie."""
        self.origins: Counter[str] = Counter()
        """How many connections each origin has."""
        self.backlog = Backlog(self)
        """What clients have sent and this has not seen yet."""
        self.gate = CommandGate(self)
        self.by_session: dict[int, ClientConnection] = {}
        self._disconnected: dict[int, float] = {}
        """Sessions whose connection was here last, as far as is known, and when it ended."""
        self._opening: dict[bytes, ClientConnection] = {}
        self.answers = ClientOutput(replica)
        self._welcome: tuple[tuple[object, ...], bytes] = ((), b"")
        """The last WELCOME, and what it was made of: mostly it is the same for all."""
        self._handlers: dict[int, Callable[[ClientConnection, bytes, float], None]] = {
            FrameType.COMMANDS: self.gate.take,
            FrameType.READ: self._read,
            FrameType.KEEP_ALIVE: self._keep_alive,
            FrameType.HELLO: self._hello,
            FrameType.OPEN_SESSION: self._open_session,
            FrameType.RESUME_SESSION: self._resume_session,
            FrameType.CLOSE_SESSION: self._close_session,
            FrameType.ADMIN: self._admin,
        }

    def add(self, connection: ClientConnection) -> None:
        """Take a client's connection."""
        self.connections[connection] = None
        self.origins[connection.origin] += 1

    # frames in

    def frames(
        self, connection: ClientConnection, frames: list[tuple[int, int, bytes]], now: float
    ) -> None:
        """Take a client's frames in order; a wrong one closes the connection with the reason."""
        try:
            for frame_type, _, body in frames:
                handler = self._handlers.get(frame_type)
                if handler is None:
                    raise RemoteProtocolError(
                        f"frame type {frame_type} from a client; "
                        f"protocol version {PROTOCOL_VERSION} has no such"
                    )
                if not connection.greeted and frame_type != FrameType.HELLO:
                    raise RemoteProtocolError(f"{FrameType(frame_type).name} before HELLO")
                if frame_type not in _ORDINARY:
                    self.replica.upkeep.look()
                handler(connection, body, now)
        except FolkmootError as error:
            self.refuse(connection, error)

    def refuse(self, connection: ClientConnection, error: FolkmootError) -> None:
        """Say why, and close."""
        connection.send(FrameType.REFUSED, error.code, Exception.__str__(error))
        connection.flush()
        connection.link.close(str(error))
        self.closed(connection)

    def closed(self, connection: ClientConnection) -> None:
        """A connection is gone.

        Its session lives on until it is resumed, closed or silent for too long.
        """
        if connection in self.connections:
            del self.connections[connection]
            self.origins[connection.origin] -= 1
            if not self.origins[connection.origin]:
                del self.origins[connection.origin]
        self.backlog.forget(connection)
        self.answers.forget(connection)
        self.replica.reads.forget(connection)
        self.replica.snapshots.backups.forget(connection)
        if self._opening.get(connection.opening) is connection:  # else its client asked again
            del self._opening[connection.opening]
            self.replica.outstanding.forget_open(connection.opening)
        if self.by_session.get(connection.session_id) is connection:
            del self.by_session[connection.session_id]
            self.replica.outstanding.detach(connection.session_id)
            self._disconnected[connection.session_id] = self.replica.clock()
            if len(self._disconnected) > DISCONNECTED_MAX:
                del self._disconnected[next(iter(self._disconnected))]

    def _hello(self, connection: ClientConnection, body: bytes, now: float) -> None:
        self.backlog.work += GREETING_WORK
        version, role, cluster_id, _, told = decode(FrameType.HELLO, body)
        replica = self.replica
        if version != PROTOCOL_VERSION:
            raise RemoteProtocolError(
                f"the client speaks protocol version {version}, this server {PROTOCOL_VERSION}"
            )
        if role != "client":
            raise RemoteProtocolError(
                f"role {role!r} on the listener for clients; members connect to the peer address"
            )
        if not connection.greeted:
            replica.gatekeeper.identify(connection, told.get("token") if type(told) is dict else 0)
        succeeds = replica.standing.succeeds  # their clients go on here, with a new session
        if cluster_id not in (b"", replica.cluster_id, *succeeds):
            if not replica.cluster_id:  # it may yet turn out to be the client's
                raise Unavailable("this server's cluster has not begun yet")
            raise OtherCluster(
                f"the client belongs to cluster {cluster_id.hex()}, "
                f"this server to {replica.cluster_id.hex()}"
            )
        if connection.greeted:
            raise RemoteProtocolError("a second HELLO")
        connection.greeted = True
        connection.link.frame_bytes_max = SMALL_BYTES_MAX
        connection.put(self._welcome_frame())

    def _welcome_frame(self) -> bytes:
        replica = self.replica
        # To the power of two above, so that few frames differ.
        sessions = 1 << len(replica.multiplexer.sessions).bit_length()
        leader, others = replica.leader_fields(), self._others()
        made_of = (replica.cluster_id, *leader, sessions, others)
        if self._welcome[0] != made_of:
            limits = limits_for_clients(replica.config.limits) | {
                "cluster": replica.config.cluster,
                "members": others,
                "succeeds": replica.standing.succeeds,
                "sessions": sessions,
                "resuming_is_a_sign": True,
                CODEC_KEY: True,
            }
            fields = (PROTOCOL_VERSION, replica.cluster_id, replica.node_id)
            frame = encode(FrameType.WELCOME, *fields, *leader, limits)
            self._welcome = (made_of, frame)
        return self._welcome[1]

    def _others(self) -> list[str]:
        """Where clients reach the other members."""
        replica = self.replica
        members = sorted(replica.greeting.members().items())
        return [one.client_address for node_id, one in members if node_id != replica.node_id]

    def send_away(self, count: int) -> None:
        """Have so many clients go elsewhere with their sessions."""
        for connection in list(self.by_session.values())[:count]:
            self.refuse(connection, Unavailable("this server is drained"))

    def cluster_begun(self) -> None:
        """Have all clients connect again: they have not been told yet which cluster this is, and
        would go on in another one.
        """
        for connection in list(self.connections):
            if connection.greeted:
                self.refuse(connection, Unavailable("the cluster has just begun: connect again"))

    def members_changed(self) -> None:
        """Tell all clients where else they can go from now on."""
        frame = encode(FrameType.MEMBERS, self._others())
        for connection in self.connections:
            if connection.greeted:
                connection.put(frame)

    def leader_changed(self) -> None:
        """Tell all clients who leads. Those who wait for their session hear it with that: a write
        less for each of the thousands that come when a leader has died.
        """
        frame = encode(FrameType.LEADER, *self.replica.leader_fields())
        for connection in self.connections:
            if connection.is_resuming:
                connection.later = frame
            elif connection.greeted:
                connection.put(frame)

    def _open_session(self, connection: ClientConnection, body: bytes, now: float) -> None:
        secret, timeout_ms, name = decode(FrameType.OPEN_SESSION, body)
        _check_secret(secret)
        self.replica.gatekeeper.check_client(connection)
        self._check_drained()
        if connection.has_session:
            raise RemoteProtocolError("OPEN_SESSION on a connection that has a session")
        limits = self.replica.config.limits
        low, high = (
            int(limits.session_timeout_min_s * 1000),
            int(limits.session_timeout_max_s * 1000),
        )
        secret_hash = hash_secret(secret)
        connection.opening = secret_hash
        self._opening[secret_hash] = connection
        timeout_ms = min(max(timeout_ms, low), high)
        proved = connection.identity, connection.token_hash
        group = encode_open(secret_hash, timeout_ms, name, connection.origin, *proved)
        self.replica.outstanding.add_open(secret_hash, group)

    def _resume_session(self, connection: ClientConnection, body: bytes, now: float) -> None:
        """Take a session over.

        This server may lag behind the one that opened it, so it first reads the log's end.
        """
        self.backlog.work += GREETING_WORK
        session_id, secret, event_index, first_sequence = decode(FrameType.RESUME_SESSION, body)
        _check_secret(secret)
        self.replica.gatekeeper.check_client(connection)
        self._check_drained()
        if connection.has_session:
            raise RemoteProtocolError("RESUME_SESSION on a connection that has a session")
        if first_sequence < 1:
            raise RemoteProtocolError("RESUME_SESSION from sequence 0: the first one is 1")
        resume = (session_id, hash_secret(secret), event_index, first_sequence)
        self._when_current(PendingRead(connection, 0, 0, 0, 0, b"", 0, resume))
        connection.is_resuming = True

    def _when_current(self, read: PendingRead) -> None:
        """Let what is no read wait like one, for the log's end. Raises Overloaded."""
        reads, limits = self.replica.reads, self.replica.config.limits
        overload = reads.overload(read, limits)
        if overload is not None:
            raise overload
        reads.take(read, [], limits)
        reads.unconfirmed.append(read)

    def _check_drained(self) -> None:
        if self.replica.is_drained:
            raise Unavailable("this server is drained: it takes no sessions")

    def resume(self, connection: ClientConnection, resume: tuple[int, bytes, int, int]) -> None:
        """Hand a session over to this connection; what it has missed is told behind SESSION."""
        session_id, secret_hash, event_index, first_sequence = resume
        connection.is_resuming = False
        replica = self.replica
        session = replica.multiplexer.sessions.get(session_id)
        if (
            session is None
            or not session.is_of(connection.identity, connection.token_hash)
            or not hmac.compare_digest(session.secret_hash, secret_hash)
        ):
            connection.send(
                FrameType.SESSION_ENDED, session_id, "unknown", replica.multiplexer.index
            )
            return
        if first_sequence <= session.low_water:
            text = f"RESUME_SESSION {session_id} from sequence {first_sequence}"
            why = f"all answers up to {session.low_water} were acknowledged, and are gone"
            self.refuse(connection, RemoteProtocolError(f"{text}: {why}"))
            return
        first_sequence = min(first_sequence, session.sequence + 1)
        self._attach(connection, session_id, SessionDelivery(session, first_sequence, event_index))
        replica.outstanding.attach(session_id, first_sequence)
        connection.resumed_at = first_sequence
        connection.send(
            FrameType.SESSION,
            session_id,
            session.timeout_ms,
            replica.multiplexer.index,
            session.sequence,
        )
        self.answers.news(connection)
        self._keep_resumed(connection)

    def _keep_resumed(self, connection: ClientConnection) -> None:
        """Put a sign of life into the log for a client that was alive when it asked to resume: so
        thousands that come at once need not each be heard once more.

        Its number is that of no other, as one of an earlier connection may still be under way, here
        or elsewhere: that is no sign of this one.
        """
        replica, session_id = self.replica, connection.session_id
        moment = int(replica.clock() * 1_000_000)
        connection.sign = _OWN_SIGNS + (moment << 8 | replica.node_id & 0xFF)
        replica.outstanding.keep_alives[session_id] = [session_id, 0, 0, connection.sign]
        replica.router.keep_alive(session_id)

    def _attach(
        self, connection: ClientConnection, session_id: int, delivery: SessionDelivery | None
    ) -> None:
        older = self.by_session.pop(session_id, None)
        if older is not None and older is not connection:
            older.link.close("the session was resumed on another connection")
            self.closed(older)
        self._disconnected.pop(session_id, None)
        connection.session_id = session_id
        connection.link.frame_bytes_max = self.replica.config.limits.frame_bytes_max
        connection.delivery = delivery
        connection.opening = b""
        self.by_session[session_id] = connection

    def is_for(self, connection: ClientConnection, session_id: int, frame: FrameType) -> bool:
        """Whether a frame is for the session that its connection has.

        False where it is for the one before, whose end the client has not heard of yet. Raises
        RemoteProtocolError for any other.
        """
        if session_id and session_id == connection.session_id:
            return True
        if session_id and session_id == connection.ended_session:
            return False
        raise RemoteProtocolError(
            f"{frame.name} for session {session_id}; "
            f"this connection has session {connection.session_id or 'none'}"
        )

    def _keep_alive(self, connection: ClientConnection, body: bytes, now: float) -> None:
        fields = decode(FrameType.KEEP_ALIVE, body)
        if self.is_for(connection, fields[0], FrameType.KEEP_ALIVE):
            self.replica.outstanding.keep_alives[fields[0]] = fields
            self.replica.router.keep_alive(fields[0])

    def _close_session(self, connection: ClientConnection, body: bytes, now: float) -> None:
        (session_id,) = decode(FrameType.CLOSE_SESSION, body)
        if self.is_for(connection, session_id, FrameType.CLOSE_SESSION):
            self.replica.outstanding.add_close(session_id, encode_close(session_id))

    def _read(self, connection: ClientConnection, body: bytes, now: float) -> None:
        limits = self.replica.config.limits
        check_count(FrameType.READ, body, limits.frame_operations_max)
        request_id, level_name, at_least, after_sequence, operations = decode(
            FrameType.READ, body, frame_parts_max(limits)
        )
        level = _CONSISTENCIES.get(level_name)
        if level is None:
            raise RemoteProtocolError(
                f"READ with consistency {level_name!r}; known are {sorted(_CONSISTENCIES)}"
            )
        self.backlog.work += len(operations)
        for operation in operations:
            check_operation(operation)
        if connection.refused_from:  # sent before the client learned of it
            after_sequence = min(after_sequence, connection.refused_from - 1)
        count = len(operations)
        read = PendingRead(
            connection, request_id, at_least, connection.session_id, after_sequence, body, count
        )
        read.arrived_at = now
        overload: FolkmootError | None = self.replica.reads.overload(read, limits)
        if connection.identity not in ("", LOCAL):
            gatekeeper = self.replica.gatekeeper
            gatekeeper.check_client(connection)
            if gatekeeper.must_catch_up(connection):
                level = Consistency.LINEARIZABLE
            if overload is None and operations != _DOES_IT_SERVE:
                overload = gatekeeper.spend(connection, count, now)
        if overload is not None:
            if connection.link.is_full:
                raise overload  # it does not read its answers: the refusal would wait, too
            errors = [[at, *error_fields(overload)] for at in range(count)]
            connection.send(FrameType.READ_RESULTS, request_id, 0, [None] * count, errors)
            return
        self._make_room_for(read)
        replica = self.replica
        replica.reads.take(read, operations, replica.config.limits)
        if level is Consistency.SEQUENTIAL:
            sequence = self._sequence_of(connection.session_id)
            replica.reads.add_sequential(read, sequence, replica.raft.commit_index)
        elif (
            level is Consistency.LEASE
            and replica.multiplexer.index >= at_least
            and replica.raft.lease_valid(now)
        ):
            replica.reads.leased.append(read)
        else:
            replica.reads.unconfirmed.append(read)

    def _sequence_of(self, session_id: int) -> int:
        """The last sequence that a session has come to; of one that is gone nothing comes."""
        session = self.replica.multiplexer.sessions.get(session_id)
        return _BEYOND_ALL if session is None else session.sequence

    def let_reads_go(self, connection: ClientConnection) -> None:
        """Commands that a connection's reads waited for were applied, or never will be."""
        sequence = self._sequence_of(connection.session_id)
        reads, commit_index = self.replica.reads, self.replica.raft.commit_index
        reads.session_came(connection, sequence, commit_index)

    def _make_room_for(self, read: PendingRead) -> None:
        """Keep to the server's limit on waiting reads: who has the most is sent away, of the origin
        that has the most.
        """
        limit, reads = self.replica.config.limits.pending_read_bytes_max, self.replica.reads
        if reads.count and reads.size_bytes + read.size_bytes > limit:
            origins: Counter[str] = Counter()
            for one in self.connections:
                origins[one.origin] += one.read_bytes
            greatest = max(self.connections, key=lambda one: (origins[one.origin], one.read_bytes))
            text = f"the reads that wait here take {reads.size_bytes} bytes, the limit is {limit}"
            error = Overloaded(f"{text}: this connection has the most, {greatest.read_bytes}")
            if greatest is read.connection:
                raise error
            self.refuse(greatest, error)

    def _admin(self, connection: ClientConnection, body: bytes, now: float) -> None:
        self.backlog.work += ADMIN_WORK
        question = decode(FrameType.ADMIN, body)
        if self.replica.gatekeeper.must_catch_up(connection) and action_of(question[1]) != ANYBODY:
            read = PendingRead(connection, 0, 0, 0, 0, body, 0, is_question=True)
            self._make_room_for(read)
            self._when_current(read)
        else:
            answer(self.replica, connection, question, now)

    # answers out

    def touched(self, session_id: int) -> None:
        """The session has answers or events that its client, if it is here, is to be told."""
        connection = self.by_session.get(session_id)
        if connection is not None:
            if connection.reads_behind:
                self.let_reads_go(connection)
            self.answers.news(connection)

    def has_room(self, connection: ClientConnection) -> None:
        """The link of a connection was full and has room again."""
        if connection in self.connections:
            self.answers.has_room(connection)

    def session_opened(self, opened: Opened) -> None:
        """Tell the client that waits for it, if it is still here."""
        connection = self._opening.pop(opened.secret_hash, None)
        if connection is None:
            return
        connection.opening = b""
        if opened.refused is not None:
            connection.send(FrameType.REFUSED, opened.refused[0], opened.refused[1])
            connection.flush()
            connection.link.close(opened.refused[1])
            self.closed(connection)
            return
        session = self.replica.multiplexer.sessions.get(opened.session_id)
        if session is not None and not session.is_of(connection.identity, connection.token_hash):
            self.replica.gatekeeper.audit(DENIED, connection, operation="open a session")
            self.refuse(connection, PermissionDenied("this secret is another identity's"))
            return
        self.replica.gatekeeper.is_current = True
        # One that was opened before may have ended in the same batch: the client hears so next.
        sequence = 0 if session is None else session.sequence
        delivery = None if session is None else SessionDelivery(session, sequence + 1, 0)
        self._attach(connection, opened.session_id, delivery)
        self.replica.outstanding.attach(opened.session_id, sequence + 1)
        connection.send(
            FrameType.SESSION,
            opened.session_id,
            opened.timeout_ms,
            self.replica.multiplexer.index,
            sequence,
        )

    def kept(self, kept: Kept) -> None:
        """Tell the client that its sign of life is in the log."""
        connection = self.by_session.get(kept.session_id)
        if connection is None:
            return
        if kept.number < _OWN_SIGNS:
            connection.send(FrameType.KEPT, kept.number, kept.index)
        elif kept.number == connection.sign:
            connection.send(FrameType.KEPT, RESUMED, kept.index)

    def session_ended(self, ended: Ended) -> None:
        """Tell the client, after the last answers; its connection may open another session."""
        connection = self.by_session.pop(ended.session_id, None)
        self.replica.outstanding.detach(ended.session_id)
        self._report_loss(ended, connection)
        if connection is not None:
            connection.session_id = connection.resumed_at = connection.refused_from = 0
            connection.ended_session = ended.session_id
            self.let_reads_go(connection)
            connection.ending = encode(
                FrameType.SESSION_ENDED, ended.session_id, ended.reason, ended.index
            )
            self.answers.news(connection)

    def _report_loss(self, ended: Ended, connection: ClientConnection | None) -> None:
        """Tell all servers how the connection was of a session that was not heard of any more."""
        disconnected_at = self._disconnected.pop(ended.session_id, None)
        if ended.reason != "expired" or (connection is None and disconnected_at is None):
            return
        what, ago_s = SILENT, 0.0
        if connection is None and disconnected_at is not None:
            what, ago_s = DISCONNECTED, self.replica.clock() - disconnected_at
        node_id, ago_ms = self.replica.node_id, round(1000 * ago_s)
        known = self.replica.multiplexer.journal.ended.get(ended.session_id)
        if known is None or ago_ms > known.ended_at - known.last_seen + ELSEWHERE_MS:
            return  # it was heard of since, from another server
        report = LossReport(ended.session_id, node_id, what, ago_ms, "")
        self.replica.outstanding.add_report(report.session, report.as_group())


def _check_secret(secret: bytes) -> None:
    if len(secret) != SECRET_BYTES:
        raise RemoteProtocolError(f"a session's secret has {SECRET_BYTES} bytes, got {len(secret)}")
