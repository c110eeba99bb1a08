"""The way of commands into the log: proposed where this server leads, else forwarded to the leader.

Pure: no I/O, no clock, no randomness. Driven by `core/replica/replica.py`.

The leader also proposes entries of its own: see `core/replica/session_expiry.py`.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Callable

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import Overloaded, StorageFull, Unavailable
from folkmoot.core.protocol.batch import COMMANDS_HEADER, FLAG_UNSETTLED, Group, Kind
from folkmoot.core.protocol.space_shortage import Shortage
from folkmoot.core.raft import Role
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.member_frames import check_forwarded
from folkmoot.core.replica.outstanding_commands import OutstandingCommands
from folkmoot.core.replica.serving.command_throttle import CommandThrottle
from folkmoot.core.replica.session_expiry import SessionExpiry
from folkmoot.core.replica.space_monitor import SpaceMonitor
from folkmoot.core.replica.storage_full import sift_late
from folkmoot.core.state.sessions.table import decode_keep_alive, encode_close, encode_keep_alive
from folkmoot.core.types import GATEWAY_NAME_PREFIX, NodeId

BATCH_ENTRIES_MAX = 2048
"""A batch is applied in one turn, so it is no longer, however small its entries are. (One group, a
client's frame, stays whole.)
"""
WAIT_SHARE = 10
"""A sign of life waits with the leader for others, or for the next heartbeat, as each entry costs a
sync on all members; but for no more than this part of its session's timeout.
"""
TURN_BOUNDS_MS = tuple(round(0.1 * 1.25**step, 3) for step in range(40))
"""Turns are counted by how long they took: upper bounds of the classes, the last one has none."""


@lazy_attrs.define
class Counts:
    """Counts of a server's work since it started, for status and the benchmark."""

    turns: int = 0
    entries_applied: int = 0
    batches_proposed: int = 0
    groups_dropped: int = 0
    """Forwarded groups that were out of order or refused here; they come again."""
    stalls: int = 0
    late_turns: int = 0
    sessions_lost: int = 0
    leases_expired: int = 0
    resyncs: int = 0
    dead_letters_dropped: int = attrs.field(default=0, kw_only=True)
    access_denied: int = 0
    """By access control. Not what is denied when applied: all servers do that, and replay it."""
    longest_turn_s: float = 0.0
    busy_s: float = 0.0
    """Time spent in turns; told by the driver, which has a clock for it."""
    turns_by_ms: list[int] = attrs.field(factory=lambda: [0] * (len(TURN_BOUNDS_MS) + 1))
    """Turns in each class of TURN_BOUNDS_MS."""

    def turn_ms(self, share: float) -> float:
        """Return how long (ms) that share of the turns took at most, up to the next bound."""
        left = share * sum(self.turns_by_ms)
        for count, bound in zip(self.turns_by_ms, TURN_BOUNDS_MS, strict=False):
            left -= count
            if left <= 0:
                return bound
        return self.longest_turn_s * 1000

    def turn_took(self, elapsed_s: float) -> None:
        """Count the time of one turn."""
        self.busy_s += elapsed_s
        self.turns_by_ms[bisect_left(TURN_BOUNDS_MS, elapsed_s * 1000)] += 1
        self.longest_turn_s = max(self.longest_turn_s, elapsed_s)


class Router:
    """The way of commands, openings, closings and keep-alives on one server.

    - A session's commands are proposed in the order of their sequences.
    - What is dropped here is outstanding on the server that it came from, and comes again.
    """

    def __init__(
        self,
        local: LocalMember,
        outstanding: OutstandingCommands,
        counts: Counts,
        space: SpaceMonitor,
        is_full: Callable[[NodeId], bool],
        is_unsettled: Callable[[float], bool],
    ) -> None:
        """`is_full` says whether the link to a member has so much unsent that groups wait.

        `is_unsettled` says whether a proposal gets FLAG_UNSETTLED.
        """
        self.config = local.config
        self.raft = local.raft
        self._local = local
        self._space = space
        self._is_unsettled = is_unsettled
        self.outstanding = outstanding
        self.counts = counts
        self.forwarded_bytes = 0
        self._forwarded: list[Group] = []
        self._is_full = is_full
        self._keep_alives: list[list[int]] = []
        self._is_hurried = False
        """One of the signs of life cannot wait for others."""
        self._next_sequence: dict[int, int] = {}
        """Session id -> the sequence that its next group must begin with; of this term."""
        self._leading_term = 0
        self._peer_epochs: dict[NodeId, int] = {}
        self._throttle = CommandThrottle()
        self._expiry = SessionExpiry(local.raft)
        self.boot_id = b""
        """Identifies the origin of `now`, if that clock also runs while this server is stopped."""
        self.dead_origins: set[str] = set()
        """Origins whose clients are all known to have died. Their sessions are closed once, before
        anything else is proposed, unless they wait for an heir, belong to a gateway or have a
        process proof, which decides instead.
        """

    @property
    def is_due(self) -> bool:
        """Whether anything waits for its way into the log."""
        own = self.outstanding
        return bool(
            own.waiting
            or own.first
            or self._forwarded
            or (own.keep_alives and self.raft.state.role is not Role.LEADER)
            or self._is_hurried
        )

    @property
    def is_behind(self) -> bool:
        """Whether more is to be routed, and can be, in the next turn."""
        if not self.outstanding.is_behind:
            return False
        leader = self.raft.leader
        is_here = leader == self.config.node_id
        return is_here or (leader is not None and not self._is_full(leader))

    def peer_up(self, node_id: NodeId) -> None:
        """A link to a member came up: what was forwarded over the old one may be lost."""
        self._peer_epochs[node_id] = self._peer_epochs.get(node_id, 0) + 1

    def forget(self, session_id: int) -> None:
        """A session has ended, or the log did not take its commands: they may come again."""
        self._next_sequence.pop(session_id, None)

    def deadline(self, now: float) -> float:
        """When a leader must propose something even if nothing arrives."""
        return self._expiry.deadline(self._local.multiplexer, now)

    @property
    def is_ending_sessions(self) -> bool:
        """Whether sessions that are to end are on their way through the log."""
        return self._expiry.is_under_way(self._local.multiplexer)

    @property
    def is_deadline_in_log(self) -> bool:
        """Whether an entry that is not applied yet will fire the machines' first deadline."""
        return self._expiry.is_left_to_log(self._local.multiplexer)

    def keep_alive(self, session_id: int) -> None:
        """A sign of life of this session has come: say whether it can wait."""
        session = self._local.multiplexer.sessions.get(session_id)
        heartbeat_ms = 1000 * self.config.raft.heartbeat_s
        if session is None or session.timeout_ms < WAIT_SHARE * heartbeat_ms:
            self._is_hurried = True

    def notice_stall(self, now: float, late_s: float) -> None:
        """A leader that stood still gives its sessions the lost time first.

        Their signs of life wait in its sockets.
        """
        if late_s > self.config.raft.election_timeout_s / 2 and self.raft.role is Role.LEADER:
            self.counts.stalls += 1
            self._expiry.grant(now, late_s)

    def route(self, now: float, *, is_look: bool = True) -> tuple[NodeId, list[Group]] | None:
        """Propose what is to be proposed here; return what is to be forwarded, and to whom.

        `is_look`: sessions may have expired.
        """
        raft, state = self.raft, self.raft.state
        if state.role is Role.LEADER:
            if state.term != self._leading_term:
                self._leading_term = state.term
                self._next_sequence.clear()
                self._throttle = CommandThrottle()
                self._expiry.begin_term()
            if raft.is_leader_ready:
                self._lead(now, is_look=is_look)
            else:
                self._hold_commands(now)
            return None
        leader, self._throttle.waiting = raft.leader, {}
        self._take_all_forwarded()
        self._keep_alives, self._is_hurried = [], False
        route = None if leader is None else (raft.term, leader, self._peer_epochs.get(leader, 0))
        is_full = leader is not None and self._is_full(leader)
        groups = self.outstanding.take(route, now, is_full=is_full)
        if is_full:
            return None
        keep_alives = self.outstanding.take_keep_alives()
        if keep_alives:
            groups.insert(0, encode_keep_alive(keep_alives))
        return (leader, groups) if leader is not None and groups else None

    def _hold_commands(self, now: float) -> None:
        """Keep commands that this leader cannot propose yet; forwarded ones only up to a limit."""
        self.outstanding.take(None, now)  # no way yet, so nothing to be reminded of
        if self.forwarded_bytes > self.config.limits.pending_bytes_max:
            self.counts.groups_dropped += len(self._take_all_forwarded())  # it comes again

    def _lead(self, now: float, *, is_look: bool) -> None:
        """Gather everything that came for the log in this turn into as few batches as the limits
        allow.
        """
        groups: list[Group] = []
        if self.dead_origins:
            dead = [
                one for one in self._local.multiplexer.sessions if one.origin in self.dead_origins
            ]
            groups += [
                encode_close(one.id)
                for one in dead
                if one.heir is None
                and not one.witness
                and not one.client_name.startswith(GATEWAY_NAME_PREFIX)
            ]
            self.dead_origins = set()
        if self._space.cluster.awaits_successor:
            self._hold_commands(now)
            fresh = []
        else:
            fresh = self.outstanding.take((self.raft.state.term, self.config.node_id), now)
            if self._forwarded:
                fresh = self._take_all_forwarded() + fresh
        are_there = self._keep_alives or self.outstanding.keep_alives
        if are_there and (fresh or is_look or self._is_hurried):
            # They stand first: one that is here keeps its session, whatever is due by now.
            keep_alives = self._keep_alives + self.outstanding.take_keep_alives()
            self._keep_alives, self._is_hurried = [], False
            groups.append(encode_keep_alive(keep_alives))
        commands = filter(self._in_order, fresh)
        shortage = self._space.cluster.own_shortage
        if shortage is not None:
            freeing = [self._sifted(group, shortage) for group in commands]
            groups += self._throttle.admit(freeing, shortage.command_bytes_per_s, now)
        elif self._throttle.waiting:
            groups += self._throttle.admit(commands, math.inf, now)
        else:
            groups.extend(commands)
        due: list[Group] = []
        if is_look:
            due = self._expiry.due(self._local.multiplexer, now, has_entries=bool(groups))
            groups.extend(due)
        if groups:
            if self.boot_id and self._local.multiplexer.sessions.leases.by_number:
                groups[:0] = self._expiry.anchor(self._local.multiplexer, now, self.boot_id)
            self._propose(groups, now)
        if due:
            self._expiry.proposed()

    def _sifted(self, group: Group, shortage: Shortage) -> Group:
        if group.kind != Kind.COMMANDS:
            return group
        return sift_late(group, shortage, self._local.multiplexer)

    def _in_order(self, group: Group) -> bool:
        """Whether a group may be proposed now: a session's commands go into the log in the order of
        their sequences.

        What comes early is dropped: links are in order and the sender routes everything again, so a
        gap means that something before it was lost on the way. What comes again while it is in this
        leader's log, and not applied, is dropped as well: a disk that is slow for a while would
        else get the same megabytes every second. Apply checks again on every server; this only
        keeps useless entries out of the log.
        """
        if group.kind != Kind.COMMANDS:
            return True
        session_id, first, _, _ = COMMANDS_HEADER.unpack_from(group.payload)
        expected = self._next_sequence.get(session_id, 0)
        if first != expected:
            # More may be applied than was proposed since the log has last refused some: what lay
            # behind those in the log already, and is in order now that they have come again.
            session = self._local.multiplexer.sessions.get(session_id)
            expected = max(expected, 1 if session is None else session.sequence + 1)
        end = first + group.count
        if first > expected or (end <= expected and self._is_under_way(session_id, end - 1)):
            self.counts.groups_dropped += 1
            return False
        self._next_sequence[session_id] = max(expected, end)
        return True

    def _is_under_way(self, session_id: int, sequence: int) -> bool:
        """Whether a command that was proposed in this term is still to be applied here."""
        session = self._local.multiplexer.sessions.get(session_id)
        return session is not None and session.sequence < sequence

    def _propose(self, groups: list[Group], now: float) -> None:
        limit = min(self.config.storage.batch_bytes_max, self.outstanding.batch_bytes)
        at, flags = 0, FLAG_UNSETTLED if self._is_unsettled(now) else 0
        while at < len(groups):
            size_bytes, count, end = len(groups[at].payload), groups[at].count, at + 1
            while end < len(groups) and count + groups[end].count <= BATCH_ENTRIES_MAX:
                grown_bytes = size_bytes + len(groups[end].payload)
                if grown_bytes > limit:
                    break
                size_bytes, count, end = grown_bytes, count + groups[end].count, end + 1
            batch = groups[at:end]
            try:
                shortage = self._space.admit_proposal(size_bytes, end - at, count, now)
                if shortage is not None:
                    batch = self._without_new_data(batch, shortage)
                self.raft.propose(batch, now, flags)
            except (Overloaded, StorageFull, Unavailable):
                self._refuse(groups[at:])
                return
            self.counts.batches_proposed += 1
            at = end

    def _refuse(self, groups: list[Group]) -> None:
        """Drop groups that the log cannot take now. The servers that sent them route them again.

        No server repeats a keep-alive, so each session's latest one stays for the next proposal.
        """
        self.counts.groups_dropped += len(groups)
        self._next_sequence.clear()
        for group in groups:
            if group.kind == Kind.KEEP_ALIVE:
                by_session = {one[0]: one for one in decode_keep_alive(group.payload)}
                self._keep_alives += by_session.values()

    def _without_new_data(self, groups: list[Group], shortage: Shortage) -> list[Group]:
        """Replace the commands that add data. Raises if the whole batch must be routed again."""
        has_commands = any(group.kind == Kind.COMMANDS for group in groups)
        if has_commands and self._space.cluster.awaits_successor:
            raise Unavailable("the leader's disk is low, and another member is about to lead")
        groups = [self._sifted(group, shortage) for group in groups]
        if not self._space.can_store(sum(len(group.payload) for group in groups), len(groups)):
            raise StorageFull(shortage.message())
        return groups

    def take_forwarded(self, sender: NodeId, groups: list[Group]) -> None:
        """Take groups of another member. Raises RemoteProtocolError, and takes none then."""
        check_forwarded(sender, groups)
        for group in groups:
            if group.kind == Kind.KEEP_ALIVE:
                self._keep_alives.extend(group.decoded)
                for session_id, *_ in group.decoded:
                    self.keep_alive(session_id)
            else:
                self._forwarded.append(group)
                self.forwarded_bytes += len(group.payload)

    def _take_all_forwarded(self) -> list[Group]:
        groups, self._forwarded, self.forwarded_bytes = self._forwarded, [], 0
        return groups
