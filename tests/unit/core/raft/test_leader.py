"""A leader's bookkeeping at its edges: limits, timers, transfers and changes of members."""

from __future__ import annotations

import math

import attrs
import pytest

from folkmoot.core.config import RaftConfig
from folkmoot.core.errors import NotAMember, Overloaded, RemoteProtocolError, Unavailable
from folkmoot.core.raft import Append, AppendReply
from folkmoot.core.raft.state import TimeOrigin
from folkmoot.core.raft.trace import MessageIgnored, ProgressChanged, TransferChanged
from folkmoot.core.types import NodeId
from tests.support.raft.network import voters
from tests.support.raft.single import Single, batches, to

THIRD = NodeId(3)


def leading(config: RaftConfig | None = None) -> Single:
    """Elected at a whole second, so that sums of times are exact."""
    core = Single(config=config)
    core.now = 16.0
    core.lead_in_office()
    return core


def wait_with_quorum(core: Single, quarters: int) -> None:
    """Let quarters of a second pass, in which only member 2 answers."""
    for _ in range(quarters):
        core.wait(0.25)
        core.acknowledge(2)


def test_a_new_leader_logs_its_id_and_schedules_a_heartbeat() -> None:
    core = Single()
    (first,) = to(2, core.lead(), Append)
    assert first.batches[0].groups[0].payload == (1).to_bytes(8) + bytes(8)
    assert core.raft.deadline() == core.now + core.config.heartbeat_s


def test_uncommitted_bytes_are_counted_exactly() -> None:
    core = leading(RaftConfig(uncommitted_bytes_max=1 << 16))
    assert core.raft.status()["uncommitted_bytes"] == 0
    overhead_bytes = len(core.propose("").data)
    core.propose("x" * ((1 << 16) - 2 * overhead_bytes))
    with pytest.raises(Overloaded, match="65536 bytes"):
        core.propose()


def test_the_status_says_for_how_long_a_follower_has_been_silent() -> None:
    core = leading()
    core.wait(0.0123)
    progress = core.raft.status()["progress"][2]
    assert (progress["silent_s"], progress["is_heard"]) == (0.012, True)


def test_pipelining_stops_after_exactly_one_silent_election_timeout() -> None:
    core = leading()
    wait_with_quorum(core, 2)
    assert core.raft.status()["progress"][3]["state"] == "probe"


def test_only_a_follower_behind_the_log_needs_the_snapshot() -> None:
    core = leading()
    wait_with_quorum(core, 2)
    core.propose()
    core.turn()
    core.acknowledge(2)
    core.compact(2)
    assert [n for n in range(1, 5) if core.raft.needs_snapshot(NodeId(n))] == [3]
    assert core.trace[-1] == ProgressChanged(THIRD, "snapshot", 1, 2)
    assert not Single().raft.needs_snapshot(THIRD)


def test_a_follower_that_later_reports_a_shorter_log_is_refused() -> None:
    core = leading()
    core.propose()
    wait_with_quorum(core, 1)
    core.acknowledge(2, 1)  # overtaken by the reply that said 2
    core.wait(0.25)
    with pytest.raises(NotAMember, match="ends at entry 1, and it had acknowledged 2"):
        core.acknowledge(2, 1)


def test_a_match_inside_the_first_batch_of_the_log_is_refused() -> None:
    core = Single(term=1, start=(4, 1), log=batches((1, 3), after=4))
    core.lead()
    with pytest.raises(RemoteProtocolError, match="index 5 lies inside"):
        core.acknowledge(2, 5)


def test_a_reply_from_a_non_member_is_traced_as_ignored() -> None:
    core = leading()
    core.acknowledge(9)
    assert core.trace[-1] == MessageIgnored(NodeId(9), "AppendReply", "not of this membership")


@pytest.mark.parametrize("count", [1, 5])
def test_batches_from_storage_fill_only_the_rest_of_the_window(count: int) -> None:
    log = batches(*[(1, 1)] * 9)
    core = Single(term=1, log=log, committed=9, config=RaftConfig(window_batches=3))
    core.raft.log.limit_cache(0)
    core.lead()
    core.step(2, AppendReply(2, core.newest_round, True, 1, 1, 1, 0, 0, False))
    for read in (log[1:2], log[2 : 2 + count]):
        core.raft.log_read(NodeId(2), read)
        core.turn()
    assert core.raft.status()["progress"][2]["inflight_batches"] == min(1 + count, 3)


def test_each_transfer_is_traced_once_despite_repeated_timeout_now() -> None:
    core = leading()
    assert core.raft.transferred_at == -math.inf
    for _ in range(2):
        core.raft.transfer_leadership(THIRD, core.now)
        assert core.raft.transferred_at == core.now
        wait_with_quorum(core, 2)
    stages = [event.stage for event in core.trace if isinstance(event, TransferChanged)]
    assert stages == ["started", "told", "given up"] * 2


def test_a_transfer_never_chooses_an_unresponsive_voter() -> None:
    core = leading()
    with pytest.raises(Unavailable, match="no other voter"):
        core.raft.transfer_leadership(None, core.now + core.config.election_timeout_s)


def test_no_change_of_members_begins_during_a_transfer() -> None:
    core = leading()
    core.raft.transfer_leadership(THIRD, core.now)
    with pytest.raises(Unavailable, match="being transferred"):
        core.raft.change_members(voters(1, 2), 0, core.now)


def test_a_joint_configuration_is_not_left_before_it_is_committed() -> None:
    """§4.3: else the old voters and the new ones could each decide alone."""
    core = leading()
    core.raft.change_members(voters(1, 2), 0, core.now)
    core.wait(0.25)
    assert core.raft.configuration.is_joint


def test_a_membership_change_pauses_during_a_transfer_and_then_resumes() -> None:
    core = leading()
    core.raft.change_members(voters(1, 2), 0, core.now)
    core.raft.transfer_leadership(NodeId(2), core.now)
    wait_with_quorum(core, 1)
    assert core.raft.configuration.index == core.raft.commit_index == 2
    core.wait(0.25)
    assert core.raft.configuration == attrs.evolve(voters(1, 2), index=3, last_id=3)


def test_a_membership_change_keeps_the_progress_of_remaining_followers() -> None:
    core = leading()
    core.raft.change_members(voters(1, 2, 3, learners=[4]), 0, core.now)
    assert core.raft.status()["progress"][2]["match_index"] == 1


def test_a_removed_member_is_sent_the_log_for_two_election_timeouts() -> None:
    core = leading()
    core.raft.change_members(voters(1, 2), 0, core.now)
    core.turn()
    core.acknowledge(2)
    wait_with_quorum(core, 3)
    assert to(3, core.wait(0.125), Append)
    assert not to(3, core.wait(0.125), Append)


def test_only_a_leader_reports_matches_and_uncommitted_bytes() -> None:
    core, follower = leading(), Single().raft
    size_bytes = len(core.propose().data)
    assert core.raft.uncommitted_bytes == size_bytes
    assert core.raft.reachable_matches(core.now) == {2: 1, 3: 1}
    assert (follower.uncommitted_bytes, follower.reachable_matches(core.now)) == (0, {})


@pytest.mark.parametrize(("backlog_bytes", "appends"), [(1000, 1), (1, 0)])
def test_appends_to_a_full_follower_are_limited_until_it_has_space(
    backlog_bytes: int, appends: int
) -> None:
    core, sent = leading(), []
    for _ in range(3):
        core.propose()
        core.raft.set_full_followers({THIRD}, backlog_bytes)
        sent += core.turn()
    assert [len(to(peer, sent, Append)) for peer in (2, 3)] == [3, appends]
    core.raft.set_full_followers(set(), backlog_bytes)
    (rest,) = to(3, core.turn(), Append)
    assert len(rest.batches) == 3 - appends


def test_a_new_leader_continues_log_time_from_its_time_origin() -> None:
    core = Single(term=1, log=batches((1, 1), time=500))
    core.now, core.raft.state.time_origin = 16.0, TimeOrigin(term=1, clock_s=12.0)
    core.lead()
    assert core.raft.log_time == 4000


def test_a_new_leader_counts_only_its_first_entry_as_uncommitted() -> None:
    core = Single()
    (first,) = to(2, core.lead(), Append)
    assert core.raft.uncommitted_bytes == len(first.batches[0].data)
