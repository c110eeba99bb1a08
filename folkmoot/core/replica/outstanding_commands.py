"""Commands of this server's own clients that the log has not answered yet.

Pure: no I/O, no clock, no randomness. Driven by `core/replica/replica.py`.

Every command, session opening and session closing of a local client stays OUTSTANDING here, in
order, until this server has applied it itself. It is routed once: proposed where this server leads,
else forwarded to the leader. When the route changes (a new term, another leader, a peer link that
came back) everything outstanding is routed again, and what a session has on its way when no answer
came for `retry_s`. That is safe because sessions are exactly-once: what is applied twice takes
effect once (§6.3).

    1. S forwards a client's commands 5..7 to leader L, which crashes before it sends them on.
    2. M is elected. S sees the new term and forwards 5..7 again, in order.
    3. Had L replicated them before it crashed, M has them already; the second copy is a duplicate
       at apply.

SESSIONS TAKE TURNS. What is in the log is first come, first served, so no more than UNDER_WAY_BYTES
of commands are on their way there, and the others wait here. In a ROUND each session that waits may
send ROUND_BYTES; a larger frame leaves in the round in which its last byte has had its turn:

    A waits with   |100 KB|100 KB|100 KB|...     round 1            4             7
    B comes with   |1 KB|                        the round that is now

These bounds are smaller where commands are slow to apply (`pace`): heartbeats wait for a whole
batch, and signs of life for all that is under way.

- Per session the outstanding commands are contiguous: `first` of the next follows the last of the
  one before. They leave in order, and the session's closing behind them.
- A group leaves here only when it was applied here, when its session ended, or when its client went
  away.
- `under_way_bytes` is what the first `routed` groups of all sessions have.

A session is HELD while the log takes none of its commands: it has not acknowledged the answers that
are kept for it, and they are as many bytes as may be (`limits.session_result_bytes_max`). Its
commands are routed again once it has; until then they would only make the log grow.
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
"""A client counts the bytes of its operations, and not what a frame has beside them."""
DECODED_BYTES_MAX = 4 << 20
"""While more bytes wait, what they decode to is not kept: it may take eighty times as much."""
ROUTE_BYTES = 512 << 10
"""So much is routed in one turn: what collected without a leader neither makes one frame that no
link takes, nor holds up the heartbeats behind it.
"""
UNDER_WAY_BYTES = 4 << 20
"""So much is on its way to the log and back: what comes later, from any client, stands behind it.
"""
UNDER_WAY_COMMANDS = 16_384
"""The same in commands. A subscriber's acknowledgement waits behind them, so both bounds are a
quarter of the events that a session keeps by default.
"""
BATCH_S = 0.05
"""A batch should be applied in this time ..."""
UNDER_WAY_BATCHES = 5
"""... and so many of them be under way."""
BATCH_BYTES_MIN = 8 << 10
LITTLE = 256
"""A session has little here if that is one part in so many of all that may be."""
ROUND_BYTES = 32 << 10
"""What a session may send in one round."""
FINDINGS = 0
"""Stands for this server's own findings among what goes first; session ids begin at 1."""


@lazy_attrs.define
class SessionCommands:
    """The unanswered commands of one local session, oldest first."""

    next_sequence: int
    groups: deque[tuple[int, Group]] = attrs.field(factory=deque)
    """(first sequence, group)."""
    routed: int = 0
    """So many of the groups, the first ones, are on their way; the others wait."""
    since: float = 0.0
    """When the first of those was routed, or the last answer came; valid while there is one."""
    size_bytes: int = 0
    turn_bytes: int = 0
    """Where its last group ended in the rounds: round number times ROUND_BYTES."""


@lazy_attrs.define
class OutstandingCommands:
    """Everything outstanding on this server."""

    bytes_max: int
    session_bytes_max: int
    retry_s: float
    timings: Timings = attrs.field(factory=Timings, kw_only=True)
    size_bytes: int = 0
    under_way_bytes: int = 0
    count: int = 0
    """The number of outstanding commands."""
    under_way_count: int = 0
    batch_bytes: float = math.inf
    """How much of the latest commands is applied in BATCH_S."""
    sessions: dict[int, SessionCommands] = attrs.field(factory=dict)
    opens: dict[bytes, Group] = attrs.field(factory=dict)
    """Secret hash -> group, until the session is open."""
    closes: dict[int, Group] = attrs.field(factory=dict)
    held: dict[int, float] = attrs.field(factory=dict)
    """Sessions that have to acknowledge answers first, and since when."""
    keep_alives: dict[int, list[int]] = attrs.field(factory=dict)
    """Session id -> the newest keep-alive of this turn. Never repeated.

    The client sends another.
    """
    first: dict[Any, Group] = attrs.field(factory=dict)
    """What does not take turns: openings, findings, reports, closings without commands before them,
    and the last commands of clients that have left. By whatever tells them apart.
    """
    waiting: dict[int, int] = attrs.field(factory=dict)
    """Sessions with commands to route, and not held, with the round in which they began to wait;
    longest waiting first.
    """
    is_crowded: bool = False
    """The last `take` could not take everything."""
    _round: int = 0
    """The round that is now."""
    _route: object = None
    check_at: float = 0.0
    """When it is looked next what is to be routed again."""

    @property
    def is_behind(self) -> bool:
        """Whether something is to be routed, and could be."""
        has_room = self._has_room(self._under_way_bytes_max)
        return self._route is not None and bool(self.first or (self.waiting and has_room))

    def _has_room(self, bytes_max: float) -> bool:
        return self.under_way_bytes < bytes_max and self.under_way_count < UNDER_WAY_COMMANDS

    @property
    def _under_way_bytes_max(self) -> float:
        return min(UNDER_WAY_BYTES, UNDER_WAY_BATCHES * self.batch_bytes)

    def pace(self, size_bytes: int, took_s: float) -> None:
        """Take note that a batch was applied in so much time."""
        fitting = size_bytes * BATCH_S / took_s if took_s > 0 else math.inf
        self.batch_bytes = max(min(fitting, 2 * self.batch_bytes), BATCH_BYTES_MIN)

    def attach(self, session_id: int, next_sequence: int) -> None:
        """Start taking commands of a session that has just been opened or resumed here."""
        self.detach(session_id)
        self.sessions[session_id] = SessionCommands(next_sequence)

    def detach(self, session_id: int) -> None:
        """Forget what a session has outstanding: it went elsewhere, or ended.

        What its client sent last still counts, if it would overtake no other client's.
        """
        gone = self.sessions.pop(session_id, None)
        if gone is not None:
            if session_id in self.waiting and not self.is_crowded:
                for first, group in islice(gone.groups, gone.routed, None):
                    self.first[session_id, first] = group
            self._has_left(session_id)
            self._take_back(gone)
            self.size_bytes -= gone.size_bytes
            self.count -= sum([group.count for _, group in gone.groups])
        self.held.pop(session_id, None)
        self.closes.pop(session_id, None)

    def expected(self, session_id: int) -> int:
        """The sequence that the session's next frame must begin with."""
        return self.sessions[session_id].next_sequence

    def in_flight(self, session_id: int) -> int:
        """How many of the session's commands are unanswered."""
        session = self.sessions[session_id]
        return session.next_sequence - session.groups[0][0] if session.groups else 0

    def route_again(self, session_id: int, now: float) -> None:
        """The log did not take a session's commands in order.

        Route what is outstanding once more, soon.
        """
        session = self.sessions.get(session_id)
        if session is not None:
            session.since = now - self.retry_s
            self.check_at = min(self.check_at, now + self.retry_s / 16)

    def hold(self, session_id: int, now: float) -> None:
        """The log keeps no more answers for a session: route nothing of it until `release`."""
        session = self.sessions.get(session_id)
        if session is not None:
            self.held.setdefault(session_id, now)
            self._take_back(session)
            self._has_left(session_id)

    def release(self, session_id: int) -> None:
        """The session has acknowledged its answers: route what is outstanding."""
        del self.held[session_id]
        if self.sessions[session_id].groups:
            self.waiting[session_id] = self._round

    def is_full(self, session_id: int, size_bytes: int) -> bool:
        """Whether so many more bytes of a session's commands are too many.

        The last quarter of the room is for sessions that have little here, so that those who send
        much do not keep them out. Where nothing waits, there is room for any frame.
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
        return all_bytes > self.bytes_max or (is_last and own_bytes > self.bytes_max // LITTLE)

    def must_wait(self, session_id: int, size_bytes: int) -> bool:
        """Whether a session's next commands wait with the client until others are answered.

        Those of a held session do not: behind them may come what it acknowledges.
        """
        if session_id not in self.sessions or session_id in self.held:
            return False
        return self.is_full(session_id, size_bytes)

    def skip_to(self, session_id: int, sequence: int) -> None:
        """A session goes on from there: what lies before was applied without coming this way."""
        session = self.sessions[session_id]
        assert sequence > session.next_sequence, f"{sequence} is not behind {session.next_sequence}"
        session.next_sequence = sequence

    def add_commands(self, session_id: int, group: Group, now: float) -> None:
        """Take the next commands of a session."""
        session = self.sessions[session_id]
        group.arrived_at = now
        session.groups.append((session.next_sequence, group))
        session.next_sequence += group.count
        session.size_bytes += len(group.payload)
        self.size_bytes += len(group.payload)
        self.count += group.count
        if self.size_bytes > DECODED_BYTES_MAX:
            group.decoded = None
        if session_id not in self.held and session_id not in self.waiting:
            self.waiting[session_id] = self._round

    def rewrite_queued(self, session_id: int, rewrite: Callable[[int, Group], Group]) -> None:
        """Replace each group that waits for room with `rewrite(first sequence, group)`."""
        if not self.is_crowded:
            return
        session = self.sessions[session_id]
        queued = list(islice(session.groups, session.routed, None))
        for position, (first, old) in enumerate(queued, session.routed):
            if (new := rewrite(first, old)) is not old:
                new.arrived_at, new.decoded = old.arrived_at, None
                session.groups[position] = first, new
                growth = len(new.payload) - len(old.payload)
                session.size_bytes += growth
                self.size_bytes += growth

    def answered(self, session_id: int, last_sequence: int, now: float) -> None:
        """Commands up to `last_sequence` were applied here."""
        session = self.sessions.get(session_id)
        if session is None:
            return
        groups = session.groups
        while groups and groups[0][0] + groups[0][1].count <= last_sequence + 1:
            _, group = groups.popleft()
            self.timings.written(session_id, group.count, group.arrived_at, now)
            size_bytes = len(group.payload)
            session.size_bytes -= size_bytes
            self.size_bytes -= size_bytes
            self.count -= group.count
            if session.routed:
                session.routed -= 1
                self.under_way_bytes -= size_bytes
                self.under_way_count -= group.count
            session.since = now
        if self.waiting and session.routed == len(groups):
            self._has_left(session_id)

    def add_open(self, secret_hash: bytes, group: Group) -> None:
        """Take an opening; the connection that waits for it is known by the hash."""
        self.opens[secret_hash] = self.first[secret_hash] = group

    def forget_open(self, secret_hash: bytes) -> None:
        """The session is open, or its client has left."""
        self.opens.pop(secret_hash, None)
        self.first.pop(secret_hash, None)

    def add_close(self, session_id: int, group: Group) -> None:
        """Take a closing."""
        self.closes[session_id] = group
        if session_id not in self.waiting:
            self.first[session_id] = group

    def add_findings(self, group: Group) -> None:
        """Take what this server itself has to say, in the place of what it said before."""
        self.first[FINDINGS] = group

    def add_report(self, session_id: int, group: Group) -> None:
        """Take what somebody says of a session that was lost. It is routed once."""
        self.first["loss", session_id] = group

    def add_process_exit(self, session_id: int, group: Group) -> None:
        """Take the report that a session's process has exited. It is routed once."""
        self.first["exit", session_id] = group

    def take(self, route: object, now: float, *, is_full: bool = False) -> list[Group]:
        """Groups to route now: what has arrived, and whatever has to be routed again.

        At most ROUTE_BYTES, or one group, and nothing while the way `is_full`; the others stay.

        `route` is anything that changes when groups routed before may have been lost; None when
        there is no way now.
        """
        if route is not None and (route != self._route or now >= self.check_at):
            self._repeat(now, 0.0 if route != self._route else self.retry_s)
        self._route = route
        if route is None or is_full:
            self.is_crowded = True
            return []
        taken = self._take_first() if self.first else []
        if self.waiting and not self.first:
            is_small = self.size_bytes <= ROUTE_BYTES and self.size_bytes <= self.batch_bytes
            if is_small and self.count <= UNDER_WAY_COMMANDS:
                self._take_all(taken, now)
            else:
                self._take_turns(taken, now)
        self.is_crowded = bool(self.first or self.waiting)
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
        """Take all commands, as they came: the usual."""
        for session_id in self.waiting:
            session = self.sessions[session_id]
            if not session.routed:
                session.since = now
            for _, group in islice(session.groups, session.routed, None):
                self.under_way_bytes += len(group.payload)
                self.under_way_count += group.count
                taken.append(group)
            session.routed = len(session.groups)
            if session_id in self.closes:
                taken.append(self.closes[session_id])
        self.waiting.clear()

    def _take_turns(self, taken: list[Group], now: float) -> None:
        """Take commands: in the order of the rounds, and within one in that of arrival."""
        turns = [
            (self._turn_of(session_id), number, session_id)
            for number, session_id in enumerate(self.waiting)
        ]
        heapify(turns)
        end_bytes = min(self.under_way_bytes + ROUTE_BYTES, self._under_way_bytes_max)
        while turns and self._has_room(end_bytes):
            (its_round, _), number, session_id = turns[0]
            self._round = max(self._round, its_round)
            session = self.sessions[session_id]
            group = session.groups[session.routed][1]
            session.turn_bytes = self._end_of_turn(session_id)
            if not session.routed:
                session.since = now
            session.routed += 1
            self.under_way_bytes += len(group.payload)
            self.under_way_count += group.count
            taken.append(group)
            if session.routed < len(session.groups):
                heapreplace(turns, (self._turn_of(session_id), number, session_id))
                continue
            heappop(turns)
            del self.waiting[session_id]
            if session_id in self.closes:
                taken.append(self.closes[session_id])

    def _has_left(self, session_id: int) -> None:
        """Nothing of a session waits any more; its closing, if it did, is behind nothing now."""
        if session_id in self.waiting:
            del self.waiting[session_id]
            if session_id in self.closes:
                self.first[session_id] = self.closes[session_id]

    def _turn_of(self, session_id: int) -> tuple[int, bool]:
        """The round in which a session's next group leaves; a large one at the end of it."""
        session = self.sessions[session_id]
        is_large = len(session.groups[session.routed][1].payload) > ROUND_BYTES
        return self._end_of_turn(session_id) // ROUND_BYTES, is_large

    def _end_of_turn(self, session_id: int) -> int:
        """Where a waiting session's next group ends in the rounds.

        Counted from the round in which it began to wait: counted from the present one, a large
        group would stay ahead for as long as there are small ones.
        """
        session = self.sessions[session_id]
        begin_bytes = max(session.turn_bytes, self.waiting[session_id] * ROUND_BYTES)
        return begin_bytes + len(session.groups[session.routed][1].payload)

    def take_keep_alives(self) -> list[list[int]]:
        """The keep-alives of this turn, at most one a session."""
        keep_alives, self.keep_alives = self.keep_alives, {}
        return list(keep_alives.values())

    def retry_at(self) -> float | None:
        """When `take` must be called again even if nothing arrives; None: nothing to route, or no
        way to route it.
        """
        if self._route is None:
            return None  # or the loop would spin until there is a leader
        return self.check_at if self.size_bytes or self.opens or self.closes else None

    def _repeat(self, now: float, older_than_s: float) -> None:
        """Let wait again what has been on its way for so long without an answer."""
        oldest = now
        for session_id, session in self.sessions.items():
            if session.routed and now - session.since < older_than_s:
                oldest = min(oldest, session.since)
            elif session.routed:
                self._take_back(session)
                self.waiting.setdefault(session_id, self._round)
        self.check_at = oldest + self.retry_s
        self.first.update(self.opens)
        closes = self.closes.items()
        self.first.update((one, group) for one, group in closes if one not in self.waiting)

    def _take_back(self, session: SessionCommands) -> None:
        """Nothing of a session is on its way any more."""
        for _, group in islice(session.groups, session.routed):
            self.under_way_bytes -= len(group.payload)
            self.under_way_count -= group.count
        session.routed = 0
