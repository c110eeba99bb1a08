"""Invariants of Raft nodes and their messages. Section numbers refer to the Raft dissertation."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import combinations, pairwise
from typing import TYPE_CHECKING

from folkmoot.core.protocol.batch import Batch
from folkmoot.core.raft import AppendReply, HardState, Message, Raft, Role, VoteReply, VoteRequest
from folkmoot.core.raft.membership import Configuration, from_batch
from folkmoot.core.raft.quorum import majority
from folkmoot.core.types import NodeId
from tests.support.raft.disk import Disk

if TYPE_CHECKING:
    from tests.support.raft.network import Network, Node


def check_spoken(node: Node, peer: NodeId, message: Message) -> None:
    """Check that the term, vote and entries that a message reveals are durable (§3.8)."""
    disk = node.disk
    if isinstance(message, VoteRequest) and message.pre:
        assert message.term == disk.hard_state.term + 1, (node.node_id, message)
    elif isinstance(message, VoteReply):
        assert message.term <= disk.hard_state.term, (node.node_id, message)
        if message.granted and not message.pre:
            state = disk.hard_state
            assert state.term > message.election_term or state == HardState(
                message.election_term, peer
            ), (node.node_id, message, state)
    else:
        assert message.term <= disk.hard_state.term, (node.node_id, message)
    if isinstance(message, VoteRequest) and not message.pre:
        assert disk.hard_state.term > message.term or disk.hard_state == HardState(
            message.term, node.node_id
        ), (node.node_id, message)
    if isinstance(message, AppendReply) and message.success:
        assert message.match_index <= disk.last_index, (node.node_id, message, disk.last_index)
        check_same_on_disk(node, message.match_index)


def check_same_on_disk(node: Node, index: int) -> None:
    """Check that Raft's log and the disk agree on the term at `index`, unless it was trimmed."""
    log, disk = node.raft.log, node.disk
    if index >= max(log.start_index, disk.start.index):
        assert disk.term_at(index) == log.term_at(index), (node.node_id, index, disk.start)


def check_node(network: Network, node: Node) -> None:
    """Check election safety, leader completeness and the overlap of quorums (§3.2, §4.3).

    Also check that the node treats as durable, and applies, only entries that its disk has.
    """
    raft = node.raft
    if raft.role is Role.LEADER:
        if raft.term not in network.leaders:
            network.leaders[raft.term] = int(node.node_id)
            for index, (term, _) in network.committed.items():
                assert index <= raft.last_index, (index, raft.status())
                if index >= raft.log.start_index:
                    assert raft.log.term_at(index) == term, (index, term, raft.status())
        assert network.leaders[raft.term] == node.node_id, (raft.term, node.node_id)
        check_members(raft, network.successions)
    assert node.applied_index <= min(raft.commit_index, raft.durable_index)
    if node.is_up:
        assert raft.durable_index <= node.disk.last_index, (node.node_id, raft.status())
        check_same_on_disk(node, raft.durable_index)
        assert node.disk.start.index <= node.disk.snapshot.point.index <= raft.commit_index


def check_members(raft: Raft, seen: set[object]) -> None:
    """Check that consecutive configurations have no disjoint quorums (§4.3).

    `seen` caches the pairs that have already been checked.
    """
    in_log, base = [*map(from_batch, raft.log.configuration_batches)], raft.state.base
    # After a restart, `base` comes from the snapshot, and the log may hold older configurations.
    chain = [base, *in_log] if not in_log or base.index < in_log[0].index else in_log
    for before, after in pairwise(chain):
        pair = (before.index, before.quorums, after.index, after.quorums)
        if before.voters and pair not in seen:
            seen.add(pair)
            assert not can_decide_apart(before, after), (before, after)


def can_decide_apart(before: Configuration, after: Configuration) -> bool:
    """Return whether a quorum of `before` and a quorum of `after` can be disjoint."""
    everyone = before.voters | before.outgoing | after.voters | after.outgoing
    return any(
        _decides(frozenset(some), before) and _decides(everyone - frozenset(some), after)
        for count in range(1, len(everyone))
        for some in combinations(sorted(everyone), count)
    )


def _decides(servers: frozenset[NodeId], configuration: Configuration) -> bool:
    return all(len(one & servers) >= majority(len(one)) for one in configuration.quorums)


def check_logs(disks: Sequence[Disk]) -> None:
    """§3.5, log matching: equal term at an index means equal logs up to there."""
    logs = [{batch.first_index: batch for batch in disk.batches} for disk in disks]
    for a in logs:
        for b in logs:
            _check_pair(a, b)


def _check_pair(a: dict[int, Batch], b: dict[int, Batch]) -> None:
    same = [i for i in a.keys() & b.keys() if a[i].term == b[i].term]
    # Compare only the range that neither log has trimmed.
    first = max(min(a, default=0), min(b, default=0))
    for i in (a.keys() | b.keys()) if same else ():
        if first <= i <= max(same):
            assert i in a and i in b, (i, sorted(a), sorted(b))  # noqa: PT018
            assert a[i].data == b[i].data, (a[i], b[i])
