"""Signs of life: those of the client, by which its session lives, and those of the servers.

Pure: no I/O, no clock, no randomness. Driven by `core/session/session.py`.

Commands and keep-alives are signs of life alike. A keep-alive is due a third of the timeout after
the last one, or after the last command that was answered: commands may be refused, or wait for long
where keep-alives go first. Only ACKNOWLEDGED signs count, and by the time at which they were SENT:
the cluster counts the session's silence from when the sign got into the log, which is later. So

    local deadline = send time of the last acknowledged sign + timeout - drift margin

lies before the moment at which the cluster may end the session, whatever the network does.

The time since the last acknowledged sign is lost for riding out an outage. A session that holds
something therefore sends a keep-alive every tenth of its timeout, if the servers' budget allows.

A session with the process lifetime has no local deadline. It still sends keep-alives, which carry
its acknowledgements and show whether the server responds.

`Doubt` is about the connected server, `Outage` about all of them.
"""

from __future__ import annotations

from collections import deque

from folkmoot.core.config import LimitsConfig
from folkmoot.core.protocol.client_frames import RESUMED
from folkmoot.core.protocol.unacknowledged_bytes import ANSWER_BYTES, RESULTS_BYTES
from folkmoot.core.session.addresses import NEVER

IDLE_KEEP_ALIVES, HOLDER_KEEP_ALIVES = 3, 10
"""Keep-alives per session timeout."""
HOLDER_INTERVAL_MIN_S = 0.2
"""More frequent keep-alives would gain little, as they wait for the leader's next heartbeat."""
OUTAGE_SAID_S = 1.75
"""So long after the last server stopped serving the application is told."""
OUTAGE_AGAIN_S = 10.0
OUTAGE_AGAIN_MAX_S = 600.0
"""It is told again after the first of these, and then at intervals that double up to the second."""
SLOW_LIMITS = 10
"""After a late answer, the cluster counts as slow for this many times the limit of `Doubt`."""
SLOW_MARGIN = 2
"""A slow server may be silent for this many times its longest recent silence."""


class SignsOfLife:
    """The signs of one session.

    - `alive_at` never falls while the session lives.
    - Numbers of keep-alives rise for ever; those of a lost connection are forgotten.
    """

    def __init__(self, drift_margin: float, limits: LimitsConfig) -> None:
        self.keep_to(limits)
        self.timeout_s = 0.0
        self.can_time_out = True
        self.alive_at = 0.0
        """Send time of the last acknowledged sign."""
        self.due_at = NEVER
        """When the next keep-alive is due; at once where there is much to acknowledge."""
        self._planned_at = NEVER
        """When it is due otherwise."""
        self._least_interval_s = NEVER
        """The shortest interval that this session needs and the servers allow."""
        self._interval_s = 0.0
        self._drift_margin = drift_margin
        self._number = 0
        self._resumed_at = -NEVER
        """When the present connection was asked for the session."""
        self._keep_alives: deque[tuple[int, float]] = deque()
        self._events = 0
        self._event_bytes = 0
        self._result_bytes = 0

    def keep_to(self, limits: LimitsConfig) -> None:
        """Acknowledge long before the servers' limits on what they keep are reached.

        Events also long before `kept_bytes_max`, as thousands may read the same topic.
        """
        self._events_max = limits.session_events_max // 256
        self._event_bytes_max = limits.session_event_bytes_max // 256
        self._result_bytes_max = limits.session_result_bytes_max // 8

    def begin(self, timeout_s: float, opened_at: float) -> None:
        """A new session, which was asked for at `opened_at`."""
        self.timeout_s, self._interval_s = timeout_s, self._interval_for(timeout_s)
        self.alive_at = opened_at
        self.due_at = self._planned_at = opened_at + self._interval_s

    def pace(self, least_interval_s: float) -> None:
        """Send keep-alives as a holder, but at least this far apart. NEVER means the idle rate."""
        self._least_interval_s, before_s = least_interval_s, self._interval_s
        self._interval_s = self._interval_for(self.timeout_s)
        if self._interval_s < before_s:
            self.send_by(self.alive_at + self._interval_s)

    def _interval_for(self, timeout_s: float) -> float:
        least_s = max(self._least_interval_s, HOLDER_INTERVAL_MIN_S)
        return min(max(timeout_s / HOLDER_KEEP_ALIVES, least_s), timeout_s / IDLE_KEEP_ALIVES)

    def send_by(self, at: float) -> None:
        """Make the next keep-alive due no later than `at`."""
        self._planned_at, self.due_at = min(self._planned_at, at), min(self.due_at, at)

    def asks_to_resume(self, now: float) -> None:
        """RESUME_SESSION goes out: a sign as well, where the server says so (see `resume`)."""
        self._resumed_at = now

    def resume(self, timeout_s: float, now: float, *, is_sign: bool) -> None:
        """Another connection: a sign is due at once, as the last ones may be lost.

        `is_sign`: the server has seen to one already. It does not repeat it, so another follows
        where that one is not acknowledged soon.
        """
        self.timeout_s, self._interval_s = timeout_s, self._interval_for(timeout_s)
        self.due_at = self._planned_at = now + timeout_s / 10 if is_sign else now

    @property
    def local_deadline(self) -> float:
        """When the session must be taken as lost."""
        if not self.can_time_out:
            return NEVER
        return self.alive_at + self.timeout_s * (1.0 - self._drift_margin)

    @property
    def doubtful_at(self) -> float:
        """When so many signs have gone unacknowledged that something must be wrong."""
        return self.alive_at + self.timeout_s * 2 / 3

    def leisure(self, now: float) -> float:
        """How fresh the last acknowledged sign is: from 1 to 0, when the next was due."""
        if not self.timeout_s:
            return 0.0
        return min(max(1.0 - (now - self.alive_at) / self._interval_s, 0.0), 1.0)

    def is_overdue(self, now: float) -> bool:
        """Whether the acknowledgement of a sign is later than a server that serves would be."""
        return now >= self.alive_at + self.timeout_s / 2

    def sent(self) -> None:
        """A sign goes out, and with it the acknowledgement of all that has come so far.

        For answers only a keep-alive counts: a server that keeps too many of them holds the
        session's commands back, and so the acknowledgement that those carry.
        """
        self._events = self._event_bytes = 0
        if self._result_bytes <= self._result_bytes_max:
            self.due_at = self._planned_at

    def number_keep_alive(self, now: float) -> int:
        """Number the keep-alive that goes out now."""
        self._number += 1
        self._keep_alives.append((self._number, now))
        self._planned_at = now + self._interval_s
        self._result_bytes = 0
        self.sent()
        return self._number

    def kept(self, number: int) -> float | None:
        """Record that a keep-alive and all before it were acknowledged. Return when it was sent."""
        sent_at = None
        while self._keep_alives and self._keep_alives[0][0] <= number:
            sent_at = self._keep_alives.popleft()[1]
            self.acknowledged(sent_at)
        if number == RESUMED:
            self.acknowledged(self._resumed_at)
        return sent_at

    def acknowledged(self, sent_at: float) -> None:
        """A sign that was sent then was acknowledged."""
        if sent_at > self.alive_at:
            self.alive_at = sent_at
        planned_at = sent_at + self._interval_s
        if planned_at > self._planned_at:
            if self.due_at == self._planned_at:
                self.due_at = planned_at
            self._planned_at = planned_at

    @property
    def is_waiting(self) -> bool:
        """Whether a keep-alive has not been acknowledged."""
        return bool(self._keep_alives)

    def received_events(self, count: int, size_bytes: int) -> None:
        """These events are to be acknowledged with the next sign."""
        self._events += count
        self._event_bytes += size_bytes
        if self._events > self._events_max or self._event_bytes > self._event_bytes_max:
            self.due_at = -NEVER

    def received_results(self, count: int, size_bytes: int) -> None:
        """The answers to so many commands are to be acknowledged."""
        self._result_bytes += RESULTS_BYTES + ANSWER_BYTES * count + size_bytes
        if self._result_bytes > self._result_bytes_max:
            self.due_at = -NEVER

    def forget(self) -> None:
        """The connection is lost, and whatever was under way on it."""
        self._keep_alives.clear()
        self._resumed_at = -NEVER
        self._result_bytes = 0
        self.sent()


class Doubt:
    """Signs that the connected server serves, which it must show as long as it owes an answer.

    Only what a majority stands behind shows it: an answer from the log, or to a linearizable read.
    A server that is cut off from the others goes on talking, and takes whatever is sent.

        owes nothing --owe--> owes --half the limit--> is asked --the other half--> CERTAIN
             ^                 |                          |                            |
             +-----------------+---------- shown ---------+----------------------------+

    The second half begins when the question is sent. So a client whose event loop stood still
    blames itself first, and takes what has arrived meanwhile.

    In a cluster that has recently answered late, silence more likely means a queue than a failure,
    and moving only adds work. The second half then grows with the silences that ended in an answer,
    as far as the session can afford.
    """

    def __init__(self) -> None:
        self.limit_s = 0.0
        self.is_certain = False
        """It does not serve."""
        self.due_at = NEVER
        """When to call `ask`."""
        self._since: float | None = None
        self.is_asked = False
        self._silent_since = 0.0
        """When the silence began that led to the question. Valid while `is_asked`."""
        self._late_answers: deque[tuple[float, float]] = deque()
        """When each recent late answer is forgotten, and the silence before it. Longest first."""

    def owe(self, now: float) -> None:
        """Something that must be answered goes out."""
        if self._since is None:
            self._begin(now)

    def _begin(self, since: float | None) -> None:
        """It owes an answer since then, or none."""
        self._since = since
        self.due_at = NEVER if since is None or self.is_certain else since + self.limit_s / 2

    def trust(self, limit_s: float) -> None:
        """Have so much patience from now on."""
        self.limit_s = limit_s
        self._begin(self._since)

    def shown(self, now: float, *, owes: bool) -> None:
        """It serves, or has come a step nearer to it; `owes`: there is more to answer."""
        self.is_asked = self.is_certain = False
        if owes:
            self._begin(now)
        else:
            self._since, self.due_at = None, NEVER

    def postpone(self, now: float) -> None:
        """It is sending what is long: an answer can only arrive behind that."""
        if self._since is not None and not self.is_certain:
            self._begin(now)

    def settled(self) -> None:
        """It owes nothing any more, whatever that shows."""
        if not self.is_asked:
            self._begin(None)

    def answered_late(self, now: float) -> None:
        """Record that the server answered only after it was asked."""
        silence_s = now - self._silent_since
        while self._late_answers and self._late_answers[-1][1] <= silence_s:
            self._late_answers.pop()
        self._late_answers.append((now + SLOW_LIMITS * self.limit_s, silence_s))
        self._forget_late_answers(now)

    def leader_changed(self, now: float) -> None:
        """Leave an election out of the current silence, because it does not show a slow server."""
        self._silent_since = now

    def _forget_late_answers(self, now: float) -> None:
        while self._late_answers and self._late_answers[0][0] <= now:
            self._late_answers.popleft()

    def extend(self, now: float, until: float) -> bool:
        """Give a slow server more time for the question. Return whether it got any."""
        self._forget_late_answers(now)
        if not self.is_asked or not self._late_answers:
            return False
        until = min(until, self._silent_since + SLOW_MARGIN * self._late_answers[0][1])
        if now >= until:
            return False
        self.due_at = min(until, now + self.limit_s / 2)
        return True

    def ask_now(self, now: float) -> None:
        """There is reason to ask at once."""
        if not self.is_asked:
            self._begin(now - self.limit_s / 2)

    def ask(self, now: float) -> bool:
        """Half of the time has run out: say whether to ask it; else it was, and is certain."""
        if self.is_asked:
            self.is_certain, self.due_at = True, NEVER
            return False
        self.is_asked = True
        self._silent_since = now - self.limit_s / 2  # excludes a stall of this process
        self._begin(now)
        return True


class Outage:
    """For how long no server has served the client, and when to say so."""

    def __init__(self) -> None:
        self.since: float | None = None
        self.is_said = False
        self.due_at = NEVER
        """When to say it, for the first time or again."""
        self._interval_s = 0.0

    def begin(self, now: float) -> None:
        """No server serves."""
        if self.since is None:
            self.since = now
            self.due_at = now + OUTAGE_SAID_S
            self._interval_s = OUTAGE_AGAIN_S

    def said(self, now: float) -> None:
        """It has been said: again later, at intervals that double."""
        self.is_said = True
        self.due_at = now + self._interval_s
        self._interval_s = min(2 * self._interval_s, OUTAGE_AGAIN_MAX_S)

    def end(self) -> None:
        """A server serves."""
        self.since, self.is_said, self.due_at = None, False, NEVER
