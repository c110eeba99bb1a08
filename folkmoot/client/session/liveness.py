"""Keeps a session alive, and detects servers that have stopped responding.

Pure: no I/O, no clock, no randomness.

Both commands and keep-alives are *heartbeats*: they renew the session. A keep-alive is due a third
of the timeout after the previous one, or after the last answered command. An unanswered command
does not count, because it may be refused, or wait in a queue that keep-alives bypass.

The client counts the timeout from when it sent the last acknowledged heartbeat. The cluster counts
from when that heartbeat entered the log, which is later. Therefore

    local deadline = send time of the last acknowledged heartbeat + timeout - drift margin

passes before the cluster can expire the session, however the network behaves.

The older the last heartbeat is, the shorter the outage that the session can survive. A session that
holds something therefore sends a keep-alive every tenth of its timeout, if the servers' budget
allows.

A session with the process lifetime has no local deadline. It still sends keep-alives, which carry
its acknowledgements, show whether the server responds, and keep what ends with silence
(`core/state/sessions/silence.py`).

`SignsOfLife` schedules heartbeats, `Doubt` is the failure detector for the connected server, and
`Outage` schedules warnings while no server is available.
"""

from __future__ import annotations

from collections import deque

from folkmoot.client.session.addresses import NEVER
from folkmoot.core.config import LimitsConfig
from folkmoot.core.protocol.client_frames import RESUMED
from folkmoot.core.protocol.unacknowledged_bytes import ANSWER_BYTES, RESULTS_BYTES

IDLE_KEEP_ALIVES, HOLDER_KEEP_ALIVES = 3, 10
"""Keep-alives per session timeout: for a session that holds nothing, and at most for one that holds
a lock or another grant.
"""
HOLDER_INTERVAL_MIN_S = 0.2
"""The floor for the shortened keep-alive interval of a session that holds a grant. More frequent
keep-alives would gain little, because they wait for the leader's next Raft heartbeat.
"""
OUTAGE_WARNING_S = 1.75
"""The first warning is logged when an outage has lasted this long."""
OUTAGE_AGAIN_S = 10.0
OUTAGE_AGAIN_MAX_S = 600.0
"""The interval between outage warnings starts at OUTAGE_AGAIN_S, and doubles up to this limit."""
SLOW_LIMITS = 10
"""After a late response, the cluster counts as slow for this multiple of the response timeout
(`Doubt.limit_s`). During that time, a silent server gets longer to respond.
"""
SLOW_MARGIN = 2
"""A server that has recently responded late may be silent for up to this multiple of its longest
recent silence before it counts as unresponsive.
"""


class SignsOfLife:
    """Schedules a session's keep-alives, and computes its local deadline.

    - `alive_at` never decreases during a session.
    - Keep-alive numbers always increase. Those pending on a lost connection are forgotten.
    """

    def __init__(self, drift_margin: float, limits: LimitsConfig) -> None:
        self.apply_limits(limits)
        self.timeout_s = 0.0
        self.can_time_out = True
        self.alive_at = 0.0
        """When the last acknowledged heartbeat was sent."""
        self.due_at = NEVER
        """When the next keep-alive is due. Many unacknowledged results or events make it due
        now.
        """
        self._planned_at = NEVER
        """When the next keep-alive is due by the regular schedule."""
        self._least_interval_s = NEVER
        """The shortest keep-alive interval that the servers allow, if the session holds a grant.
        NEVER selects the slower rate of an idle session.
        """
        self._interval_s = 0.0
        self._trusted_share = 1.0 - drift_margin
        self._number = 0
        self._resumed_at = -NEVER
        """When RESUME_SESSION was sent on the current connection."""
        self._keep_alives: deque[tuple[int, float]] = deque()
        self._events = 0
        self._event_bytes = 0
        self._result_bytes = 0

    def apply_limits(self, limits: LimitsConfig) -> None:
        """Set the acknowledgement thresholds well below the servers' limits on unacknowledged data.

        The thresholds for events are lowest, because thousands of sessions may read one topic, and
        all count towards `kept_bytes_max`.
        """
        self._events_max = limits.session_events_max // 256
        self._event_bytes_max = limits.session_event_bytes_max // 256
        self._result_bytes_max = limits.session_result_bytes_max // 8

    def begin(self, timeout_s: float, opened_at: float) -> None:
        """Start the schedule for a new session that was first requested at `opened_at`."""
        self.timeout_s, self._interval_s = timeout_s, self._interval_for(timeout_s)
        self.alive_at = opened_at
        self.due_at = self._planned_at = opened_at + self._interval_s

    def pace(self, least_interval_s: float) -> None:
        """Use the faster keep-alive rate of a session with grants, limited by `least_interval_s`.

        NEVER selects the idle rate.
        """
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

    def resume_sent(self, now: float) -> None:
        """Record that RESUME_SESSION is being sent. The server may count it as a heartbeat."""
        self._resumed_at = now

    def resume(self, timeout_s: float, now: float) -> None:
        """Schedule a keep-alive on a new connection, because the last ones may have been lost.

        The server renews the session on RESUME_SESSION, but does not retry that. A keep-alive
        follows if the renewal is not acknowledged within a tenth of the timeout.
        """
        self.timeout_s, self._interval_s = timeout_s, self._interval_for(timeout_s)
        self.due_at = self._planned_at = now + timeout_s / 10

    @property
    def local_deadline(self) -> float:
        """When the client must treat the session as lost."""
        return self.alive_at + self.timeout_s * self._trusted_share if self.can_time_out else NEVER

    @property
    def silent_at(self) -> float:
        """From when the cluster may consider the session silent for its timeout."""
        return self.alive_at + self.timeout_s * self._trusted_share

    @property
    def at_risk_at(self) -> float:
        """When two thirds of the timeout will have passed without an acknowledged heartbeat."""
        return self.alive_at + self.timeout_s * 2 / 3

    def freshness(self, now: float) -> float:
        """Return how recently the session was renewed, from 1 (now) to 0 (keep-alive due)."""
        if not self.timeout_s:
            return 0.0
        return min(max(1.0 - (now - self.alive_at) / self._interval_s, 0.0), 1.0)

    def is_overdue(self, now: float) -> bool:
        """Whether half of the timeout has passed without an acknowledged heartbeat."""
        return now >= self.alive_at + self.timeout_s / 2

    def sent(self) -> None:
        """Record that a heartbeat (a command or keep-alive) is being sent.

        Both kinds acknowledge everything received so far, but only a keep-alive resets
        `_result_bytes`. A command's acknowledgement may be delayed, because a server with too many
        unacknowledged results holds back the session's commands.
        """
        self._events = self._event_bytes = 0
        if self._result_bytes <= self._result_bytes_max:
            self.due_at = self._planned_at

    def number_keep_alive(self, now: float) -> int:
        """Record that a keep-alive is being sent, and return its number."""
        self._number += 1
        self._keep_alives.append((self._number, now))
        self._planned_at = now + self._interval_s
        self._result_bytes = 0
        self.sent()
        return self._number

    def kept(self, number: int) -> float | None:
        """Record that keep-alive `number` and all earlier ones were acknowledged.

        Returns when the newest of them was sent, or None if none was pending. The special number
        RESUMED acknowledges the RESUME_SESSION request instead.
        """
        sent_at = None
        while self._keep_alives and self._keep_alives[0][0] <= number:
            sent_at = self._keep_alives.popleft()[1]
            self.acknowledged(sent_at)
        if number == RESUMED:
            self.acknowledged(self._resumed_at)
        return sent_at

    def acknowledged(self, sent_at: float) -> None:
        """Renew the session, because the heartbeat sent at `sent_at` was acknowledged."""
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
        """Count unacknowledged events. Above the threshold, a keep-alive is due at once."""
        self._events += count
        self._event_bytes += size_bytes
        if self._events > self._events_max or self._event_bytes > self._event_bytes_max:
            self.due_at = -NEVER

    def received_results(self, count: int, size_bytes: int) -> None:
        """Count unacknowledged results. Above the threshold, a keep-alive is due at once."""
        self._result_bytes += RESULTS_BYTES + ANSWER_BYTES * count + size_bytes
        if self._result_bytes > self._result_bytes_max:
            self.due_at = -NEVER

    def forget(self) -> None:
        """Forget the pending heartbeats, because their connection or session has ended."""
        self._keep_alives.clear()
        self._resumed_at = -NEVER
        self._result_bytes = 0
        self.sent()


class Doubt:
    """The failure detector for the connected server. It runs while a response is outstanding.

    Only a response that needs a quorum counts as progress: one from the log, or to a linearizable
    read. A server that is partitioned from the others still sends and accepts frames.

        idle --request--> waiting --half the limit--> test read sent --other half--> unresponsive

    Progress in any state returns to idle, or to waiting if more responses are outstanding.

    The second half starts when the test read is sent. A client whose own event loop stalled
    therefore has time to process waiting responses before it blames the server.

    In a cluster that has recently answered late, silence more likely means a queue than a failure,
    and moving to another server only adds work. The second half is then extended according to the
    longest recent silence, but not past the time at which the session is at risk of expiring.
    """

    def __init__(self) -> None:
        self.limit_s = 0.0
        self.is_unresponsive = False
        """Whether the server has failed to answer the test read in time."""
        self.due_at = NEVER
        """When the server's silence next calls for action: `ask` then requests a test read, or
        marks the server as unresponsive.
        """
        self._since: float | None = None
        self.is_test_sent = False
        self._silent_since = 0.0
        """When the silence that led to the test read began. Valid while `is_test_sent`."""
        self._late_answers: deque[tuple[float, float]] = deque()
        """Recent late responses, as (expiry time, preceding silence), longest silence first."""

    def expect_response(self, now: float) -> None:
        """Start the timer for a request that is being sent, unless the timer is already running."""
        if self._since is None:
            self._begin(now)

    def _begin(self, since: float | None) -> None:
        """Restart the timer from `since`, or stop it if that is None."""
        self._since = since
        self.due_at = NEVER if since is None or self.is_unresponsive else since + self.limit_s / 2

    def set_limit(self, limit_s: float) -> None:
        """Set how long the server may stay silent."""
        self.limit_s = limit_s
        self._begin(self._since)

    def record_progress(self, now: float, *, is_pending: bool) -> None:
        """Clear the suspicion, because the server has responded or completed a connection step.

        `is_pending` is true if further responses are outstanding.
        """
        self.is_test_sent = self.is_unresponsive = False
        if is_pending:
            self._begin(now)
        else:
            self._since, self.due_at = None, NEVER

    def postpone(self, now: float) -> None:
        """Restart the timer, because the response may be queued behind data that is arriving."""
        if self._since is not None and not self.is_unresponsive:
            self._begin(now)

    def settled(self) -> None:
        """Stop the timer because no response is outstanding, unless a test read was sent."""
        if not self.is_test_sent:
            self._begin(None)

    def answered_late(self, now: float) -> None:
        """Record a response that arrived only after the test read was sent."""
        silence_s = now - self._silent_since
        while self._late_answers and self._late_answers[-1][1] <= silence_s:
            self._late_answers.pop()
        self._late_answers.append((now + SLOW_LIMITS * self.limit_s, silence_s))
        self._forget_late_answers(now)

    def leader_changed(self, now: float) -> None:
        """Measure the server's current silence from now, because the leader has changed. Time spent
        waiting for an election does not show that the server is slow.
        """
        self._silent_since = now

    def _forget_late_answers(self, now: float) -> None:
        while self._late_answers and self._late_answers[0][0] <= now:
            self._late_answers.popleft()

    def extend(self, now: float, until: float) -> bool:
        """Extend the wait for the test read's response, at most to `until`, if there were late
        responses recently. Return whether the wait was extended.
        """
        self._forget_late_answers(now)
        if not self.is_test_sent or not self._late_answers:
            return False
        until = min(until, self._silent_since + SLOW_MARGIN * self._late_answers[0][1])
        if now >= until:
            return False
        self.due_at = min(until, now + self.limit_s / 2)
        return True

    def test_now(self, now: float) -> None:
        """Make the test read due at once, unless it was already sent."""
        if not self.is_test_sent:
            self._begin(now - self.limit_s / 2)

    def ask(self, now: float) -> bool:
        """Handle a silence of half of `limit_s`. Return whether to send a test read, which checks
        that the server reaches a quorum.

        If the test read was already sent, mark the server as unresponsive instead.
        """
        if self.is_test_sent:
            self.is_unresponsive, self.due_at = True, NEVER
            return False
        self.is_test_sent = True
        self._silent_since = now - self.limit_s / 2  # excludes a stall of this process
        self._begin(now)
        return True


class Outage:
    """Tracks how long no server has served the client, and when to log a warning."""

    def __init__(self) -> None:
        self.since: float | None = None
        self.has_warned = False
        self.due_at = NEVER
        """When the next warning is due."""
        self._interval_s = 0.0

    def begin(self, now: float) -> None:
        """Start an outage, unless one is in progress."""
        if self.since is None:
            self.since = now
            self.due_at = now + OUTAGE_WARNING_S
            self._interval_s = OUTAGE_AGAIN_S

    def warned(self, now: float) -> None:
        """Record that a warning was logged, and schedule the next. The intervals double."""
        self.has_warned = True
        self.due_at = now + self._interval_s
        self._interval_s = min(2 * self._interval_s, OUTAGE_AGAIN_MAX_S)

    def end(self) -> None:
        """End the outage."""
        self.since, self.has_warned, self.due_at = None, False, NEVER
