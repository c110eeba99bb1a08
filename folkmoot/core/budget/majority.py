"""Finds the disk that limits a cluster, among the leader and the majority with the most space.

Pure: no I/O, no clock, no randomness.

Writes need a majority, so one small or full disk does not stop them. They stop once every majority
that the leader can reach includes a member whose disk is low.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set

from folkmoot.core.protocol.space_shortage import Shortage, SpaceReport
from folkmoot.core.types import NodeId

Quorums = Sequence[Set[NodeId]]
"""The voter sets, each of which needs a majority."""


def _space_rank(report: SpaceReport) -> tuple[bool, int]:
    return report.shortage is None, report.allowance_bytes


def limiting_report(
    leader: NodeId, reports: Mapping[NodeId, SpaceReport], lagging: Set[NodeId], quorums: Quorums
) -> SpaceReport:
    """Return the disk space report of the member that limits what the leader may propose.

    This is the member with the least space among those needed to commit: the leader, and enough of
    the voters with the most space to make up a majority.

    `reports` are those of the leader and the members that it reaches. Members in `lagging` cannot
    help to commit, however much space they have, so they are counted last.
    """
    needed = [reports[leader]]
    for voters in quorums:
        others = sorted(
            (one for one in sorted(voters) if one != leader and one in reports),
            key=lambda one: (one not in lagging, _space_rank(reports[one])),
            reverse=True,
        )
        count = len(voters) // 2 + 1 - (leader in voters)
        needed += [reports[one] for one in others[:count]]
    return min(needed, key=_space_rank)


def refusal(report: SpaceReport, excess_bytes: int) -> Shortage:
    """Return the `Shortage` for a batch that is `excess_bytes` too large for a member's disk.

    The excess counts twice, because a compaction may have to copy the batch.
    """
    return Shortage(report.node_id, report.free_bytes, report.free_bytes + 2 * excess_bytes)


def better_leaders(
    leader: SpaceReport, others: Mapping[NodeId, SpaceReport], quorums: Quorums, margin_bytes: int
) -> set[NodeId]:
    """Return the members to which a leader with a low disk should transfer leadership.

    A leader stores every entry, so its disk limits the cluster. A transfer helps only if a majority
    has clearly more space. The margin keeps members with equal disks from passing the role around.
    """
    if leader.shortage is None:
        return set()
    least_bytes = leader.allowance_bytes + margin_bytes
    roomier = {one for one, report in others.items() if report.allowance_bytes > least_bytes}
    is_majority = all(2 * len(roomier & voters) > len(voters) for voters in quorums)
    return roomier if is_majority else set()
