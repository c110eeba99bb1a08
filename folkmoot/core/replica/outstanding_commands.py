"""Holds the commands of this server's clients until they are applied, and schedules their routing.

Pure: no I/O, no clock, no randomness.

A command, or a request to open or close a session, is *outstanding* until this server has applied
it. `Router` routes it: the leader proposes it, and a follower forwards it to the leader. Everything
outstanding is routed again when the route changes (a new term, a new leader or a reconnected link).
A session's commands are also routed again after `retry_s` without a result. This is safe because
sessions deduplicate commands by sequence number (§6.3):

1. Server S forwards a client's commands 5..7 to leader L, which crashes.
2. M is elected. S sees the new term and forwards 5..7 again, in order.
3. If L had already replicated them to M, the second copy is skipped when it is applied.

The log is first come, first served, so fairness has to be enforced before it. About IN_FLIGHT_BYTES
of commands may be in flight, and the rest wait here under fair queueing. Each waiting session earns
ROUND_BYTES per round, and a frame is routed in the round that pays for its last byte. A session
with 100 KB frames thus sends one about every third round, while another session's 1 KB frame leaves
in the current round.

The limits shrink when commands are slow to apply (see `pace`), because a heartbeat may wait for a
whole batch, and a keep-alive for everything in flight.

A session is *held* when its unacknowledged results reach `limits.session_result_bytes_max`. Its
commands would not be applied and would only make the log grow, so they are not routed until the
client acknowledges results.

Invariants:

- A session's outstanding commands have consecutive sequence numbers, apart from applied ones that
  `skip_to` has skipped. They are routed in order, followed by the session's close request.
- A group is removed only when it is applied here, its session ends or its client disconnects.
- `in_flight_bytes` is the total size of the first `routed` groups of every session.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from heapq import heapify, heappop, heapreplace
from itertools import islice
from typing import Any

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.protocol.batch import Group
from folkmoot.core.replica.timings import Timings

FRAME_OVERHEAD_BYTES = 64
"""Extra bytes allowed per frame when checking a session's byte limit. Clients count only their
operations against that limit, but the server's count includes the frame headers.
"""
DECODED_BYTES_MAX = 4 << 20
"""While more bytes than this are outstanding, new commands are kept only in encoded form. The
decoded form can be eighty times as large.
"""
ROUTE_BYTES = 512 << 10
"""The byte budget for routing in one turn. Without it, a backlog that built up during an election
could exceed the frame size limit or delay heartbeats.
"""
IN_FLIGHT_BYTES = 4 << 20
"""The limit on bytes that are routed but not yet applied. Every later command queues after them."""
IN_FLIGHT_COMMANDS = 16_384
"""The limit on commands that are proposed or forwarded, but not yet applied.

A subscriber's acknowledgement of events queues after these commands, which may each produce more
events. To keep its event buffer from overflowing meanwhile, this limit and IN_FLIGHT_BYTES are a
quarter of that buffer's default size.
"""
BATCH_S = 0.05
"""The target time for applying one batch."""
IN_FLIGHT_BATCHES = 5
"""Limits the commands that are proposed or forwarded, but not yet applied, to about this many
batches that each take BATCH_S to apply.
"""
BATCH_BYTES_MIN = 8 << 10
LIGHT_SESSION_DIVISOR = 256
"""The last quarter of `OutstandingCommands.bytes_max` is reserved for light sessions: those whose
unapplied commands take at most `bytes_max // LIGHT_SESSION_DIVISOR` bytes.
"""
ROUND_BYTES = 32 << 10
"""The bytes that each session may send per round of fair queueing."""
FINDINGS = 0
"""The key of this server's fault report in `OutstandingCommands.first`. No session has ID 0."""


@lazy_attrs.define
class SessionCommands:
    """The unanswered commands of one local session, oldest first."""

    next_sequence: int
    groups: deque[Group] = attrs.field(factory=deque)
    """The accepted frames of commands."""
    routed: int = 0
    """How many groups at the front of `groups` are in flight. The rest wait to be routed."""
    since: float = 0.0
    """The start of the retry timer: when routing began or a result last arrived. Valid only while
    `routed` is positive.
    """
    size_bytes: int = 0
    finish_bytes: int = 0
    """The session's position in fair queueing: the virtual time at which its last scheduled group
    finishes. Virtual time is counted in bytes, and advances by ROUND_BYTES per round.
    """


@lazy_attrs.define
class OutstandingCommands:
    """The commands and session requests that this server has accepted but not yet applied."""

    bytes_max: int
    session_bytes_max: int
    retry_s: float
    timings: Timings = attrs.field(factory=Timings, kw_only=True)
    size_bytes: int = 0
    in_flight_bytes: int = 0
    count: int = 0
    """The number of outstanding commands."""
    in_flight_count: int = 0
    batch_bytes: float = math.inf
    """The estimated bytes of commands that can be applied in BATCH_S, based on recent batches."""
    sessions: dict[int, SessionCommands] = attrs.field(factory=dict)
    opens: dict[bytes, Group] = attrs.field(factory=dict)
    """Pending requests to open a session, by the hash of the session's secret."""
    closes: dict[int, Group] = attrs.field(factory=dict)
    held: dict[int, float] = attrs.field(factory=dict)
    """The sessions whose commands are held back until their clients acknowledge earlier results.
    Each session ID maps to the time at which the hold began.
    """
    keep_alives: dict[int, list[int]] = attrs.field(factory=dict)
    """Each session's latest keep-alive that has not been proposed or forwarded, by session ID.
    Keep-alives are not retried, because clients send new ones regularly.
    """
    first: dict[Any, Group] = attrs.field(factory=dict)
    """Entries that are proposed or forwarded ahead of the commands in fair queueing.

    These are requests to open a session, close requests with no commands ahead of them, the last
    commands of disconnected clients, and reports of faults, lost sessions and process exits. The
    keys prevent duplicates.
    """
    waiting: dict[int, int] = attrs.field(factory=dict)
    """The sessions that have commands to propose or forward and are not in `held`, longest waiting
    first. Each session ID maps to the fair queueing round in which it began to wait.
    """
    has_backlog: bool = False
    """Whether the last `take` left entries waiting, or could not pass any to a leader."""
    uncontested_bytes: int = attrs.field(init=False)
    """No session `is_full` as long as at most this many bytes would be outstanding."""
    _round: int = 0
    """The current round of fair queueing."""
    _route: object = None
    check_at: float = 0.0
    """When `take` next checks for groups that need a retry."""

    def __attrs_post_init__(self) -> None:
        self.uncontested_bytes = min(self.session_bytes_max, self.bytes_max // 4 * 3)

    @property
    def is_behind(self) -> bool:
        """Whether groups are waiting that could be routed now."""
        has_room = self._has_capacity(self._in_flight_bytes_max)
        return self._route is not None and bool(self.first or (self.waiting and has_room))

    def _has_capacity(self, bytes_max: float) -> bool:
        return self.in_flight_bytes < bytes_max and self.in_flight_count < IN_FLIGHT_COMMANDS

    @property
    def _in_flight_bytes_max(self) -> float:
        return min(IN_FLIGHT_BYTES, IN_FLIGHT_BATCHES * self.batch_bytes)

    def pace(self, size_bytes: int, took_s: float) -> None:
        """Adjust `batch_bytes`, given that a batch of `size_bytes` took `took_s` to apply."""
        fitting = size_bytes * BATCH_S / took_s if took_s > 0 else math.inf
        self.batch_bytes = max(min(fitting, 2 * self.batch_bytes), BATCH_BYTES_MIN)

    def attach(self, session_id: int, next_sequence: int) -> None:
        """Start taking commands of a session that has just been opened or resumed here."""
        self.detach(session_id)
        self.sessions[session_id] = SessionCommands(next_sequence)

    def detach(self, session_id: int) -> None:
        """Drop the unapplied commands of a session that has disconnected or ended.

        Commands that were waiting to be proposed or forwarded get one attempt, without retries.
        During a backlog they do not, because they would overtake other clients' waiting commands.
        """
        gone = self.sessions.pop(session_id, None)
        if gone is not None:
            if session_id in self.waiting and not self.has_backlog:
                for group in islice(gone.groups, gone.routed, None):
                    self.first[session_id, group.first_sequence] = group
            self._stop_waiting(session_id)
            self._mark_unrouted(gone)
            self.size_bytes -= gone.size_bytes
            self.count -= sum([group.count for group in gone.groups])
        self.held.pop(session_id, None)
        self.closes.pop(session_id, None)

    def expected(self, session_id: int) -> int:
        """Return the sequence number with which the session's next frame must begin."""
        return self.sessions[session_id].next_sequence

    def in_flight(self, session_id: int) -> int:
        """How many of the session's commands are unanswered."""
        session = self.sessions[session_id]
        return session.next_sequence - session.groups[0].first_sequence if session.groups else 0

    def route_again(self, session_id: int, now: float) -> None:
        """Schedule an early retry of a session's commands.

        They reached the log, but were deferred instead of executed when their batch was applied.
        """
        session = self.sessions.get(session_id)
        if session is not None:
            session.since = now - self.retry_s
            self.check_at = min(self.check_at, now + self.retry_s / 16)

    def hold(self, session_id: int, now: float) -> None:
        """Stop routing a session's commands until `release`, because its result buffer is full."""
        session = self.sessions.get(session_id)
        if session is not None:
            self.held.setdefault(session_id, now)
            self._mark_unrouted(session)
            self._stop_waiting(session_id)

    def release(self, session_id: int) -> None:
        """Resume routing for a held session, which has now acknowledged its results."""
        del self.held[session_id]
        if self.sessions[session_id].groups:
            self.waiting[session_id] = self._round

    def is_full(self, session_id: int, size_bytes: int) -> bool:
        """Return whether `size_bytes` more would exceed the session's or the server's limit.

        The last quarter of the server's capacity is reserved for sessions with few outstanding
        bytes, so that heavy writers cannot starve them. If nothing is outstanding, any frame fits.
        """
        if not self.size_bytes:
            return False
        session = self.sessions[session_id]
        if not session.groups and 2 * (self.size_bytes + size_bytes) < self.bytes_max:
            return False
        own_bytes, all_bytes = session.size_bytes + size_bytes, self.size_bytes + size_bytes
        overhead_bytes = FRAME_OVERHEAD_BYTES * (len(session.groups) + 1)
        if session.groups and own_bytes > self.session_bytes_max + overhead_bytes:
            return True
        is_last = all_bytes > self.bytes_max // 4 * 3
        return all_bytes > self.bytes_max or (
            is_last and own_bytes > self.bytes_max // LIGHT_SESSION_DIVISOR
        )

    def must_wait(self, session_id: int, size_bytes: int) -> bool:
        """Return whether a session's next frame must stay unprocessed until capacity is free.

        Frames of a held session never wait, because the acknowledgement that ends the hold may
        follow them on the connection.
        """
        if session_id not in self.sessions or session_id in self.held:
            return False
        return self.is_full(session_id, size_bytes)

    def skip_to(self, session_id: int, sequence: int) -> None:
        """Set a session's next expected sequence number to `sequence`.

        The skipped commands were already applied, from copies that the client had sent earlier.
        """
        session = self.sessions[session_id]
        assert sequence > session.next_sequence, f"{sequence} is not after {session.next_sequence}"
        session.next_sequence = sequence

    def add_commands(self, session_id: int, group: Group, now: float) -> None:
        """Queue a session's next group of commands for routing."""
        session, size_bytes = self.sessions[session_id], len(group.payload)
        group.arrived_at, group.first_sequence = now, session.next_sequence
        session.groups.append(group)
        session.next_sequence += group.count
        session.size_bytes += size_bytes
        self.size_bytes += size_bytes
        self.count += group.count
        if self.size_bytes > DECODED_BYTES_MAX:
            group.decoded = None
        if session_id not in self.held:
            self.waiting.setdefault(session_id, self._round)

    def add_routed(self, session_id: int, group: Group, now: float) -> None:
        """Add a group that is already in flight. No other command may be outstanding."""
        assert not self.size_bytes, f"{self.size_bytes} bytes of commands were overtaken"
        self.add_commands(session_id, group, now)
        self._take_all([], now)

    def rewrite_queued(self, session_id: int, rewrite: Callable[[int, Group], Group]) -> None:
        """Replace each of a session's groups that is waiting to be proposed or forwarded.

        The replacement is `rewrite(first sequence number, group)`. Nothing is replaced unless
        `has_backlog` is set.
        """
        if not self.has_backlog:
            return
        session = self.sessions[session_id]
        queued = list(islice(session.groups, session.routed, None))
        for position, old in enumerate(queued, session.routed):
            if (new := rewrite(old.first_sequence, old)) is not old:
                new.arrived_at, new.first_sequence = old.arrived_at, old.first_sequence
                new.decoded = None
                session.groups[position] = new
                growth = len(new.payload) - len(old.payload)
                session.size_bytes += growth
                self.size_bytes += growth

    def answered(self, session_id: int, last_sequence: int, now: float) -> None:
        """Remove a session's commands up to `last_sequence`, which this server has applied."""
        session = self.sessions.get(session_id)
        if session is None:
            return
        groups = session.groups
        while groups and (group := groups[0]).first_sequence + group.count - 1 <= last_sequence:
            del groups[0]
            count, size_bytes = group.count, len(group.payload)
            self.timings.written(session_id, count, group.arrived_at, now)
            session.size_bytes -= size_bytes
            self.size_bytes -= size_bytes
            self.count -= count
            if session.routed:
                session.routed -= 1
                self.in_flight_bytes -= size_bytes
                self.in_flight_count -= count
            session.since = now
        if self.waiting and session.routed == len(groups):
            self._stop_waiting(session_id)

    def add_open(self, secret_hash: bytes, group: Group) -> None:
        """Queue a request to open a session. `secret_hash` identifies it until it has an ID."""
        self.opens[secret_hash] = self.first[secret_hash] = group

    def forget_open(self, secret_hash: bytes) -> None:
        """Drop an open request, because it was applied or its client has disconnected."""
        self.opens.pop(secret_hash, None)
        self.first.pop(secret_hash, None)

    def add_close(self, session_id: int, group: Group) -> None:
        """Queue a request to close a session, after the session's waiting commands."""
        self.closes[session_id] = group
        if session_id not in self.waiting:
            self.first[session_id] = group

    def add_findings(self, group: Group) -> None:
        """Queue this server's report of state machine faults, replacing any unrouted one."""
        self.first[FINDINGS] = group

    def add_report(self, session_id: int, group: Group) -> None:
        """Queue a report on why a session was lost. It is not retried."""
        self.first["loss", session_id] = group

    def add_process_exit(self, session_id: int, group: Group) -> None:
        """Queue the report that a session's process has exited. The caller handles retries."""
        self.first["exit", session_id] = group

    def take(self, route: object, now: float, *, is_full: bool = False) -> list[Group]:
        """Return the groups to route now: new ones, and those that are due for a retry.

        The result is limited to about ROUTE_BYTES, but a group is never split. It is empty if the
        link to the leader `is_full`.

        `route` is any value that changes whenever routed groups may have been lost. It is None if
        there is currently no route.
        """
        if route != self._route or now >= self.check_at:
            if route is not None:
                self._repeat(now, self.retry_s if route == self._route else 0.0)
            self._route = route
        if route is None or is_full:
            self.has_backlog = True
            return []
        taken: list[Group] = []
        if self.first:
            taken = self._take_first()
            if self.first:
                self.has_backlog = True
                return taken
        if (
            self.size_bytes <= self.batch_bytes
            and self.size_bytes <= ROUTE_BYTES
            and self.count <= IN_FLIGHT_COMMANDS
            and not self.held
        ):
            self._take_all(taken, now)
            self.has_backlog = False
        else:
            self._take_fairly(taken, now)
            self.has_backlog = bool(self.waiting)
        return taken

    def _take_first(self) -> list[Group]:
        taken: list[Group] = []
        size_bytes = 0
        for group in self.first.values():
            if size_bytes >= ROUTE_BYTES:
                break
            taken.append(group)
            size_bytes += len(group.payload)
        for key in list(islice(self.first, len(taken))):
            del self.first[key]
        return taken

    def _take_all(self, taken: list[Group], now: float) -> None:
        """Append all waiting commands to `taken`. No session may be held."""
        for session_id in self.waiting:
            session = self.sessions[session_id]
            if session.routed:
                taken += islice(session.groups, session.routed, None)
            else:
                taken += session.groups
                session.since = now
            session.routed = len(session.groups)
            if session_id in self.closes:
                taken.append(self.closes[session_id])
        self.in_flight_bytes, self.in_flight_count = self.size_bytes, self.count
        self.waiting.clear()

    def _take_fairly(self, taken: list[Group], now: float) -> None:
        """Append waiting commands to `taken`, until a per-turn or in-flight limit is reached.

        Groups are ordered by their fair queueing round. Within a round, large groups come last, and
        ties go to the session that has waited longest.
        """
        turns = [
            (self._schedule_key(session_id), number, session_id)
            for number, session_id in enumerate(self.waiting)
        ]
        heapify(turns)
        end_bytes = min(self.in_flight_bytes + ROUTE_BYTES, self._in_flight_bytes_max)
        while turns and self._has_capacity(end_bytes):
            (group_round, _), number, session_id = turns[0]
            self._round = max(self._round, group_round)
            session = self.sessions[session_id]
            group = session.groups[session.routed]
            session.finish_bytes = self._finish_bytes(session_id)
            if not session.routed:
                session.since = now
            session.routed += 1
            self.in_flight_bytes += len(group.payload)
            self.in_flight_count += group.count
            taken.append(group)
            if session.routed < len(session.groups):
                heapreplace(turns, (self._schedule_key(session_id), number, session_id))
                continue
            heappop(turns)
            del self.waiting[session_id]
            if session_id in self.closes:
                taken.append(self.closes[session_id])

    def _stop_waiting(self, session_id: int) -> None:
        """Remove a session from `waiting`, and queue its close request if it has one."""
        if session_id in self.waiting:
            del self.waiting[session_id]
            if session_id in self.closes:
                self.first[session_id] = self.closes[session_id]

    def _schedule_key(self, session_id: int) -> tuple[int, bool]:
        """Return the sort key of a session's next group of commands.

        Groups sort by the fair queueing round in which they finish. Within a round, those larger
        than ROUND_BYTES come last.
        """
        session = self.sessions[session_id]
        is_large = len(session.groups[session.routed].payload) > ROUND_BYTES
        return self._finish_bytes(session_id) // ROUND_BYTES, is_large

    def _finish_bytes(self, session_id: int) -> int:
        """Return the virtual finish time of a waiting session's next group, in bytes.

        It is measured from the round in which the session began to wait. If it were measured from
        the current round, a stream of small groups could postpone a large one forever.
        """
        session = self.sessions[session_id]
        begin_bytes = max(session.finish_bytes, self.waiting[session_id] * ROUND_BYTES)
        return begin_bytes + len(session.groups[session.routed].payload)

    def take_keep_alives(self) -> list[list[int]]:
        """Remove and return the queued keep-alives, at most one per session."""
        keep_alives, self.keep_alives = self.keep_alives, {}
        return list(keep_alives.values())

    def retry_at(self) -> float | None:
        """Return when `take` must check for retries, or None if none is possible or needed."""
        if self._route is None:
            return None  # a deadline would make the loop spin until there is a leader
        return self.check_at if self.size_bytes or self.opens or self.closes else None

    def _repeat(self, now: float, older_than_s: float) -> None:
        """Requeue commands with no result for `older_than_s`, and all open and close requests."""
        oldest = now
        for session_id, session in self.sessions.items():
            if session.routed and now - session.since < older_than_s:
                oldest = min(oldest, session.since)
            elif session.routed:
                self._mark_unrouted(session)
                self.waiting.setdefault(session_id, self._round)
        self.check_at = oldest + self.retry_s
        self.first.update(self.opens)
        closes = self.closes.items()
        self.first.update((one, group) for one, group in closes if one not in self.waiting)

    def _mark_unrouted(self, session: SessionCommands) -> None:
        """Mark all of a session's groups as no longer in flight."""
        for group in islice(session.groups, session.routed):
            self.in_flight_bytes -= len(group.payload)
            self.in_flight_count -= group.count
        session.routed = 0
