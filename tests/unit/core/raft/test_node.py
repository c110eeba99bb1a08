"""What a driver can rely on in any role: time, the beginning, memory, the last lines of defence."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

import pytest

from folkmoot.core.config import RaftConfig
from folkmoot.core.errors import NotLeader
from folkmoot.core.raft import Configuration, Raft, Role, VoteReply
from folkmoot.core.raft.messages import TimeoutNow
from folkmoot.core.raft.trace import Committed, MessageIgnored
from folkmoot.core.types import NodeId
from tests.support.raft.network import voters
from tests.support.raft.single import Single, append, batches

INPUTS: dict[str, Callable[[Raft, float], object]] = {
    "propose": lambda raft, now: raft.propose([], now),
    "change_members": lambda raft, now: raft.change_members(voters(1), 0, now),
    "durable": lambda raft, now: raft.durable(1, now),
    "read_index": lambda raft, now: raft.read_index(1, now),
    "compact": lambda raft, now: raft.compact(0, now),
    "install": lambda raft, now: raft.install(5, 1, 0, voters(1, 2, 3), now),
    "transfer_leadership": lambda raft, now: raft.transfer_leadership(None, now),
}


@pytest.mark.parametrize("name", INPUTS)
@pytest.mark.parametrize("now", [9.0, 11.0])
def test_each_input_moves_time_forward_and_never_back(name: str, now: float) -> None:
    core = Single()
    core.step(2, append(1))
    with suppress(NotLeader):
        INPUTS[name](core.raft, now)
    assert core.raft.state.now == max(core.now, now)


@pytest.mark.parametrize(("node_id", "heartbeats"), [(1, 0.5), (2, 1.5)])
def test_first_members_campaign_soon_after_the_founding(node_id: int, heartbeats: float) -> None:
    for seed in range(10):
        raft = Single(node_id=node_id, configuration=Configuration(), seed=seed).raft
        raft.begin(voters(1, 2, 3), 20.0)
        assert 20.0 < raft.deadline() < 20.0 + heartbeats * RaftConfig().heartbeat_s


def test_a_vote_reply_without_a_campaign_raises_no_term() -> None:
    core = Single()
    core.step(2, VoteReply(5, 1, False, True))
    assert core.raft.term == 0


@pytest.mark.parametrize(("sender", "term"), [(2, 1), (3, 2)])
def test_only_the_leader_of_this_term_can_hand_over(sender: int, term: int) -> None:
    core = Single()
    core.step(2, append(2))
    core.step(sender, TimeoutNow(term))
    assert core.role() is Role.FOLLOWER
    assert isinstance(core.trace[-1], MessageIgnored)
    core.step(2, TimeoutNow(2))
    assert core.raft.transferred_at == core.now


def test_applied_batches_leave_memory_at_the_configured_limit() -> None:
    log, config = batches(*[(1, 1)] * 200), RaftConfig(cache_bytes=4096)
    core = Single(term=1, log=log, committed=50, config=config)
    core.raft.step(NodeId(2), append(1, (200, 1), (1, 1), commit=60), core.now)
    assert (core.raft.log.get(50), core.raft.log.get(51)) == (None, log[50])
    core.turn()
    core.step(2, append(1, (201, 1), (1, 1)))
    assert (core.raft.log.get(60), core.raft.log.get(61)) == (None, log[60])


def test_commits_are_not_traced_by_default() -> None:
    core = Single()
    core.step(2, append(1, (0, 0), (1, 1), commit=1))
    assert Committed(1) not in core.trace


def test_the_commit_index_limits_applying_truncating_and_installing() -> None:
    raft = Single(term=2, log=batches((1, 1), (1, 1)), committed=1).raft
    assert raft.has_entry(1, term=2)
    with pytest.raises(AssertionError, match="applied 2"):
        raft.applied(2)
    with pytest.raises(AssertionError, match="would lose committed entries"):
        raft.state.truncate_after(0)


def test_a_server_campaigns_only_while_it_has_log_space() -> None:
    core = Single(term=1)
    for has_log_space, role in ((False, Role.FOLLOWER), (True, Role.PRE_CANDIDATE)):
        core.raft.set_may_lead(has_log_space)
        core.wait(5.0)
        assert core.role() is role


@pytest.mark.parametrize(("term", "is_restarted"), [(1, False), (2, True)])
def test_a_sync_restarts_the_election_timer_only_for_a_new_term(
    term: int, is_restarted: bool
) -> None:
    core = Single(term=1)
    core.disk_is_held = True
    core.step(2, append(term, (0, 0), (term, 1)))
    core.now += 5.0
    core.durable()
    assert (core.raft.deadline() > core.now) is is_restarted
