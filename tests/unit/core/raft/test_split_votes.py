"""Servers that time out together agree on one candidate."""

import pytest

from folkmoot.core.raft import Role, VoteReply, VoteRequest
from tests.support.raft.network import Network
from tests.support.raft.single import Single, append, batches

T = 0.5


def pre_vote(term, last_index=0, last_term=0):
    return VoteRequest(term, last_index, last_term, True, False)


@pytest.mark.parametrize("apart_s", [0.0, 0.03, 0.09])
@pytest.mark.parametrize("count", [3, 5])
def test_simultaneous_timeouts_elect_a_leader_in_one_term(count, apart_s):
    network = Network(count)
    network.elect(1)
    term = network[1].term
    network.crash(1)
    network.now += T
    network.latency = lambda sender, receiver: 0.06
    for position, node_id in enumerate(range(count, 1, -1)):
        network.nodes[node_id].disk.delay_s = 0.2
        network[node_id]._election._deadline = network.now + position * apart_s
    leader = network.run_until_led(0.9)
    assert network[leader].term == term + 1
    assert {network[one].state.voted_for for one in range(2, count + 1)} == {leader}


@pytest.mark.parametrize(
    ("sender", "last_index", "role"),
    [(1, 2, Role.FOLLOWER), (3, 2, Role.PRE_CANDIDATE), (3, 3, Role.FOLLOWER)],
)
def test_a_pre_candidate_withdraws_for_a_longer_log_or_a_lower_id(sender, last_index, role):
    server = Single(node_id=2, term=1, log=batches((1, 2)))
    server.time_out()
    assert server.ask(sender, pre_vote(2, last_index, 1), VoteReply).granted
    assert server.raft.role is role


def test_a_refused_pre_vote_postpones_nothing():
    server = Single(term=1, log=batches((1, 2)))
    server.now += T
    deadline = server.raft.deadline()
    assert not server.ask(2, pre_vote(2), VoteReply).granted
    assert server.raft.deadline() == deadline


def test_a_sender_that_never_wins_postpones_a_campaign_once_per_lost_leader():
    server = Single(term=1)
    for _ in range(2):
        server.step(3, append(1, (0, 0)))
        server.now += T
        assert server.ask(2, pre_vote(2), VoteReply).granted
        deadline = server.raft.deadline()
        assert deadline >= server.now + T
        server.now += T / 2
        assert server.ask(2, pre_vote(2), VoteReply).granted
        assert server.raft.deadline() == deadline
