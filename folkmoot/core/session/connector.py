"""The choice of the server that a client speaks to, and of when to move to another.

Pure: no I/O, no clock, no randomness. Driven by `core/session/session.py`, whose session it
carries.

MAKE BEFORE BREAK. The PRESENT connection carries the session. It is never left for a promise: the
client opens a second connection, a TRIAL, goes on working, and moves once the server there has
shown that it serves. It takes clients, as it said WELCOME, and a majority stands behind it, as it
answered a linearizable read.

    connect -> HELLO -> WELCOME -> the question -> its answer: the session is resumed here
        refused, lost, or too slow at any step: the trial is over, unseen by the application

There are four reasons for a trial:

- the client needs a standby connection (see `standby.py`). The trial is set aside at WELCOME.
- an address that was given is not known to belong to this cluster. It is only asked, and at the
  client's start the session waits for that (see `own_cluster.py`).
- the leader is elsewhere, and preferred. Only it will do.
- the present server is in DOUBT (see `liveness.py`): it owes an answer and does not show that it
  serves. Any other will do, or another connection to the same. In an election no server can answer:
  the trial waits, and so does the client, until the first one can.

Trials normally run one at a time. Early in an outage, when a session is at stake, they overlap:
whenever all have been silent for `Addresses.stagger_s`, another starts. The first to serve wins.
More attempts only slow down a busy process, so late timers lengthen that wait. TLS handshakes are
too expensive to race: once one begins, the trials that are still dialing end, and the next starts
only if the handshake takes longer than `Addresses.handshake_s`.

A present connection that has not come to WELCOME is worth nothing: the trial that does takes its
place at once, and so it does when the present one is lost.
"""

from __future__ import annotations

from typing import Any, Protocol

from folkmoot.core.errors import FolkmootError, RemoteProtocolError, from_wire
from folkmoot.core.protocol.client_frames import QUESTION, QUESTION_BODY, FrameType, hello_frame
from folkmoot.core.session.addresses import NEVER, Addresses, Peer
from folkmoot.core.session.effects import SessionEffects
from folkmoot.core.session.liveness import Doubt, Outage
from folkmoot.core.session.standby import Standby
from folkmoot.transport.frame import encode_frame

_QUESTION_FRAME = encode_frame(FrameType.READ, QUESTION_BODY)


class Carried(Protocol):
    """The state of the session on the present connection."""

    def begin(self, now: float) -> None:
        """The present server has said WELCOME: open or resume the session there.

        Raises RemoteProtocolError where what it said makes no sense.
        """

    def left(self) -> None:
        """The present connection is gone, and whatever was under way on it."""

    def suspend(self, cause: str) -> None:
        """No server serves it at present. Not called for a move to a server that serves."""

    def leisure(self, now: float) -> float:
        """How fresh its last acknowledged sign of life is: from 1 to 0, where the next was due."""

    @property
    def doubtful_at(self) -> float:
        """When the session needs the rest of its timeout to find another server."""

    @property
    def urgent_until(self) -> float:
        """Until when finding a server is worth parallel attempts."""


class Connector:
    """The connections of a client: the present one, and sometimes trials and a standby.

    - `number` is that of the present connection (or attempt); 0: there is none.
    - There is a trial only beside a present connection.
    """

    def __init__(self, addresses: Addresses, session: Carried, name: str, token: str) -> None:
        self.addresses = addresses
        self.present: Peer | None = None
        self.trials: dict[int, Peer] = {}
        """By connection number, oldest first."""
        self.standby = Standby(addresses)
        self.number = 0
        self.is_waiting = False
        """The present server has said WELCOME, and gets nothing until the addresses are checked."""
        self.doubt = Doubt()
        self.outage = Outage()
        self.effects = SessionEffects()
        """Where its effects go: its owner's."""
        self._session = session
        self._name = name
        self._token = token
        self._stagger_at = NEVER
        """When the latest attempt will have been silent long enough to start another."""

    @property
    def is_greeted(self) -> bool:
        """Whether the present server has said WELCOME."""
        return self.node_id != 0

    # what the network brings

    def handshaking(self, number: int, now: float) -> None:
        """An attempt has a TCP connection, and begins its TLS handshake."""
        peer = self._peer(number)
        if peer is None:
            return
        peer.is_accepted = True
        peer.expected_s = self.addresses.handshake_s(now - peer.step_at)
        self._step(peer, now)
        for trial in [one for one in self.trials.values() if not one.is_accepted]:
            self._disconnect(self.trials.pop(trial.number), "another attempt has connected")

    def connected(self, number: int, now: float) -> None:
        """An attempt has succeeded."""
        peer = self._peer(number)
        if peer is not None:
            peer.is_accepted = peer.is_connected = True
            self._step(peer, now)
            hello = hello_frame(self.addresses.cluster.id, self._name, self._token)
            self.effects.send.append((number, hello))

    def disconnected(self, number: int, reason: str, now: float) -> None:
        """An attempt has failed, or a connection is lost."""
        peer = self._peer(number)
        if peer is not None:
            self._over(peer, reason, now)

    def drop(self, number: int, reason: str, now: float) -> None:
        """Give a connection up as bad."""
        peer = self._peer(number)
        if peer is not None:
            self._disconnect(peer, reason)
            self._over(peer, reason, now)

    def refused(self, peer: Peer, error: FolkmootError, now: float) -> None:
        """A server does not take the client."""
        if not peer.is_standby:
            self.addresses.refused(peer, error)
        self.drop(peer.number, f"refused: {error}", now)

    def welcomed(self, now: float, fields: list[Any]) -> None:
        """The present server has introduced itself. Raises RemoteProtocolError if not ours."""
        assert self.present is not None, "WELCOME without a connection"
        if self.is_greeted:
            raise RemoteProtocolError("a second WELCOME")
        self.addresses.welcomed(self.present, now, *fields)
        self._settle(now)
        self._begin(now)

    def told_leader(self, now: float, fields: list[Any]) -> None:
        """The present server says who leads."""
        assert self.present is not None, "LEADER without a connection"
        self.addresses.told_leader(self.present, now, *fields)
        self.doubt.leader_changed(now)
        if self.present.leader_id == 0 and not self.is_waiting:
            self.doubt.ask_now(now)

    def told_members(self, now: float, fields: list[Any]) -> None:
        """The present server says where the others are now."""
        assert self.present is not None, "MEMBERS without a connection"
        self.addresses.told_members(self.present, *fields)

    def heard(self, number: int, now: float, frame_type: int, fields: list[Any]) -> None:
        """Take a frame of a trial. Raises RemoteProtocolError if the server is not ours."""
        trial = self.trials[number]
        if frame_type == FrameType.REFUSED:
            self.refused(trial, from_wire(*fields), now)
        elif frame_type == FrameType.LEADER:
            self.addresses.told_leader(trial, now, *fields)
            if trial.leader_id and not trial.leads:  # the election is over, so it can answer soon
                self._step(trial, now)
        elif frame_type == FrameType.READ_RESULTS and fields[0] == QUESTION and not fields[3]:
            self._move(trial, now)
        elif frame_type == FrameType.WELCOME:
            met = self.addresses.cluster.met
            self.addresses.welcomed(trial, now, *fields)
            if trial.is_check:
                self._cancel_trials("it belongs to this cluster")
            elif trial.is_standby:
                self.standby.peer = self.trials.pop(number)
                self._drop_useless_standby(now)
            elif not self.is_greeted or self._has_left(met):
                self._move(trial, now)
            elif trial.leads and trial.leader_id != trial.node_id:
                self.drop(trial.number, "it does not lead", now)
            else:
                self._step(trial, now)
                self.effects.send.append((trial.number, _QUESTION_FRAME))

    def heard_standby(self, now: float, frame_type: int, fields: list[Any]) -> None:
        """Take a frame of the standby."""
        peer = self.standby.peer
        assert peer is not None, "a frame without a connection"
        if frame_type == FrameType.REFUSED:
            self.refused(peer, from_wire(*fields), now)
        elif frame_type == FrameType.LEADER:
            self.addresses.told_leader(peer, now, *fields)

    # what the session knows

    def serves(self, now: float, *, owes: bool) -> None:
        """The present server has shown that it serves; `owes`: it has more to answer."""
        if self.doubt.is_asked:
            if self.doubt.is_certain:
                self._cancel_trials("not needed any more")
            self.doubt.answered_late(now)
        self.doubt.shown(now, owes=owes)

    def ready(self, now: float) -> None:
        """The present connection carries the session."""
        assert self.present is not None, "a session without a connection"
        if self.present.ready_at is None:
            self._cancel_trials("not needed any more")
        self.addresses.ready(self.present, now)
        self.doubt.trust(self.addresses.doubt_s)
        self.standby.plan(self.present, now)
        self._drop_useless_standby(now)

    # time

    def tick(self, now: float, *, is_bound: bool, may_move: bool) -> None:
        """Do what is due: doubt, give up, try.

        `may_move`: the session can go to the leader now without loss.
        """
        for trial in tuple(self.trials.values()):
            if now >= trial.trial_until:
                self._lose_patience(trial, now)
        if now >= self.doubt.due_at:
            self._look(now)
        if now >= self._attempt_at(may_move=may_move):
            self._attempt(now, may_move=may_move)
        if now >= self._parallel_at:
            self._attempt_in_parallel(now)
        if now >= self._standby_at:
            self._open_standby(now)
        if is_bound and not self.doubt.is_certain:
            if self.outage.since is not None:
                self._served_again(now)
        else:
            self.outage.begin(now)
            if now >= self.outage.due_at:
                self._say_outage(now)

    def deadline(self, *, may_move: bool) -> float:
        """When `tick` must be called next."""
        due = min(self._attempt_at(may_move=may_move), self._parallel_at)
        for trial in self.trials.values():
            due = min(due, trial.trial_until)
        return min(due, self.doubt.due_at, self.outage.due_at, self._standby_at)

    def stop(self, reason: str) -> None:
        """Give everything up."""
        self._cancel_trials(reason)
        for peer in (self.standby.take(), self.present):
            if peer is not None:
                self._disconnect(peer, reason)
        self._sit(None)
        self.outage.end()

    def describe(self) -> str:
        """Where the client is connected, or has tried to, and what went wrong there."""
        text = self.addresses.describe()
        if self.is_waiting:
            others = ", ".join(self.addresses.cluster.to_check)
            return f"{text}; {self.address} answers, and does not name {others}, which is checked"
        is_ready = self.present is not None and self.present.ready_at is not None
        return f"{text}; connected to {self.address}" if is_ready else text

    @property
    def address(self) -> str:
        """Where the client is connected or is connecting to; empty: nowhere."""
        return "" if self.present is None else self.present.address

    @property
    def attempts(self) -> int:
        """How often it has tried to connect."""
        return self.addresses.attempts

    @property
    def node_id(self) -> int:
        """Who is there; 0 until it has said WELCOME."""
        return 0 if self.present is None else self.present.node_id

    # within

    def is_standby(self, number: int) -> bool:
        """Whether a connection is the standby."""
        return self.standby.peer is not None and self.standby.peer.number == number

    def _drop_useless_standby(self, now: float) -> None:
        peer = self.standby.peer
        if peer is not None and peer.node_id == self.node_id:
            self.drop(peer.number, "the session is on the same server", now)

    def _has_left(self, met: bytes) -> bool:
        """Whether a client that was never served has gone over to another cluster than that. The
        present server must then be left at once, or it could still give it a session.
        """
        return not self.addresses.cluster.id and self.addresses.cluster.met != met

    def _peer(self, number: int) -> Peer | None:
        if number == self.number:
            return self.present
        if self.is_standby(number):
            return self.standby.peer
        return self.trials.get(number)

    def _attempt_at(self, *, may_move: bool) -> float:
        """When the next attempt is due."""
        present = self.present
        if self.trials:
            return NEVER
        if present is None or self.doubt.is_certain:
            return self.addresses.next_at
        may_check = self.is_waiting or present.ready_at is not None
        check_at = self.addresses.cluster.next_round.at if may_check else NEVER
        if may_move and present.leader_id != present.node_id:
            return min(check_at, self.addresses.leader_at(present))
        return check_at

    @property
    def _parallel_at(self) -> float:
        """When to start an attempt beside those in flight."""
        is_dialing = self.present is not None and not self.present.is_connected
        is_searching = bool(self.trials) if self.doubt.is_certain else is_dialing
        if is_searching and self._stagger_at < self._session.urgent_until:
            return self._stagger_at
        return NEVER

    def _attempt_in_parallel(self, now: float) -> None:
        lag_s, self._stagger_at = now - self._stagger_at, now + self.addresses.stagger_s
        busy = {one.address for one in self.trials.values() if one.is_connected}
        if peer := self.addresses.next_beside(busy):
            peer.due_at, peer.expected_s = now, self.addresses.dial_s(lag_s)
            self._add_trial(peer, now)
            self.effects.connect.append((peer.number, peer.address))

    def _add_trial(self, peer: Peer, now: float) -> None:
        self.trials[peer.number] = peer
        self._step(peer, now)

    @property
    def _standby_at(self) -> float:
        """When to open a standby. Every other attempt has priority."""
        is_served = self.present is not None and self.present.ready_at is not None
        is_free = not self.trials and not self.doubt.is_certain
        return self.standby.due_at if is_served and is_free else NEVER

    def _open_standby(self, now: float) -> None:
        assert self.present is not None, "a standby without a present connection"
        peer = self.addresses.for_standby(self.present)
        self.standby.postpone(now)
        self._add_trial(peer, now)
        self.effects.connect.append((peer.number, peer.address))

    def _attempt(self, now: float, *, may_move: bool) -> None:
        """Start the attempt that is due."""
        if self.doubt.is_certain and (standby := self.standby.take()):
            standby.is_standby = False
            self.standby.postpone(now)
            self._add_trial(standby, now)
            self.effects.send.append((standby.number, _QUESTION_FRAME))
            return
        present, addresses = self.present, self.addresses
        if present is None or self.doubt.is_certain:
            peer = addresses.next()
        elif now < addresses.cluster.next_round.at:
            peer = addresses.to_leader(present)
        elif unchecked := addresses.cluster.to_check:
            peer = addresses.for_check(unchecked[0])
        else:
            self._checked(now)
            if self._attempt_at(may_move=may_move) > now:
                return
            peer = addresses.to_leader(present)
        if present is None:
            self._sit(peer)
            self._step(peer, now)
        else:
            self._add_trial(peer, now)
        self.effects.connect.append((peer.number, peer.address))

    def _checked(self, now: float) -> None:
        """A round of checks is over: open the session, if it has waited for that."""
        self.addresses.cluster.end_round(now)
        if self.is_waiting:
            self._begin(now)

    def _step(self, peer: Peer, now: float) -> None:
        """A server has come a step further; for the next it has time again."""
        peer.step_at = now
        self._stagger_at = now + max(self.addresses.stagger_s, peer.expected_s)
        if peer.number in self.trials:
            patience_s = self.addresses.patience_with(peer)
            # A check is waited for in two halves. If this process stands still, for a garbage
            # collection say, that uses up only one, and a healthy server is not taken for silent.
            peer.trial_rest_s = patience_s / 2 if peer.is_check else 0.0
            peer.trial_until = now + patience_s - peer.trial_rest_s
        else:
            self._settle(now)

    def _lose_patience(self, trial: Peer, now: float) -> None:
        """The trial has not come a step further: wait for the rest of its time, or give it up."""
        if trial.trial_rest_s:
            trial.trial_until, trial.trial_rest_s = now + trial.trial_rest_s, 0.0
            return
        if trial.leader_address != self.address:
            self.addresses.refer(trial, now)
        reason = f"no answer within {self.addresses.patience_with(trial):g} s"
        self.drop(trial.number, reason, now)

    def _settle(self, now: float) -> None:
        """The present connection has come a step further: it is trusted anew."""
        assert self.present is not None, "a step without a connection"
        addresses = self.addresses
        least_s = addresses.doubt_s if self.is_greeted else 0.0
        self.doubt.trust(max(addresses.patience_s, least_s, self.present.expected_s))
        self.doubt.shown(now, owes=True)

    def _look(self, now: float) -> None:
        """The present server owes an answer: ask it whether it serves; look for another."""
        present = self.present
        assert present is not None, "doubts without a connection"
        if present.leader_id and self.doubt.extend(now, self._session.doubtful_at):
            return
        if self.doubt.ask(now):
            if present.ready_at is not None:  # else it owes the session, which shows the same
                self.effects.send.append((self.number, _QUESTION_FRAME))
            return
        leaderless = self.is_greeted and present.leader_id == 0
        reason = "it has no leader" if leaderless else "it does not answer"
        self.addresses.note(present, reason)
        self._session.suspend(f"{present.address}: {reason}")
        self.addresses.unsettled(present, now, self._session.leisure(now))
        if present.is_connected:  # else the trials are parallel attempts, which continue
            self._cancel_trials("any server will do")

    def _over(self, peer: Peer, reason: str, now: float) -> None:
        """A connection, or an attempt, has ended."""
        if peer is self.standby.peer:
            self.standby.take()
            self.standby.postpone(now)
            return
        if not peer.is_standby:
            self.addresses.failed(peer, reason, now, self._session.leisure(now))
        if self.trials.pop(peer.number, None):
            return
        trial = max(self.trials.values(), key=_progress, default=None) or self.standby.take()
        self._sit(trial)
        self._session.left()
        self._session.suspend(reason)
        if trial is not None:
            trial.is_standby = False
            trial.is_check = False  # no other cluster is known to answer at the same time
            self._settle(now)
            if self.is_greeted:
                self._begin(now)

    def _move(self, trial: Peer, now: float) -> None:
        """The trial has shown enough: the session goes there."""
        present = self.present
        assert present is not None, "a trial without a present connection"
        why = "it leads" if trial.leads else f"{present.address} does not serve"
        self._disconnect(present, f"moving to {trial.address}: {why}")
        self._sit(trial)
        self._session.left()
        self._settle(now)
        self._begin(now)

    def _begin(self, now: float) -> None:
        """Have the present server carry the session, once the addresses are checked."""
        cluster = self.addresses.cluster
        self.is_waiting = bool(cluster.met and not cluster.is_checked and cluster.to_check)
        if self.is_waiting:
            self.doubt.shown(now, owes=False)
            return
        try:
            self._session.begin(now)
        except RemoteProtocolError as error:
            self.drop(self.number, str(error), now)

    def _sit(self, peer: Peer | None) -> None:
        """This is the present connection from now on."""
        self.present, self.is_waiting = peer, False
        self.number = 0 if peer is None else peer.number
        self.trials.pop(self.number, None)
        self._cancel_trials("another server was chosen")
        self.doubt.shown(0.0, owes=False)

    def _cancel_trials(self, reason: str) -> None:
        for trial in self.trials.values():
            self._disconnect(trial, reason)
        self.trials.clear()

    def _disconnect(self, peer: Peer, reason: str) -> None:
        self.effects.disconnect.append((peer.number, reason))

    # what the application is told

    def _say_outage(self, now: float) -> None:
        since = self.outage.since
        assert since is not None, "nothing to say"
        text = f"the cluster has been unavailable for {now - since:.1f} s; retrying"
        self.effects.warnings.append(f"{text}; {self.addresses.describe()}")
        self.outage.said(now)

    def _served_again(self, now: float) -> None:
        since, is_said = self.outage.since, self.outage.is_said
        self.outage.end()
        if is_said and since is not None:
            text = f"reconnected after {now - since:.1f} s to {self.address}"
            self.effects.warnings.append(text)


def _progress(trial: Peer) -> tuple[bool, bool, bool, int]:
    """Rank a trial by how far it has come, and then by how recent it is."""
    return trial.node_id != 0, trial.is_connected, trial.is_accepted, trial.number
