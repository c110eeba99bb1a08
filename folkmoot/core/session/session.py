"""The client's side of a session: what is sent, what comes back, how long grants may be trusted.

Pure: no I/O, no clock, no randomness. Time is an argument (seconds, monotonic), randomness is
injected. Driven by `core/client/client.py`, and by the simulator. The words on the wire:
`core/protocol/client_frames.py`.

Who drives it puts inputs in, at any time and in any number, and then takes everything that shall
happen as one `SessionEffects`:

    start, issue, read, ask, close, abandon           what the application wants
    connected, received, disconnected                 what the network brings
    tick                                              time has passed: see `deadline`
      -> effects(now)                                 bytes, connections, answers, notices

It keeps the session's life. Its parts know the rest: `connector` which server carries the session,
and whether another should, `signs` the local deadline, `traffic` the commands, reads and events,
`admin` what operators ask. What leaves, and when, is in `core/session/traffic.py`.

A SESSION outlives connections. It is opened once and resumed on each new connection; what has no
answer is then sent again under its old sequences, and the server applies each at most once (§6.3).

    opening -> live -> ended by the cluster                          -> opening, a new secret
                 |
                 +---> local deadline: doomed -> resume, close, gone -> opening, a new secret

At the local deadline the session is over for the application, whatever the cluster says later. It
is then DOOMED: it is closed before a new one is used, so that nothing is half owned.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from random import Random
from typing import Any

from folkmoot.core.config import ClientConfig, with_told_limits
from folkmoot.core.errors import (
    ClosedError,
    ConfigError,
    FolkmootError,
    RemoteProtocolError,
    SessionExpired,
    from_wire,
)
from folkmoot.core.protocol.client_frames import (
    KEPT,
    NO_TIMEOUT_MS,
    PROBE,
    QUESTION,
    RESULTS,
    STOOD_STILL,
    UNSERVED,
    FrameType,
    decode,
)
from folkmoot.core.protocol.codec_record import CODEC_KEY
from folkmoot.core.session.addresses import NEVER, Addresses
from folkmoot.core.session.cancellations import Cancellations
from folkmoot.core.session.congestion import BASE_SHARE_MAX
from folkmoot.core.session.connector import Connector
from folkmoot.core.session.effects import ClientSession, SessionEffects, StateChange
from folkmoot.core.session.liveness import SignsOfLife
from folkmoot.core.session.pipeline import Command
from folkmoot.core.session.queries import AdminRequest, AdminRequests, Query
from folkmoot.core.session.traffic import Sender, Traffic, finish
from folkmoot.core.types import ConnectionState
from folkmoot.transport.frame import Frame

_NOTHING = 1 << 62
"""As the last event and the first unanswered sequence: nothing is to be told again."""
_ORDINARY = frozenset({FrameType.RESULTS, FrameType.EVENTS, FrameType.READ_RESULTS, FrameType.KEPT})
"""Frames that change nothing but what is under way."""
_REFUSALS_MAX = 3
"""So often what is under way may be refused as malformed; then reads end, else the session."""


class SessionClient:
    """One client: its connection, its present session, and everything that has no answer.

    - `bound`: the present connection carries the session. Only then commands and reads go out.
    - An operation that was issued comes exactly once in `SessionEffects.answers`, unless withdrawn
      unsent.
    - `state` is CONNECTED only while `bound` and before the local deadline, or while the session
      moves to a server that has shown that it serves.
    """

    def __init__(
        self,
        addresses: Sequence[str],
        config: ClientConfig,
        rng: Random,
        new_secret: Callable[[], bytes],
        name: str = "",
    ) -> None:
        self.config = config
        self.name = name
        self.state = ConnectionState.SUSPENDED
        self.session = ClientSession(b"")
        self.bound = False
        self.knows_leases = False
        """Whether the latest server accepts a lease scope. An older one would disconnect."""
        self.due_at = -NEVER
        """When `tick` and `effects` must be called next, even if nothing happens. Until then `tick`
        does nothing.
        """
        self._is_looked_at = False
        self.connector = Connector(Addresses(addresses, config, rng), self, name, config.tls.token)
        self.traffic = Traffic(config)
        self.pipeline = self.traffic.pipeline
        self.reads = self.traffic.reads
        self.targets = self.traffic.targets
        self.admin = AdminRequests()
        self._cancellations = Cancellations(self.pipeline)
        self.signs = SignsOfLife(config.drift_margin, config.limits)
        self._sender = Sender(self.connector, self.traffic, self.signs)
        self._new_secret = new_secret
        self._effects = self.connector.effects
        self._running = self._closing = self._hurried = self._is_holding = False
        self._refusals = 0
        self._stood_still = (-NEVER, 0.0)
        """When this process went on that had stood still, and for how long it had."""
        self._loss: AdminRequest | None = None
        """Tells the cluster how the last session was lost, once there is another."""
        self._asked_on = 0
        """The connection on which the session was asked for, to resume it."""
        self._asked_at = 0.0
        """When it was last asked for, to open or to resume it."""
        self._seen_before = 0
        """The highest index seen before the request that the next SESSION frame answers."""
        self._handlers: dict[int, Callable[[float, list[object]], None]] = {
            FrameType.RESULTS: self._on_results,
            FrameType.EVENTS: self._on_events,
            FrameType.READ_RESULTS: self._on_read_results,
            FrameType.KEPT: self._on_kept,
            FrameType.WELCOME: self.connector.welcomed,
            FrameType.SESSION: self._on_session,
            FrameType.SESSION_ENDED: self._on_session_ended,
            FrameType.LEADER: self._on_leader,
            FrameType.MEMBERS: self.connector.told_members,
            FrameType.REFUSED: self._on_refused,
            FrameType.REFUSED_COMMANDS: self._on_refused_commands,
            FrameType.ADMIN_RESULT: self._on_admin_result,
        }

    # what the application wants

    def look(self) -> None:
        """Something rare has happened: what is due, and when, is found out anew."""
        self.due_at = -NEVER

    def start(self) -> None:
        """Begin to connect."""
        self._running = True
        self.look()
        self._new_session()

    def issue(self, command: Command) -> None:
        """Send a command as soon as its turn comes."""
        self.pipeline.issue(command)

    def issue_together(self, commands: Sequence[Command]) -> None:
        """Send commands in one frame, or end them with TooLarge where none can have them."""
        self.pipeline.issue_together(commands)
        self.traffic.refuse_too_many([commands], self._effects)

    def issue_carried(self, commands: Sequence[Command]) -> None:
        """Queue unsent commands that were taken out of the session that has just ended."""
        if self._running:
            self.pipeline.take_back(list(commands))
        else:
            for command in commands:
                finish(command, self.closed("was closed before this was sent"), self._effects)

    def cancel(self, command: Command) -> None:
        """Ask the server to drop a sent command if it is still queued. It is answered anyway."""
        self._cancellations.add(command)
        self.look()

    def read(self, query: Query) -> None:
        """Ask a query as soon as there is a session."""
        self.reads.issue(query, self.pipeline.issued)

    def set_holding(self, is_holding: bool) -> None:
        """Say whether the session holds something. If so, it sends keep-alives more often."""
        self._is_holding = is_holding
        self._pace()

    def _pace(self) -> None:
        self.signs.pace(self.connector.addresses.keep_alive_s if self._is_holding else NEVER)
        if self.bound and self.signs.due_at < self.due_at:
            self.look()

    def stood_still(self, now: float, stood_s: float) -> None:
        """This process was stopped for so long, or its event loop blocked."""
        self._stood_still = (now, stood_s)

    def ask(self, request: AdminRequest) -> None:
        """Ask the connected server as soon as there is one."""
        self.admin.issue(request)
        self.look()

    def close(self, now: float, *, hurried: bool = False) -> None:
        """End the session: `state` becomes CLOSED when the server says so, or there is none.

        `hurried`: do not connect again for it.
        """
        if self._closing or self.state is ConnectionState.CLOSED:
            return
        self.look()
        self._closing, self._hurried = True, hurried
        if self.session.id == 0 or self.session.doomed:
            self.abandon("closed by the client", now)
        elif self.bound:
            self._close_session(now)

    def abandon(self, cause: str, now: float) -> None:
        """Stop at once. A session that could not be closed ends by itself, after its timeout."""
        if self.state is ConnectionState.CLOSED:
            return
        self.traffic.session_ended(
            self.closed("was closed before this was sent"), cause, self._effects
        )
        for query in self.reads.end():
            finish(query, self.closed("was closed before this was read"), self._effects)
        self._effects.admin.extend(self.admin.end())
        self.connector.stop(cause)
        self.left()
        self._running = False
        self._change(ConnectionState.CLOSED, cause)

    def fail_waiting(self, error: FolkmootError) -> None:
        """Fail the operations that wait for a new session. A live session's operations stay."""
        if self.session.owns:
            return
        for command in list(self.pipeline.outbox.values()):
            self.pipeline.withdraw(command)
            finish(command, error, self._effects)
        for query in self.reads.end():
            finish(query, error, self._effects)

    def closed(self, text: str) -> FolkmootError:
        """Return what an operation fails with that is not answered, as this has ended."""
        why = self.connector.addresses.why_to_end()
        return why or ClosedError(f"the client {text}")

    # what the network brings

    def handshaking(self, number: int, now: float) -> None:
        """An attempt has a TCP connection, and begins its TLS handshake."""
        self.look()
        self.connector.handshaking(number, now)

    def connected(self, number: int, now: float) -> None:
        """The attempt of that number has succeeded."""
        self.look()
        self.connector.connected(number, now)
        if number == self.connector.number and self.session.id:
            self._ask_to_resume(now)  # with HELLO: the server may have thousands to greet

    def disconnected(self, number: int, reason: str, now: float) -> None:
        """The attempt or connection of that number has ended."""
        self.look()
        self.connector.disconnected(number, reason, now)

    def received(self, number: int, frames: Sequence[Frame], now: float) -> None:
        """Take the frames of one receive. What does not fit ends that connection only."""
        connector = self.connector
        try:
            for frame_type, flags, body in frames:
                if frame_type not in _ORDINARY:
                    self.look()
                if number == connector.number:
                    handler = self._handlers.get(frame_type)
                    if handler is None:
                        raise RemoteProtocolError(f"frame type {frame_type} is not for a client")
                    fields = decode(frame_type, body)
                    handler(now, fields)
                    if frame_type == RESULTS:
                        self.signs.received_results(len(fields[2]), len(body))
                    elif frame_type == KEPT and flags:
                        self._on_fleet_size(1 << flags)
                elif number in connector.trials:
                    connector.heard(number, now, frame_type, decode(frame_type, body))
                    if connector.is_waiting:  # it has moved there, and checks are due
                        self.look()
                elif connector.is_standby(number):
                    connector.heard_standby(now, frame_type, decode(frame_type, body))
                else:
                    return  # it was given up, perhaps by the frame before: what is lost comes again
        except RemoteProtocolError as error:
            self.look()
            connector.drop(number, str(error), now)

    def receiving(self, number: int, unfinished_bytes: int, now: float) -> None:
        """Take notice that so much has come of a frame that is not complete."""
        present = self.connector.present
        if present is not None and present.number == number:
            if present.unfinished_bytes != unfinished_bytes:
                self._is_sending(now)
            present.unfinished_bytes = unfinished_bytes

    def _is_sending(self, now: float) -> None:
        """The present server sends what is long. That shows no majority, so it is patience for a
        while only: a server that was cut off may have much to send.
        """
        if not self.signs.is_overdue(now):
            self.connector.doubt.postpone(now)

    def tick(self, now: float) -> None:
        """Do what is due by now."""
        if now < self.due_at or not self._running:
            return
        self._is_looked_at = True
        if self.pipeline.paused_until is not None and now >= self.pipeline.paused_until:
            self.pipeline.paused_until = None
        if now >= self.local_deadline:
            self.deadline_passed(now)
        # A session that is CONNECTED and not bound is on its way to a server that serves.
        if self._hurried and not self.bound and self.state is not ConnectionState.CONNECTED:
            self.abandon("closed by the client without a connection", now)
        if self.state is ConnectionState.CONNECTED and now >= self.signs.doubtful_at:
            self.suspend("heartbeats are not acknowledged")
        why = self.connector.addresses.why_to_end()
        if why:
            self._effects.warnings.append(f"this client is closing: {why}")
            self.abandon(str(why), now)
        if self._running:
            self.connector.tick(now, is_bound=self.bound, may_move=self._may_move)

    def deadline_passed(self, now: float) -> None:
        """End the session for the application, unless it is over already."""
        if self._running and self.session.owns:
            self._doom("no heartbeat was acknowledged before the local deadline", now)

    @property
    def _may_move(self) -> bool:
        """Whether nothing would be lost if the session went elsewhere now."""
        return self.bound and not self._closing and not self.admin.asked

    @property
    def local_deadline(self) -> float:
        """When all that the session owns must be taken as lost; infinity while it owns nothing."""
        return self.signs.local_deadline if self.session.owns else NEVER

    def deadline(self) -> float:
        """Find out when something is due next. (`due_at` is never later.)"""
        if not self._running:
            return NEVER
        due = min(self.local_deadline, self.connector.deadline(may_move=self._may_move))
        if self.bound and not self._closing:
            due = min(due, self.signs.due_at)
        if self.state is ConnectionState.CONNECTED:
            due = min(due, self.signs.doubtful_at)
        if self.pipeline.paused_until is not None:
            due = min(due, self.pipeline.paused_until)
        return due

    def effects(self, now: float) -> SessionEffects:
        """Take everything that shall happen now; builds the frames of what was issued."""
        if self._running:
            if self.admin.waiting and self.connector.is_greeted and not self.connector.is_waiting:
                self._sender.send(self.admin.take_frames())
            if self.bound and not self._closing:
                self._sender.send_waiting(self.session.id, now)
            if self._is_looked_at:
                if self.bound:
                    number = self.connector.number
                    self._sender.send(self._cancellations.take_frames(self.session.id, number))
                self._is_looked_at, self.due_at = False, self.deadline()
            elif self.connector.doubt.due_at < self.due_at:
                self.due_at = self.connector.doubt.due_at
        else:
            self.due_at = NEVER
        effects = self._effects
        self._effects = self.connector.effects = SessionEffects()
        return effects

    # the connection

    def _keep_to(self, told: dict[str, object]) -> None:
        """Keep to the limits that the server has told, from now on."""
        try:
            limits = with_told_limits(self.traffic.limits, told)
        except ConfigError as error:
            raise RemoteProtocolError(f"the server's limits make no sense: {error}") from error
        self.traffic.targets.support_codecs(CODEC_KEY in told)
        self._cancellations.is_supported = "cancel" in told
        self.knows_leases = "leases" in told
        self.traffic.pipeline.renew_codec_claims()
        self.traffic.keep_to(limits, self._effects)
        self.signs.keep_to(limits)
        self._pace()

    def begin(self, now: float) -> None:
        """Open the session on the present connection, or resume it. (What `Carried` says.)"""
        assert self.connector.present is not None, "a session without a connection"
        self._keep_to(self.connector.present.limits)
        session = self.session
        if session.id == 0:
            if session.asked_at is None:
                session.asked_at, self._seen_before = now, self.traffic.seen_index
            self._asked_at = now
            timeout_ms = max(1, round(self.config.session_timeout_s * 1000))
            self._sender.ask(now, FrameType.OPEN_SESSION, session.secret, timeout_ms, self.name)
            return
        if self._asked_on != self.connector.number:
            self._ask_to_resume(now)

    def _ask_to_resume(self, now: float) -> None:
        """Ask the present server for the session."""
        session, self._asked_on = self.session, self.connector.number
        # One that is doomed is resumed to be closed: its missed events are not wanted.
        missed = (self.traffic.events.last, self.pipeline.low_water + 1)
        event_index, first = (_NOTHING, _NOTHING) if session.doomed else missed
        self._asked_at, self._seen_before = now, self.traffic.seen_index
        self.signs.asks_to_resume(now)
        self._sender.ask(
            now, FrameType.RESUME_SESSION, session.id, session.secret, event_index, first
        )

    def _on_leader(self, now: float, fields: list[Any]) -> None:
        self.connector.told_leader(now, fields)
        if fields[0] and self.signs.is_waiting:  # servers drop keep-alives during an election
            self.signs.send_by(now)

    def _on_refused(self, now: float, fields: list[Any]) -> None:
        error = from_wire(*fields)
        if isinstance(error, RemoteProtocolError) and self.connector.is_greeted:
            self._malformed(error, now)
        assert self.connector.present is not None, "REFUSED without a connection"
        self.connector.refused(self.connector.present, error, now)

    def _malformed(self, error: RemoteProtocolError, now: float) -> None:
        """What was sent makes no sense to a server. If that goes on, whatever it is must end.

        A doomed session that cannot even be closed ends by itself, after its timeout: the client
        does not wait for that.
        """
        self._refusals += 1
        if self.session.doomed:
            self._new_session()
        elif self._refusals < _REFUSALS_MAX:
            return
        elif self.bound and self.traffic.end_reads(error, self._effects):
            self._refusals = _REFUSALS_MAX if self.pipeline.in_flight else 0
        elif self.session.id and (self.pipeline.in_flight or not self.bound):
            self._doom(f"every server refused it: {error}", now)

    def _on_admin_result(self, now: float, fields: list[Any]) -> None:
        request = self.admin.answer(*fields)
        if request is not None:
            self._effects.admin.append(request)

    def left(self) -> None:
        """The present connection is gone, and what was under way on it. (What `Carried` says.)"""
        self.bound = False
        self.signs.forget()
        self.pipeline.left()
        self.reads.repeat()
        self._effects.admin.extend(self.admin.lost())

    # the session

    def _on_session(self, now: float, fields: list[Any]) -> None:
        session_id, timeout_ms, index, sequence = fields
        session, last = self.session, self.pipeline.last_sequence
        if self.bound or self.connector.is_waiting or session.id not in (0, session_id):
            raise RemoteProtocolError(f"SESSION {session_id}, which was not asked for")
        if self._is_rolled_back(index, sequence):
            return
        if session.doomed:
            self._sender.ask(now, FrameType.CLOSE_SESSION, session.id)
            return
        if sequence > last:
            raise RemoteProtocolError(
                f"session {session_id} is at sequence {sequence}, {last} was sent last: "
                "another client uses it"
            )
        self.bound = True
        self.connector.ready(now)
        present = self.connector.present
        told = {} if present is None else present.limits
        self.pipeline.bound(now - self._asked_at, takes_probes="probes" in told)
        self.traffic.saw(index)
        self.signs.can_time_out = timeout_ms != NO_TIMEOUT_MS
        timeout_s = timeout_ms / 1000 if self.signs.can_time_out else self.config.session_timeout_s
        if session.id == 0:
            session.id = session_id
            asked_at = now if session.asked_at is None else session.asked_at
            self.signs.begin(timeout_s, asked_at)
        else:
            self.signs.resume(timeout_s, now, is_sign=bool(told.get("resuming_is_a_sign")))
            self.pipeline.resume()
        self._serves(now)
        if self._closing:
            self._close_session(now)
        elif self._loss is not None:
            self.ask(self._loss)
            self._loss = None

    def _is_rolled_back(self, index: int, sequence: int) -> bool:
        """Check a SESSION frame, which reflects all that was committed before it was requested."""
        if index < self._seen_before:
            evidence = f"it is at revision {index}, and this client has seen {self._seen_before}"
        elif sequence < self.pipeline.low_water:
            evidence = "it has lost commands that it acknowledged to this client"
        else:
            return False
        self.connector.addresses.cluster.rolled_back(self.connector.address, evidence)
        return True

    def _on_session_ended(self, now: float, fields: list[Any]) -> None:
        session_id, reason, index = fields
        session = self.session
        if session_id == 0 or session_id != session.id:
            return
        if self._closing:
            self.abandon("closed by the client", now)
            return
        if not session.doomed:
            self._expire(f"the cluster ended the session: {reason}", now, index)
        self.bound = False
        self._new_session()
        self._serves(now)
        self.begin(now)

    def _close_session(self, now: float) -> None:
        self.pipeline.pace_bytes = math.inf  # what is not sent now never is
        self.pipeline.paused_until = None
        self._sender.send_waiting(self.session.id, now)
        self._sender.ask(now, FrameType.CLOSE_SESSION, self.session.id)

    def _new_session(self) -> None:
        self.session = ClientSession(self._new_secret())
        self.signs.forget()
        self._refusals = 0

    def _doom(self, cause: str, now: float) -> None:
        """The session is over for the application; the cluster is told as soon as it can be."""
        self._expire(cause, now)
        self.session.doomed = True
        if self._closing:
            self.abandon(cause, now)
        elif self.bound:
            self.bound = False
            self._sender.ask(now, FrameType.CLOSE_SESSION, self.session.id)

    def _expire(self, cause: str, now: float, index: int = 0) -> None:
        """Everything that the session owned is lost, and what it was doing has ended."""
        self._loss = self._report_loss(cause, now)
        self._change(ConnectionState.EXPIRED, cause, index)
        text = f"session {self.session.id} ended before this was sent: {cause}"
        self.traffic.session_ended(SessionExpired(text), cause, self._effects)

    def _report_loss(self, cause: str, now: float) -> AdminRequest:
        """Say what it was like here, which no server can know."""
        session, (went_on_at, stood_s) = self.session, self._stood_still
        what, lasted_s = UNSERVED, now - self.signs.alive_at
        if went_on_at > self.signs.alive_at:
            what, lasted_s = STOOD_STILL, stood_s
        lasted_ms = max(round(1000 * lasted_s), 0)
        arguments = (session.id, session.secret, what, lasted_ms, cause)
        return AdminRequest("report_loss", arguments)

    def _look_alive(self, now: float) -> None:
        """Say CONNECTED if the session is bound and was alive lately."""
        session = self.session
        connected = self.state is ConnectionState.CONNECTED
        is_served = self.bound and not self.connector.doubt.is_certain
        if is_served and not connected and now < self.signs.doubtful_at:
            session.announced = True
            cause = f"session {session.id} at {self.connector.address}"
            self._change(ConnectionState.CONNECTED, cause)

    def suspend(self, cause: str) -> None:
        """No server serves the session at present. (What `Carried` says.)"""
        if self.state is ConnectionState.CONNECTED:
            self._change(ConnectionState.SUSPENDED, cause)

    def leisure(self, now: float) -> float:
        """How fresh the last acknowledged sign of life is. (What `Carried` says.)"""
        return self.signs.leisure(now)

    @property
    def doubtful_at(self) -> float:
        """When the session needs the rest of its timeout to find another server."""
        return self.signs.doubtful_at

    @property
    def urgent_until(self) -> float:
        """Until when to try servers in parallel: for a timeout after a keep-alive was missed."""
        signs = self.signs
        is_timed = self.session.id and signs.can_time_out
        return signs.alive_at + signs.timeout_s * 4 / 3 if is_timed else -NEVER

    def _change(self, state: ConnectionState, cause: str, index: int = 0) -> None:
        self.look()
        self.state = state
        self._effects.notices.append(StateChange(state, cause, self.session.id, index))

    # answers and events

    def _on_kept(self, now: float, fields: list[Any]) -> None:
        if self.bound:
            number, index = fields
            self.traffic.saw(index)
            sent_at = self.signs.kept(number & ~PROBE)
            if sent_at is not None:
                latency_s = self.connector.addresses.latency_s = now - sent_at
                if number & PROBE:
                    self.pipeline.probed(min(latency_s, BASE_SHARE_MAX * self.signs.timeout_s))
            self._serves(now)

    def _on_fleet_size(self, sessions: int) -> None:
        if sessions != self.connector.addresses.sessions:
            self.connector.addresses.sessions = sessions
            self._pace()

    def _on_results(self, now: float, fields: list[object]) -> None:
        if not self.bound:
            return  # of a session that is over
        gone = self.traffic.results(fields, self._effects)
        self._refusals = 0
        if not self.session.announced:  # an answer may be a grant, so the deadline applies now
            self.session.announced = True
            self.look()
        sent_at = self.pipeline.answered(now)
        if sent_at is not None:
            self.signs.acknowledged(sent_at)
            self.connector.addresses.latency_s = now - sent_at
        self._serves(now)
        if gone is not None:
            self._on_session_ended(now, [self.session.id, str(gone), fields[1]])

    def _on_refused_commands(self, now: float, fields: list[Any]) -> None:
        first, code, message = fields
        if not self.bound:
            return
        if self.traffic.refused(first, code, message, now, self._effects):
            # Those may be in the log from before: they keep their sequences, and come again.
            reason = f"refused what was sent again: {message}"
            self.connector.drop(self.connector.number, reason, now)
        elif not self._owes:
            self.connector.doubt.settled()

    def _on_read_results(self, now: float, fields: list[Any]) -> None:
        is_confirmed = self.traffic.read_results(fields, self._effects)
        if fields[0] == QUESTION:
            is_confirmed = not fields[3]
        elif self.signs.is_overdue(now):
            is_confirmed = False  # the rest of a long answer, from a server that was cut off since
        if is_confirmed:
            self._serves(now)
        elif not self._owes:
            self.connector.doubt.settled()

    @property
    def _owes(self) -> bool:
        """Whether the present server has something to answer."""
        waits = self.pipeline.in_flight or self.reads.asked or self.signs.is_waiting
        return bool(waits) or not self.bound

    def _serves(self, now: float) -> None:
        """An answer has come that only a server with a majority can give."""
        if self.connector.doubt.is_certain:
            self.look()
        self.connector.serves(now, owes=self._owes)
        if self.state is not ConnectionState.CONNECTED:
            self._look_alive(now)

    def _on_events(self, now: float, fields: list[Any]) -> None:
        if self.bound:
            count, size_bytes = self.traffic.take_events(fields[0], self._effects)
            self.signs.received_events(count, size_bytes)
            if count:
                self._is_sending(now)
