"""Decides which server carries a client's session, and when the session moves to another.

Pure: no I/O, no clock, no randomness. Driven by `SessionClient`.

Moves are make-before-break. The *current* connection carries the session, and stays in use while
the client opens a second, *trial* connection. The session moves only once the new server has shown
that it can serve: WELCOME shows that it accepts clients, and its response to a linearizable *test
read* shows that it reaches a quorum.

    connect -> HELLO -> WELCOME -> test read -> response -> resume the session

A trial that is refused, lost or too slow at any step ends without affecting the application. There
are five reasons to start one:

- The client's token or certificate was renewed (see `renewal.py`). The trial goes to the current
  server.
- The client needs a standby connection (see `standby.py`). The trial is parked at WELCOME.
- A given address is not known to belong to this cluster (see `own_cluster.py`). The trial ends at
  WELCOME. A new client waits for these checks before it opens a session.
- The client prefers the leader, and is connected to a follower. Only the leader is accepted.
- The current server is unresponsive (see `Doubt` in `liveness.py`). Any server is accepted, even
  the same one on a new connection. During an election none can respond, so the client waits for the
  first that does.

Trials normally run one at a time. Early in an outage, when a session is at stake, they overlap:
whenever all have been silent for `Addresses.stagger_s`, another starts. The first to serve wins.
More attempts only slow down a busy process, so late timers lengthen that wait. TLS handshakes are
too expensive to race: once one begins, the trials that are still dialing end, and the next starts
only if the handshake takes longer than `Addresses.handshake_s`.

If the current connection has not received WELCOME, the first trial that does replaces it at once.
If the current connection is lost, the standby or the most advanced trial replaces it.
docs/internals/sessions.md has all rules of server selection in one table.
"""

from __future__ import annotations

from typing import Any, Protocol

from folkmoot.client.session.addresses import NEVER, Addresses, Peer
from folkmoot.client.session.effects import SessionEffects
from folkmoot.client.session.liveness import Doubt, Outage
from folkmoot.client.session.refusal import RefusalBackoff
from folkmoot.client.session.renewal import Renewal
from folkmoot.client.session.standby import Standby
from folkmoot.core.diagnostics.obstacles import Obstacle
from folkmoot.core.errors import (
    FolkmootError,
    LimitExceeded,
    PermissionDenied,
    RemoteProtocolError,
    from_wire,
)
from folkmoot.core.protocol.client_frames import (
    QUESTION,
    QUESTION_BODY,
    FrameType,
    encode,
    hello_frame,
    other_identity,
)
from folkmoot.core.protocol.frame import encode_frame

_TEST_READ_FRAME = encode_frame(FrameType.READ, QUESTION_BODY)


def require_welcome(node_id: int, frame_type: FrameType) -> None:
    """Refuse a frame from a server whose identity and limits have not been checked yet."""
    if node_id == 0:
        raise RemoteProtocolError(f"the server sent {frame_type.name} before WELCOME")


class Carried(Protocol):
    """The part of `SessionClient` that the connector uses."""

    def begin(self, now: float) -> None:
        """Open or resume the session on the current connection, which has received WELCOME.

        Raises RemoteProtocolError if the server's limits are invalid.
        """

    def left(self) -> None:
        """Handle the end of the current connection, on which no more responses will arrive."""

    def suspend(self, cause: str) -> None:
        """Report that no server serves the session. Not called for a move to a working server."""

    def freshness(self, now: float) -> float:
        """Return how recently the session was renewed, from 1 (now) to 0 (keep-alive due)."""

    @property
    def bound_id(self) -> int:
        """The ID of the session that the current connection carries, or 0."""

    @property
    def is_live(self) -> bool:
        """Whether the application has a session that it may rely on."""

    @property
    def at_risk_at(self) -> float:
        """When two thirds of the session timeout will have passed without a renewal. From then on,
        a slow server gets no extra time to respond.
        """

    @property
    def urgent_until(self) -> float:
        """The time until which the client may try several servers in parallel to save
        its session.
        """


class Connector:
    """A client's connections: the current one, any trials, and an optional standby.

    - `number` identifies the current connection or attempt, and is 0 if there is none.
    - Trials exist only while there is a current connection.
    """

    def __init__(self, addresses: Addresses, session: Carried, name: str, token: str) -> None:
        self.addresses = addresses
        self.current: Peer | None = None
        self.trials: dict[int, Peer] = {}
        """The trial connections by number, oldest first."""
        self.standby = Standby(addresses)
        self.renewal = Renewal(token)
        self.refusal = RefusalBackoff(self.renewal)
        self.number = 0
        self.is_waiting = False
        """Whether WELCOME has arrived, but the session cannot open until the client has checked
        that its other configured addresses belong to the same cluster.
        """
        self.failure_detector = Doubt()
        self.outage = Outage()
        self.effects = SessionEffects()
        """The pending effects, shared with `SessionClient`."""
        self._session = session
        self._name = name
        self._stagger_at = NEVER
        """When a parallel connection attempt may start, if no attempt makes progress
        before then.
        """

    @property
    def is_welcomed(self) -> bool:
        """Whether the current server has sent WELCOME."""
        return self.node_id != 0

    # Network events

    def handshaking(self, number: int, now: float) -> None:
        """Handle the start of an attempt's TLS handshake.

        Handshakes are too expensive to run in parallel, so this cancels the trial connections that
        have no TCP connection yet.
        """
        peer = self._peer(number)
        if peer is None:
            return
        peer.is_accepted = True
        peer.expected_s = self.addresses.handshake_s(now - peer.step_at)
        self._begin_step(peer, now)
        for trial in [one for one in self.trials.values() if not one.is_accepted]:
            self._disconnect(self.trials.pop(trial.number), "another attempt has connected")

    def connected(self, number: int, now: float) -> None:
        """Handle a successful connection attempt by sending HELLO."""
        peer = self._peer(number)
        if peer is not None:
            peer.is_accepted = peer.is_connected = True
            self._begin_step(peer, now)
            peer.credential = peer.renewed or self.renewal.in_use
            token = peer.credential.token
            previous_token = self.renewal.in_use.token if peer.renewed else ""
            hello = hello_frame(self.addresses.cluster.id, self._name, token, previous_token)
            self.effects.send.append((number, hello))

    def disconnected(
        self, number: int, reason: str, now: float, obstacle: Obstacle = Obstacle.NONE
    ) -> None:
        """Handle a failed attempt or a lost connection."""
        peer = self._peer(number)
        if peer is not None:
            peer.obstacle = obstacle
            self._on_ended(peer, reason, now)

    def drop(self, number: int, reason: str, now: float) -> None:
        """Close a connection, and treat it as failed."""
        peer = self._peer(number)
        if peer is not None:
            self._disconnect(peer, reason)
            self._on_ended(peer, reason, now)

    def refused(self, peer: Peer, error: FolkmootError, now: float) -> None:
        """Handle a server's refusal of the client."""
        has_another = isinstance(error, PermissionDenied) and self.renewal.replace(peer.credential)
        if not (peer.is_standby or has_another):
            self.addresses.refused(peer, error)
        if isinstance(error, LimitExceeded) and peer.node_id:  # the answer to OPEN_SESSION
            self.back_off(error, now)
        self.drop(peer.number, f"refused: {error}", now)

    def back_off(self, error: FolkmootError, now: float) -> None:
        """Pause after a definite refusal (see `refusal.py`), unless a session is at stake."""
        if not self._session.is_live:
            self.refusal.begin(error, now, self.addresses.jitter)

    def welcomed(self, now: float, fields: list[Any]) -> None:
        """Handle the current server's WELCOME. Raises RemoteProtocolError if it is unacceptable."""
        assert self.current is not None, "WELCOME without a connection"
        if self.is_welcomed:
            raise RemoteProtocolError("the server sent a second WELCOME")
        self.addresses.welcomed(self.current, now, *fields)
        if denial := self._identity_denial(self.current):
            self.refused(self.current, denial, now)
            return
        self._restart_detector(now)
        self._begin(now)

    def update_leader(self, now: float, fields: list[Any]) -> None:
        """Handle a LEADER frame, in which the current server reports its leader.

        If the server has none, check at once whether it still reaches a quorum, unless the session
        is still waiting for the address checks.
        """
        assert self.current is not None, "LEADER without a connection"
        self.addresses.update_leader(self.current, now, *fields)
        self.failure_detector.leader_changed(now)
        if self.current.leader_id == 0 and not self.is_waiting:
            self.failure_detector.test_now(now)

    def update_members(self, now: float, fields: list[Any]) -> None:
        """Handle a MEMBERS frame, in which the current server advertises the other members."""
        assert self.current is not None, "MEMBERS without a connection"
        self.addresses.update_members(self.current, *fields)

    def update_fleet_size(self, sessions: int, now: float) -> None:
        """Record the number of sessions. If it has grown, spread the pending handshake further."""
        self.addresses.update_sessions(sessions, now)
        if sessions > self.standby.planned_for:
            self._spread_handshake(now)

    def on_trial_frame(self, number: int, now: float, frame_type: int, fields: list[Any]) -> None:
        """Handle a frame on a trial connection. Raises RemoteProtocolError for a wrong server."""
        trial = self.trials[number]
        if frame_type == FrameType.REFUSED:
            self.refused(trial, from_wire(*fields), now)
        elif frame_type == FrameType.LEADER:
            self.addresses.update_leader(trial, now, *fields)
            if (
                trial.leader_id and not trial.expected_leader
            ):  # the election is over, so it can answer soon
                self._begin_step(trial, now)
        elif frame_type == FrameType.READ_RESULTS and fields[0] == QUESTION and not fields[3]:
            require_welcome(trial.node_id, FrameType.READ_RESULTS)
            self._move(trial, now)
        elif frame_type == FrameType.WELCOME:
            seen_id = self.addresses.cluster.seen_id
            self.addresses.welcomed(trial, now, *fields)
            if denial := self._identity_denial(trial):
                self.refused(trial, denial, now)
            elif trial.is_check:
                self._cancel_trials("it belongs to this cluster")
            elif trial.is_standby:
                self.standby.keep(self.trials.pop(number))
                self._drop_useless_standby(now)
            elif not self.is_welcomed or self._has_switched_cluster(seen_id):
                self._move(trial, now)
            elif trial.expected_leader and trial.leader_id != trial.node_id:
                self.drop(trial.number, "it does not lead", now)
            else:
                self._begin_step(trial, now)
                self.effects.send.append((trial.number, _TEST_READ_FRAME))

    def on_standby_frame(self, now: float, frame_type: int, fields: list[Any]) -> None:
        """Handle a frame on the standby connection."""
        peer = self.standby.peer
        assert peer is not None, "a frame without a connection"
        if frame_type == FrameType.REFUSED:
            self.refused(peer, from_wire(*fields), now)
        elif frame_type == FrameType.LEADER:
            self.addresses.update_leader(peer, now, *fields)
        elif frame_type == FrameType.WELCOME:
            self.addresses.welcomed(peer, now, *fields)
            self._drop_useless_standby(now)

    # Reports from the session

    def record_quorum(self, now: float, *, is_pending: bool) -> None:
        """Record that the current server has shown that it reaches a quorum.

        `is_pending` is true if further responses are outstanding.
        """
        if self.failure_detector.is_test_sent:
            if self.failure_detector.is_unresponsive:
                self._end_search(now)
                self._spread_handshake(now)  # clients that still lack a server go first
            self.failure_detector.answered_late(now)
        self.failure_detector.record_progress(now, is_pending=is_pending)

    def ready(self, now: float) -> None:
        """Record that the session was opened or resumed on the current connection."""
        assert self.current is not None, "a session without a connection"
        if self.current.ready_at is None:
            self._end_search(now)
        self.addresses.ready(self.current, now)
        self.refusal.reset()
        self.renewal.in_use = self.current.credential
        self.failure_detector.set_limit(self.addresses.response_timeout_s)
        self._spread_handshake(now)
        self._drop_useless_standby(now)

    # Timers

    def tick(self, now: float, *, is_bound: bool, may_move: bool) -> None:
        """Time out trials, test a silent server, start due attempts and report outages.

        `may_move` is true if the session can move to the leader now without losing a request.
        """
        for trial in tuple(self.trials.values()):
            if now >= trial.trial_until:
                self._on_trial_timeout(trial, now)
        if now >= self.failure_detector.due_at:
            self._on_overdue(now)
        if now >= self._attempt_at(may_move=may_move):
            self._attempt(now, may_move=may_move)
        if now >= self._parallel_at:
            self._attempt_in_parallel(now)
        if now >= self._standby_at:
            self._open_standby(now)
        if now >= self._renewal_at(may_move=may_move):
            self._poll_credential(now)
        if is_bound and not self.failure_detector.is_unresponsive:
            if self.outage.since is not None:
                self._end_outage(now)
        else:
            self.outage.begin(now)
            if now >= self.outage.due_at:
                self._warn_of_outage(now)

    def deadline(self, *, may_move: bool) -> float:
        """When `tick` must be called next."""
        due = min(self._attempt_at(may_move=may_move), self._parallel_at)
        due = min(due, self._renewal_at(may_move=may_move), self.refusal.due_at)
        for trial in self.trials.values():
            due = min(due, trial.trial_until)
        return min(due, self.failure_detector.due_at, self.outage.due_at, self._standby_at)

    def stop(self, reason: str) -> None:
        """Close all connections and cancel all attempts."""
        self._cancel_trials(reason)
        for peer in (self.standby.take(), self.current):
            if peer is not None:
                self._disconnect(peer, reason)
        self._set_current(None)
        self.outage.end()

    def describe(self) -> str:
        """Describe the current connection and the latest failures, for messages."""
        text = self.addresses.describe()
        if self.is_waiting:
            others = ", ".join(self.addresses.cluster.to_check)
            return f"{text}; {self.address} responds; checking the cluster of {others}"
        is_ready = self.current is not None and self.current.ready_at is not None
        return f"{text}; connected to {self.address}" if is_ready else text

    @property
    def address(self) -> str:
        """The address of the current connection or attempt, or an empty string."""
        return "" if self.current is None else self.current.address

    @property
    def attempts(self) -> int:
        """The total number of connection attempts."""
        return self.addresses.attempts

    @property
    def node_id(self) -> int:
        """The current server's node ID, or 0 until WELCOME arrives."""
        return 0 if self.current is None else self.current.node_id

    # Helpers

    def is_standby(self, number: int) -> bool:
        """Whether a connection is the standby."""
        return self.standby.peer is not None and self.standby.peer.number == number

    def _drop_useless_standby(self, now: float) -> None:
        peer = self.standby.peer
        if peer is not None and peer.node_id == self.node_id:
            self.drop(peer.number, "the session is on the same server", now)
        elif peer is not None and peer.credential != self.renewal.in_use:
            self.drop(peer.number, "its credential was renewed", now)

    def _lacks_standby(self, current: Peer) -> bool:
        return self.standby.peer is None and self.addresses.needs_standby(current)

    def _spread_handshake(self, now: float) -> None:
        """In a large TLS fleet, choose a new random time for the pending move or standby."""
        assert self.current is not None, "a plan without a connection"
        self.standby.plan(self.current, now)
        if self.standby.due_at < NEVER:
            self.addresses.delay_move(self.standby.due_at)

    def _end_search(self, now: float) -> None:
        """End the trials, because the current server responds. One may become the standby."""
        assert self.current is not None, "a response without a connection"
        others = [one for one in self.trials.values() if one.node_id]
        if others and self._lacks_standby(self.current):
            self.standby.keep(self.trials.pop(max(others, key=_progress).number))
            self._drop_useless_standby(now)
        self._cancel_trials("not needed any more")

    def _identity_denial(self, peer: Peer) -> PermissionDenied | None:
        """Remember the identity of the token file's first token, and refuse any other one."""
        reported = peer.limits.get("identity")
        if type(reported) is not str or not self.renewal.has_token_file:
            return None
        own = self.addresses.identity = self.addresses.identity or reported
        return None if reported == own else other_identity(reported, own)

    def _has_switched_cluster(self, seen_id: bytes) -> bool:
        """Whether a client that never had a session has switched from cluster `seen_id` to another.

        The client must then leave the current server at once, before that server opens a session.
        """
        return not self.addresses.cluster.id and self.addresses.cluster.seen_id != seen_id

    def _peer(self, number: int) -> Peer | None:
        if number == self.number:
            return self.current
        if self.is_standby(number):
            return self.standby.peer
        return self.trials.get(number)

    def _attempt_at(self, *, may_move: bool) -> float:
        """When the next attempt is due."""
        current = self.current
        if self.trials or self.refusal.error is not None:
            return NEVER
        if current is None or self.failure_detector.is_unresponsive:
            return self.addresses.next_at
        may_check = self.is_waiting or current.ready_at is not None
        check_at = self.addresses.cluster.next_round.at if may_check else NEVER
        if may_move and current.leader_id != current.node_id:
            return min(check_at, self.addresses.leader_at(current))
        return check_at

    @property
    def _parallel_at(self) -> float:
        """When to start a connection attempt in parallel with those in progress, or NEVER."""
        is_dialing = self.current is not None and not self.current.is_connected
        is_searching = bool(self.trials) if self.failure_detector.is_unresponsive else is_dialing
        if is_searching and self._stagger_at < self._session.urgent_until:
            return self._stagger_at
        return NEVER

    def _attempt_in_parallel(self, now: float) -> None:
        lag_s, self._stagger_at = now - self._stagger_at, now + self.addresses.stagger_s
        busy = {one.address for one in self.trials.values() if one.is_connected}
        if peer := self.addresses.next_parallel(busy):
            peer.due_at, peer.expected_s = now, self.addresses.dial_s(lag_s)
            self._dial(peer, now)

    def _add_trial(self, peer: Peer, now: float) -> None:
        self.trials[peer.number] = peer
        self._begin_step(peer, now)

    @property
    def _is_settled(self) -> bool:
        """Whether the session is on a responsive server, and no trial connection is in progress."""
        is_served = self.current is not None and self.current.ready_at is not None
        return is_served and not self.trials and not self.failure_detector.is_unresponsive

    @property
    def _standby_at(self) -> float:
        """When to open a standby connection, or NEVER. A move to the leader leaves one behind."""
        if self.current is None or self.addresses.expects_move(self.current):
            return NEVER
        return self.standby.due_at if self._is_settled else NEVER

    def _renewal_at(self, *, may_move: bool) -> float:
        """When to check for a renewed token or certificate, or NEVER."""
        return self.renewal.due_at if may_move and self._is_settled else NEVER

    def _poll_credential(self, now: float) -> None:
        """Start a trial connection if the client's token or certificate was renewed."""
        assert self.current is not None, "a renewal without a connection"
        if renewed := self.renewal.poll(now, self.addresses.spread_s()):
            peer = self.addresses.for_renewal(self.current, renewed)
            self._dial(peer, now)

    def _open_standby(self, now: float) -> None:
        assert self.current is not None, "a standby without a present connection"
        if former := self.standby.take():
            self._disconnect(former, "it did not answer DETACH")
        peer = self.addresses.for_standby(self.current)
        self.standby.postpone(now)
        self._dial(peer, now)

    def _attempt(self, now: float, *, may_move: bool) -> None:
        """Start the attempt that is due."""
        current, addresses = self.current, self.addresses
        if self.failure_detector.is_unresponsive and self.standby.node_id:
            self._try_standby(now)
        elif current is None or self.failure_detector.is_unresponsive:
            self._dial(addresses.next(), now)
        elif now < addresses.cluster.next_round.at:
            self._try_leader(current, now)
        elif unchecked := addresses.cluster.to_check:
            self._dial(addresses.for_check(unchecked[0]), now)
        else:
            self._finish_checks(now)
            if self._attempt_at(may_move=may_move) <= now:
                self._try_leader(current, now)

    def _try_leader(self, current: Peer, now: float) -> None:
        if self.standby.node_id == current.leader_id != 0:
            self._try_standby(now, current.leader_id)
        else:
            self._dial(self.addresses.to_leader(current), now)

    def _try_standby(self, now: float, expected_leader: int = 0) -> None:
        """Turn the standby into a trial, which needs only the test read."""
        peer = self.standby.take()
        assert peer is not None, "no standby"
        peer.is_standby, peer.expected_leader = False, expected_leader
        self.standby.postpone(now)
        self._add_trial(peer, now)
        self.effects.send.append((peer.number, _TEST_READ_FRAME))

    def _dial(self, peer: Peer, now: float) -> None:
        if self.current is None:
            self._set_current(peer)
            self._begin_step(peer, now)
        else:
            self._add_trial(peer, now)
        self.effects.connect.append((peer.number, peer.address))

    def _finish_checks(self, now: float) -> None:
        """Finish a round of checking the addresses' cluster IDs, and open the session if it was
        waiting for that.
        """
        self.addresses.cluster.end_round(now)
        if self.is_waiting:
            self._begin(now)

    def _begin_step(self, peer: Peer, now: float) -> None:
        """Restart an attempt's timers, because it begins its next step."""
        peer.step_at = now
        self._stagger_at = now + max(self.addresses.stagger_s, peer.expected_s)
        if peer.number in self.trials:
            step_timeout_s = self.addresses.trial_timeout_s(peer)
            # A cluster check's timeout runs in two halves. A stall of this process, such as a
            # garbage collection, uses up only one, so a healthy server is not mistaken for a silent
            # one.
            peer.trial_extra_s = step_timeout_s / 2 if peer.is_check else 0.0
            peer.trial_until = now + step_timeout_s - peer.trial_extra_s
        else:
            self._restart_detector(now)

    def _on_trial_timeout(self, trial: Peer, now: float) -> None:
        """Drop a trial connection that has timed out.

        The timeout of a cluster ID check runs in two halves. If only the first has passed, start
        the second instead.
        """
        if trial.trial_extra_s:
            trial.trial_until, trial.trial_extra_s = now + trial.trial_extra_s, 0.0
            return
        if trial.leader_address != self.address:
            self.addresses.refer(trial, now)
        reason = f"no answer within {self.addresses.trial_timeout_s(trial):g} s"
        self.drop(trial.number, reason, now)

    def _restart_detector(self, now: float) -> None:
        """Restart the failure detector, because the current connection begins its next step."""
        assert self.current is not None, "a step without a connection"
        addresses = self.addresses
        least_s = addresses.response_timeout_s if self.is_welcomed else 0.0
        self.failure_detector.set_limit(
            max(addresses.step_timeout_s, least_s, self.current.expected_s)
        )
        self.failure_detector.record_progress(now, is_pending=True)

    def _on_overdue(self, now: float) -> None:
        """Handle an overdue response from the current server.

        The first time, test whether the server reaches a quorum. If that test also goes unanswered,
        suspend the session and look for another server. A server that has a leader and has recently
        been slow may get more time first.
        """
        current = self.current
        assert current is not None, "doubts without a connection"
        if current.leader_id and self.failure_detector.extend(now, self._session.at_risk_at):
            return
        if self.failure_detector.ask(now):
            # If the connection does not carry the session yet, its pending step, such as the
            # session request, serves as the test.
            if current.ready_at is not None:
                self.effects.send.append((self.number, _TEST_READ_FRAME))
            return
        leaderless = self.is_welcomed and current.leader_id == 0
        reason = "it has no leader" if leaderless else "it does not answer"
        self.addresses.note(current, reason)
        self._session.suspend(f"{current.address}: {reason}")
        self.addresses.begin_search(current, now, self._session.freshness(now))
        if current.is_connected:  # else the trials are parallel attempts, which continue
            self._cancel_trials("any server will do")

    def _on_ended(self, peer: Peer, reason: str, now: float) -> None:
        """Handle the end of a connection or attempt, and replace it if it was the current one."""
        if peer is self.standby.peer:
            self.standby.take()
            self.standby.postpone(now)
            return
        if peer.renewed and peer is not self.current:
            text = (
                f"{peer.address} did not accept the renewed token or certificate ({reason}); the "
                "client keeps its connection, and will try again"
            )
            self.effects.warnings.append(("renewal", text))
        elif not peer.is_standby:
            self.addresses.failed(peer, reason, now, self._session.freshness(now))
        if self.trials.pop(peer.number, None):
            return
        trial = max(self.trials.values(), key=_progress, default=None)
        if self.standby.node_id and not (trial and trial.node_id):
            trial = self.standby.take()
        self._set_current(trial)
        self._session.left()
        self._session.suspend(reason)
        if trial is not None:
            trial.is_standby = False
            trial.is_check = False  # no other cluster is known to answer at the same time
            self._restart_detector(now)
            if self.is_welcomed:
                self._begin(now)

    def _move(self, trial: Peer, now: float) -> None:
        """Move the session to a successful trial. A healthy former connection may stay open."""
        current = self.current
        assert current is not None, "a trial without a present connection"
        why = "it leads" if trial.expected_leader else f"{current.address} does not serve"
        why = "the credential was renewed" if trial.renewed else why
        is_healthy = self._session.bound_id and not (
            self.failure_detector.is_test_sent or trial.renewed
        )
        if is_healthy and self._lacks_standby(current):
            detach = encode(FrameType.DETACH, self._session.bound_id)
            self.effects.send.append((current.number, detach))
            # It is unusable until the next WELCOME, which follows the session's last frames.
            current.node_id, current.ready_at = 0, None
            self.standby.keep(current)
        else:
            self._disconnect(current, f"moving to {trial.address}: {why}")
        self._set_current(trial)
        self._session.left()
        self._restart_detector(now)
        self._begin(now)

    def _begin(self, now: float) -> None:
        """Open or resume the session, unless the client must first check that its other configured
        addresses belong to the same cluster.
        """
        cluster = self.addresses.cluster
        self.is_waiting = bool(cluster.seen_id and not cluster.is_checked and cluster.to_check)
        if self.is_waiting:
            self.failure_detector.record_progress(now, is_pending=False)
            return
        try:
            self._session.begin(now)
        except RemoteProtocolError as error:
            self.drop(self.number, str(error), now)

    def _set_current(self, peer: Peer | None) -> None:
        """Make `peer` the current connection, and cancel all other trials."""
        self.current, self.is_waiting = peer, False
        self.number = 0 if peer is None else peer.number
        self.trials.pop(self.number, None)
        self._cancel_trials("another server was chosen")
        self.failure_detector.record_progress(0.0, is_pending=False)

    def _cancel_trials(self, reason: str) -> None:
        for trial in self.trials.values():
            self._disconnect(trial, reason)
        self.trials.clear()

    def _disconnect(self, peer: Peer, reason: str) -> None:
        self.effects.disconnect.append((peer.number, reason))

    # Warnings for the application's log

    def _warn_of_outage(self, now: float) -> None:
        since = self.outage.since
        assert since is not None, "nothing to say"
        text = f"the cluster has been unavailable for {now - since:.1f} s; retrying"
        self.effects.warnings.append(("outage", f"{text}; {self.addresses.describe()}"))
        self.outage.warned(now)

    def _end_outage(self, now: float) -> None:
        since, has_warned = self.outage.since, self.outage.has_warned
        self.outage.end()
        if has_warned and since is not None:
            text = f"reconnected after {now - since:.1f} s to {self.address}"
            self.effects.warnings.append(("outage", text))


def _progress(trial: Peer) -> tuple[bool, bool, bool, int]:
    """Rank a trial by how far it has come, and then by how recent it is."""
    return trial.node_id != 0, trial.is_connected, trial.is_accepted, trial.number
