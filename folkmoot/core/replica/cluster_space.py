"""Collects the members' disk space reports, and decides whether the cluster is short of space.

Pure: no I/O, no clock, no randomness.

Every member reports its measurements to all others, so a new leader already has them. When the
leader announces a shortage, every server rejects commands that add data. Reports and announcements
expire, so a lost frame may briefly let such commands through, but cannot block them indefinitely.

A member with a full disk uses its last free space only during an announced shortage. The leader
therefore answers each report of a full disk with the current announcement, which replaces a lost
announcement within a round trip.

A leader whose own disk is low transfers leadership if a majority of the members has space. Until
then it delays commands instead of rejecting them, because its successor will accept them.
"""

from __future__ import annotations

import math
from collections import deque

from folkmoot.core.budget.disk import DiskBudget
from folkmoot.core.budget.majority import better_leaders, limiting_report, refusal
from folkmoot.core.budget.memory import MemoryBudget
from folkmoot.core.protocol.space_shortage import Shortage, SpaceReport, Supply
from folkmoot.core.raft import Role
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.member_frames import encode_shortage, encode_space
from folkmoot.core.replica.ports import Post
from folkmoot.core.types import NodeId

MEASURE_S = 1.0
"""The interval between measurements of free space. Heavy writing triggers additional ones."""
REPORT_TTL_S = 5 * MEASURE_S
SUCCESSOR_WAIT_S = 3 * MEASURE_S
"""How long a leader with a low disk delays commands while it tries to transfer leadership. This
allows for new reports to arrive and for the transfer itself.
"""
ROUTINE_REPORTS_MAX = 32
"""The limit on disk space reports per MEASURE_S, beyond which those that show no shortage and
little change are skipped. With a small disk reserve, every append triggers a measurement, and would
otherwise send a report.
"""
_ROUTINE_CHANGE = 1 / 8
"""A disk space report is routine if `allowance_bytes` changed by less than this fraction since the
last report sent, and neither report shows a shortage.
"""
_UNLIMITED_BYTES = 1 << 62
"""The free space that is assumed for a member without a recent disk space report."""


class ClusterSpace:
    """This server's view of the members' free space, and of shortages that the leader announces.

    - An announcement is valid for REPORT_TTL_S, and only while its sender leads in the same term.
    """

    def __init__(
        self, local: LocalMember, disk: DiskBudget, memory: MemoryBudget, post: Post
    ) -> None:
        self._member = local
        self._disk = disk
        self._memory = memory
        self._post = post
        self.own_shortage: Shortage | None = None
        """The cluster's shortage of disk space or memory as computed by this server, or None. It is
        enforced only while this server is the leader.
        """
        self.awaits_successor = False
        """Whether this leader delays commands, because it expects to transfer leadership."""
        self._successor_deadline = math.inf
        self.allowance_bytes = 0
        """How many more bytes of log this server may accept, or propose if it leads."""
        self._limit = self._own_report
        self._reported = self._own_report
        self._reported_at = deque([-math.inf] * ROUTINE_REPORTS_MAX, ROUTINE_REPORTS_MAX)
        """When the latest reports were sent, oldest first."""
        self._listeners: set[NodeId] = set()
        """The connected members whose release understands disk space reports (SPACE frames)."""
        self._reports: dict[NodeId, tuple[SpaceReport, float]] = {}
        """Each member's last disk space report, and when it arrived."""
        self._low_since = math.inf
        self._commit_marks = [(-math.inf, 0)] * 2
        """The last two (time, commit index) samples, taken at most once per MEASURE_S. A follower
        that has not reached the older index counts as lagging.
        """
        self._announced: tuple[int, Shortage | None] = (0, None)
        self._heard: tuple[NodeId | None, int, Shortage | None] = (None, 0, None)
        """The sender, Raft term and content of the last shortage announcement received."""
        self._heard_until = -math.inf

    # -- inputs ----------------------------------------------------------------------------------

    def peer_up(self, node_id: NodeId) -> None:
        """Start sending disk space reports over a new link to a member."""
        self.peer_down(node_id)
        self._listeners.add(node_id)

    def peer_down(self, node_id: NodeId) -> None:
        """Forget a disconnected member's free space, and stop sending it disk space reports."""
        self._listeners.discard(node_id)
        self._reports.pop(node_id, None)

    def heard_report(self, report: SpaceReport, now: float) -> None:
        """Record another member's disk space report.

        If that member's disk is full, a leader replies with the cluster's current shortage, in case
        the member has missed the announcement.
        """
        self._reports[report.node_id] = report, now
        if report.is_full and self._member.raft.role is Role.LEADER:
            self._send_shortage(report.node_id)

    def heard_shortage(
        self, sender: NodeId, term: int, shortage: Shortage | None, now: float
    ) -> None:
        """Record a leader's announcement that the cluster is, or is no longer, short of space.

        The announcement is ignored if one from a later Raft term has already arrived.
        """
        if term >= self._heard[1]:
            self._heard, self._heard_until = (sender, term, shortage), now + REPORT_TTL_S

    def measured(self, now: float) -> None:
        """Send this server's new disk measurement to the other members, and call `update`.

        A measurement that shows no shortage and little change is not sent if ROUTINE_REPORTS_MAX
        reports were already sent within MEASURE_S.
        """
        self._low_since = math.inf if self._disk.shortage is None else min(self._low_since, now)
        report = self._own_report
        if now >= self._reported_at[0] + MEASURE_S or not _is_routine(self._reported, report):
            self._send_report(report, now)
        self.update(now)

    def _send_report(self, report: SpaceReport, now: float) -> None:
        self._reported = report
        self._reported_at.append(now)
        members = self._member.raft.configuration.members
        for node_id in sorted(self._listeners & members.keys()):
            self._post(node_id, encode_space(report))
        # Reset the recorded term, so that a leader's `_announce` repeats an ongoing shortage before
        # the followers' copies of the announcement expire.
        self._announced = 0, self._announced[1]

    # -- the leader's decision -------------------------------------------------------------------

    @property
    def is_any_low(self) -> bool:
        """Whether this server knows of a shortage on any member.

        If so, the cluster's shortage can change without a new measurement, as members become
        reachable or unreachable.
        """
        if self.own_shortage is not None:
            return True
        return any(report.shortage is not None for report, _ in self._reports.values())

    def update(self, now: float) -> None:
        """Recompute whether the cluster is short of space, and how much more log it can store.

        A leader also tells Raft which followers have full disks, and announces any change in the
        shortage to the other members.
        """
        local, raft = self._member, self._member.raft
        if now >= self._commit_marks[1][0] + MEASURE_S:
            self._commit_marks = [self._commit_marks[1], (now, raft.commit_index)]
        matches = raft.reachable_matches(now)
        reports = {
            one: self._report(one, now) or SpaceReport(one, _UNLIMITED_BYTES, _UNLIMITED_BYTES)
            for one in (local.node_id, *matches)
        }
        lagging = {one for one, match in matches.items() if match < self._commit_marks[0][1]}
        limit = limiting_report(local.node_id, reports, lagging, raft.configuration.quorums)
        self._limit, self.own_shortage = limit, limit.shortage or self._memory.shortage
        in_flight_bytes = 0 if limit.node_id == local.node_id else raft.uncommitted_bytes
        self.allowance_bytes = min(
            self._disk.allowance_bytes, limit.allowance_bytes - in_flight_bytes
        )
        self._update_successor(now)
        if raft.role is Role.LEADER:
            # A full follower that is needed for a quorum stores whatever it is sent. Raft must not
            # send it a large backlog of writes, which would use up the space that it needs to
            # recover.
            full = {one for one in matches if reports[one].is_full}
            raft.set_full_followers(full, local.config.storage.segment_bytes // 2)
            self._announce(raft.term)

    def _update_successor(self, now: float) -> None:
        if self._member.raft.role is not Role.LEADER or self._disk.shortage is None:
            self.awaits_successor, self._successor_deadline = False, math.inf
            return
        self._successor_deadline = min(self._successor_deadline, now + SUCCESSOR_WAIT_S)
        with_space = [one for one in self._reachable_reports(now) if one.shortage is None]
        successors = self._with_more_space(self._own_report, with_space)
        self.awaits_successor = bool(successors) and now < self._successor_deadline

    @property
    def _enforced_shortage(self) -> Shortage | None:
        return None if self.awaits_successor else self.own_shortage

    def _announce(self, term: int) -> None:
        shortage, before = self._enforced_shortage, self._announced
        self._announced = term, shortage
        if before == self._announced or (shortage is None and before[1] is None):
            return
        for node_id in sorted(self._member.raft.configuration.members):
            if node_id != self._member.node_id:
                self._send_shortage(node_id)

    def _send_shortage(self, node_id: NodeId) -> None:
        self._post(node_id, encode_shortage(self._member.raft.term, self._enforced_shortage))

    def shortage_for(self, size_bytes: int) -> Shortage | None:
        """Return the shortage that prevents the leader from adding `size_bytes` of data, if any."""
        if self.own_shortage is not None or size_bytes <= self.allowance_bytes:
            return self.own_shortage
        limit = self._own_report if size_bytes > self._disk.allowance_bytes else self._limit
        return refusal(limit, size_bytes - self.allowance_bytes)

    # -- queries ---------------------------------------------------------------------------------

    def shortage(self, now: float) -> Shortage | None:
        """Return the cluster's shortage of disk space or memory, or None if there is none.

        During a shortage, only commands that free space are accepted. A follower relies on its
        current leader's last announcement, until that expires.
        """
        state = self._member.raft.state
        if state.role is Role.LEADER:
            return None if self.own_shortage is None else self._enforced_shortage
        sender, term, shortage = self._heard
        is_current = now < self._heard_until and sender == state.leader and term == state.term
        return shortage if is_current else None

    def is_short_of_disk(self, now: float) -> bool:
        """Return whether the cluster is short of disk space. A memory shortage does not count."""
        shortage = self.shortage(now)
        return shortage is not None and shortage.supply is Supply.DISK

    def better_leaders(self, node_id: NodeId, now: float) -> set[NodeId]:
        """If the disk of `node_id` is low, return the members that should lead in its place."""
        report, local = self._report(node_id, now), self._member
        if report is None or report.shortage is None:
            return set()
        # If this server's own disk is the low one, ignore reports from before it became low. Other
        # members may share that disk, so their older reports could overstate their free space.
        since = self._low_since if node_id == local.node_id else -math.inf
        return self._with_more_space(
            report, [self._own_report, *self._reachable_reports(now, since)]
        )

    def _reachable_reports(self, now: float, since: float = -math.inf) -> list[SpaceReport]:
        """Return the reports of reachable followers that arrived after `since`."""
        return [
            report
            for one in self._member.raft.reachable_matches(now)
            if (report := self._report(one, now)) is not None and self._reports[one][1] > since
        ]

    def _with_more_space(self, report: SpaceReport, candidates: list[SpaceReport]) -> set[NodeId]:
        local, others = self._member, {one.node_id: one for one in candidates}
        margin_bytes = 2 * local.config.storage.segment_bytes
        return better_leaders(report, others, local.raft.configuration.quorums, margin_bytes)

    @property
    def _own_report(self) -> SpaceReport:
        disk = self._disk
        return SpaceReport(
            self._member.node_id, disk.allowance_bytes, disk.free_bytes or 0, disk.shortage
        )

    def _report(self, node_id: NodeId, now: float) -> SpaceReport | None:
        if node_id == self._member.node_id:
            return self._own_report
        report, heard_at = self._reports.get(node_id, (None, -math.inf))
        return report if now < heard_at + REPORT_TTL_S else None


def _is_routine(before: SpaceReport, report: SpaceReport) -> bool:
    is_low = before.shortage is not None or report.shortage is not None
    change_bytes = abs(report.allowance_bytes - before.allowance_bytes)
    return not is_low and change_bytes < _ROUTINE_CHANGE * before.allowance_bytes
