"""Binds replicated sessions to connections: open, resume, keep-alive, detach and close.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

import hmac
from collections.abc import Callable

from folkmoot.core.diagnostics.audit import DENIED
from folkmoot.core.errors import PermissionDenied, RemoteProtocolError, Unavailable, without_secrets
from folkmoot.core.protocol.client_frames import (
    NO_TIMEOUT_MS,
    PROBE,
    RESUMED,
    SECRET_BYTES,
    FrameType,
    decode,
    encode,
    kept_frame,
)
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.outstanding_commands import OutstandingCommands
from folkmoot.core.replica.process_watch import ProcessWatch
from folkmoot.core.replica.routing import Router
from folkmoot.core.replica.serving.access_control import AccessControl
from folkmoot.core.replica.serving.backlog import HANDSHAKE_WORK, WorkMeter
from folkmoot.core.replica.serving.connection import ClientConnection
from folkmoot.core.replica.serving.connection_table import ConnectionTable
from folkmoot.core.replica.serving.load_gauge import LoadGauge
from folkmoot.core.replica.serving.output import ClientOutput
from folkmoot.core.replica.serving.read_gate import ReadGate
from folkmoot.core.replica.serving.read_queue import PendingRead
from folkmoot.core.replica.serving.request_rate import RequestRate
from folkmoot.core.replica.serving.session_delivery import SessionDelivery
from folkmoot.core.replica.serving.shared_workers import SharedWorkers
from folkmoot.core.state.access.policy import LOCAL
from folkmoot.core.state.apply_results import Ended, Opened
from folkmoot.core.state.journal import DISCONNECTED, SILENT, LossReport
from folkmoot.core.state.sessions.table import Kept, encode_close, encode_open, hash_secret

DISCONNECTED_MAX = 10_000
"""How many of the most recent disconnections are remembered, to explain expired sessions."""
ELSEWHERE_MS = 1000
"""If the cluster saw a session's activity more than this long after it disconnected from this
server, the session must have moved to another server.
"""
_SERVER_KEEP_ALIVES = 1 << 62
"""Keep-alives that a server sends on behalf of a resuming client are numbered from this value up,
which distinguishes them from clients' own keep-alives.
"""


class ClientSessions:
    """Handles session frames, and notifies clients when their sessions open, renew or end."""

    def __init__(
        self,
        local: LocalMember,
        table: ConnectionTable,
        outstanding: OutstandingCommands,
        router: Router,
        processes: ProcessWatch,
        access_control: AccessControl,
        read_gate: ReadGate,
        answers: ClientOutput,
        meter: WorkMeter,
        workers: SharedWorkers,
        why_closed: Callable[[], str],
        welcome: Callable[[ClientConnection], None],
    ) -> None:
        self._member = local
        self._table = table
        self._outstanding = outstanding
        self._router = router
        self._processes = processes
        self._access_control = access_control
        self._read_gate = read_gate
        self._answers = answers
        self._meter = meter
        self._workers = workers
        self._load = LoadGauge(router.counts, outstanding, meter)
        self._why_closed = why_closed
        self._welcome = welcome
        self._disconnected: dict[int, float] = {}
        """When each session lost its connection to this server, unless it has resumed here since.
        """
        self._opening: dict[bytes, ClientConnection] = {}

    def open_session(self, connection: ClientConnection, body: bytes, now: float) -> None:
        """Route an OPEN_SESSION frame to the log."""
        secret, timeout_ms, name = decode(FrameType.OPEN_SESSION, body)
        _check_secret(secret)
        self._access_control.check_client(connection)
        self._check_open()
        if connection.has_session:
            raise RemoteProtocolError("OPEN_SESSION on a connection that has a session")
        limits = self._member.config.limits
        low, high = (
            int(limits.session_timeout_min_s * 1000),
            int(limits.session_timeout_max_s * 1000),
        )
        secret_hash = hash_secret(secret)
        is_local = connection.identity == LOCAL
        witness = self._processes.witness_for(secret_hash) if is_local else (0, False)
        connection.opening = secret_hash
        self._opening[secret_hash] = connection
        timeout_ms = min(max(timeout_ms, low), high)
        proved = connection.identity, connection.token_hash
        tokens = self._access_control.policy.tokens
        if any(hash_secret(word.encode()) in tokens for word in name.split() if ":" in word):
            name = without_secrets(name)
        group = encode_open(secret_hash, timeout_ms, name, connection.origin, *proved, *witness)
        self._outstanding.add_open(secret_hash, group)

    def resume_session(self, connection: ClientConnection, body: bytes, now: float) -> None:
        """Handle a RESUME_SESSION frame.

        This server may lag behind the client's previous one, so it catches up with the log first.
        """
        self._meter.work += HANDSHAKE_WORK
        session_id, secret, event_index, first_sequence = decode(FrameType.RESUME_SESSION, body)
        _check_secret(secret)
        self._access_control.check_client(connection)
        self._check_open()
        if connection.has_session:
            raise RemoteProtocolError("RESUME_SESSION on a connection that has a session")
        if first_sequence < 1:
            raise RemoteProtocolError("RESUME_SESSION from sequence 0: the first one is 1")
        resume = (session_id, hash_secret(secret), event_index, first_sequence)
        self._read_gate.when_current(PendingRead(connection, 0, 0, 0, 0, b"", 0, resume))
        connection.is_resuming = True

    def _check_open(self) -> None:
        if reason := self._why_closed():
            raise Unavailable(f"{reason}: it takes no sessions")

    def resume(self, connection: ClientConnection, resume: tuple[int, bytes, int, int]) -> None:
        """Attach an existing session to a connection, and send SESSION and any missed output.

        If the session is gone or is not this client's, send SESSION_ENDED instead. The connection
        is refused if it asks for results that were already acknowledged.
        """
        session_id, secret_hash, event_index, first_sequence = resume
        connection.is_resuming = False
        session = self._member.multiplexer.sessions.get(session_id)
        if (
            session is None
            or session.is_lease
            or not session.may_resume(connection.identity, connection.token_hash)
            or not hmac.compare_digest(session.secret_hash, secret_hash)
        ):
            state = self._member.multiplexer
            ended = state.journal.ended.get(session_id)
            reason = "unknown"
            if ended is not None and hmac.compare_digest(ended.secret_hash, secret_hash):
                reason = ended.why
            connection.send(FrameType.SESSION_ENDED, session_id, reason, state.index)
            return
        if first_sequence <= session.low_water:
            text = f"RESUME_SESSION {session_id} from sequence {first_sequence}"
            why = f"all answers up to {session.low_water} were acknowledged, and are gone"
            self._table.refuse(connection, RemoteProtocolError(f"{text}: {why}"))
            return
        first_sequence = min(first_sequence, session.sequence + 1)
        self._attach(connection, session_id, SessionDelivery(session, first_sequence, event_index))
        self._outstanding.attach(session_id, first_sequence)
        connection.resumed_at = first_sequence
        connection.send(
            FrameType.SESSION,
            session_id,
            NO_TIMEOUT_MS if session.outlasts_silence else session.timeout_ms,
            self._member.multiplexer.index,
            session.sequence,
        )
        self._answers.mark_pending(connection)
        self._renew_resumed(connection)
        if session.token_hash != connection.token_hash:
            # Repeating the open request with the renewed token binds the session to that token.
            fields = session.client_name, session.origin, session.identity, connection.token_hash
            self._outstanding.add_open(
                secret_hash, encode_open(secret_hash, session.timeout_ms, *fields)
            )

    def _renew_resumed(self, connection: ClientConnection) -> None:
        """Queue a keep-alive on behalf of a client that has just resumed its session.

        The request shows that the client was alive, and this saves a frame from each of the
        thousands that may reconnect at once. The keep-alive gets a unique number, so that it is not
        confused with one that is still in flight for an earlier connection, on any server.
        """
        session_id = connection.session_id
        moment = int(self._member.clock() * 1_000_000)
        connection.resume_keep_alive = _SERVER_KEEP_ALIVES + (
            moment << 8 | self._member.node_id & 0xFF
        )
        self._outstanding.keep_alives[session_id] = [session_id, 0, 0, connection.resume_keep_alive]
        self._router.keep_alive(session_id)

    def _attach(
        self, connection: ClientConnection, session_id: int, delivery: SessionDelivery | None
    ) -> None:
        older = self._table.by_session.pop(session_id, None)
        if older is not None and older is not connection:
            older.link.close("the session was resumed on another connection")
            self._table.closed(older)
        self._disconnected.pop(session_id, None)
        connection.session_id = session_id
        connection.link.frame_bytes_max = self._member.config.limits.frame_bytes_max
        connection.delivery = delivery
        now = self._member.clock()
        connection.write_rate, connection.read_rate = RequestRate(now), RequestRate(now)
        connection.opening = b""
        self._table.by_session[session_id] = connection
        self._workers.attached(connection)

    def keep_alive(self, connection: ClientConnection, body: bytes, now: float) -> None:
        """Route a KEEP_ALIVE frame to the log."""
        fields = decode(FrameType.KEEP_ALIVE, body)
        if connection.is_for(fields[0], FrameType.KEEP_ALIVE):
            if fields[3] & PROBE and self._load.may_have_backlog(now):
                fields[3] ^= PROBE
            self._outstanding.keep_alives[fields[0]] = fields
            self._router.keep_alive(fields[0])

    def close_session(self, connection: ClientConnection, body: bytes, now: float) -> None:
        """Route a CLOSE_SESSION frame to the log."""
        (session_id,) = decode(FrameType.CLOSE_SESSION, body)
        if connection.is_for(session_id, FrameType.CLOSE_SESSION):
            self._outstanding.add_close(session_id, encode_close(session_id))

    def detach(self, connection: ClientConnection, body: bytes, now: float) -> None:
        """Handle a DETACH frame: the session moves away, and leaves this connection as a standby.

        Nothing of that session may follow the new WELCOME, so a connection that still awaits other
        responses is closed instead.
        """
        (session_id,) = decode(FrameType.DETACH, body)
        if not connection.is_for(session_id, FrameType.DETACH) or connection.reads_waiting:
            raise Unavailable("this connection has unanswered requests: open another as a standby")
        self.forget(connection)
        connection.session_id = connection.resumed_at = connection.refused_from = 0
        connection.delivery = None
        self._welcome(connection)

    def touched(self, session_id: int) -> None:
        """Schedule delivery of a session's new results or events, if it is connected here."""
        connection = self._table.by_session.get(session_id)
        if connection is not None:
            if connection.blocked_reads:
                self._read_gate.release_reads(connection)
            self._answers.ready[connection] = None  # `mark_pending`, inlined for speed

    def session_opened(self, opened: Opened) -> None:
        """Send the outcome of an applied open request, if its client is still connected here."""
        connection = self._opening.pop(opened.secret_hash, None)
        if connection is None:
            return
        connection.opening = b""
        if opened.refused is not None:
            connection.send(FrameType.REFUSED, opened.refused[0], opened.refused[1])
            connection.flush()
            connection.link.close(opened.refused[1])
            self._table.closed(connection)
            return
        session = self._member.multiplexer.sessions.get(opened.session_id)
        if session is not None and not session.may_resume(
            connection.identity, connection.token_hash
        ):
            self._access_control.audit(DENIED, connection, operation="open a session")
            self._table.refuse(
                connection, PermissionDenied("this session secret belongs to another identity")
            )
            return
        self._access_control.is_current = True
        # After a repeated open request, the session may have ended in this same batch. The client
        # then receives SESSION_ENDED next.
        sequence = 0 if session is None else session.sequence
        delivery = None if session is None else SessionDelivery(session, sequence + 1, 0)
        self._attach(connection, opened.session_id, delivery)
        self._outstanding.attach(opened.session_id, sequence + 1)
        connection.send(
            FrameType.SESSION,
            opened.session_id,
            NO_TIMEOUT_MS if session and session.outlasts_silence else opened.timeout_ms,
            self._member.multiplexer.index,
            sequence,
        )

    def kept(self, kept: Kept) -> None:
        """Confirm to the client that its keep-alive has been applied."""
        connection = self._table.by_session.get(kept.session_id)
        if connection is None:
            return
        number = kept.number
        if number >= _SERVER_KEEP_ALIVES:
            if number != connection.resume_keep_alive:
                return
            number = RESUMED
        connection.put(kept_frame(number, kept.index, len(self._member.multiplexer.sessions)))

    def session_ended(self, ended: Ended) -> None:
        """Queue SESSION_ENDED after the last results. The client may then open a new session."""
        connection = self._table.by_session.pop(ended.session_id, None)
        self._outstanding.detach(ended.session_id)
        self._workers.ended(ended.session_id)
        self._report_loss(ended, connection)
        if connection is not None:
            connection.session_id = connection.resumed_at = connection.refused_from = 0
            connection.ended_session = ended.session_id
            self._read_gate.release_reads(connection)
            connection.ending = encode(
                FrameType.SESSION_ENDED, ended.session_id, ended.reason, ended.index
            )
            self._answers.mark_pending(connection)

    def _report_loss(self, ended: Ended, connection: ClientConnection | None) -> None:
        """Report through the log whether an expired session was disconnected or merely silent."""
        disconnected_at = self._disconnected.pop(ended.session_id, None)
        if ended.reason != "expired" or (connection is None and disconnected_at is None):
            return
        what, ago_s = SILENT, 0.0
        if connection is None and disconnected_at is not None:
            what, ago_s = DISCONNECTED, self._member.clock() - disconnected_at
        node_id, ago_ms = self._member.node_id, round(1000 * ago_s)
        known = self._member.multiplexer.journal.ended.get(ended.session_id)
        if known is None or ago_ms > known.ended_at - known.last_seen + ELSEWHERE_MS:
            return  # the session is forgotten, or was later active on another server
        report = LossReport(ended.session_id, node_id, what, ago_ms, "")
        self._outstanding.add_report(report.session, report.as_group())

    def forget(self, connection: ClientConnection) -> None:
        """Detach a connection from its session, which stays open."""
        # The client may have repeated the open request on a newer connection.
        if self._opening.get(connection.opening) is connection:
            del self._opening[connection.opening]
            self._outstanding.forget_open(connection.opening)
        if self._table.by_session.get(connection.session_id) is connection:
            del self._table.by_session[connection.session_id]
            self._outstanding.detach(connection.session_id)
            self._disconnected[connection.session_id] = self._member.clock()
            if len(self._disconnected) > DISCONNECTED_MAX:
                del self._disconnected[next(iter(self._disconnected))]


def _check_secret(secret: bytes) -> None:
    if len(secret) != SECRET_BYTES:
        raise RemoteProtocolError(f"a session's secret has {SECRET_BYTES} bytes, got {len(secret)}")
