"""What surrounds replication: limits, refusals, log time, learners, joint configurations."""

from __future__ import annotations

import pytest

from folkmoot.core.config import RaftConfig
from folkmoot.core.errors import NotLeader, Overloaded, RemoteProtocolError
from folkmoot.core.protocol.batch import Batch, Group, encode_batch
from folkmoot.core.raft import Append, AppendReply, Configuration, Role, TimeoutNow, VoteReply
from folkmoot.core.raft.messages import INTEGER_MAX
from folkmoot.core.raft.node import TERM_JUMP_MAX
from folkmoot.core.types import NodeId
from tests.support.raft.network import Network, command, voters
from tests.support.raft.single import Single, append, batches, in_office, to

# -- limits and refusals -----------------------------------------------------------------------


def test_a_proposal_to_a_follower_raises_not_leader() -> None:
    server = Single()
    with pytest.raises(NotLeader, match="no leader is known"):
        server.propose("x")
    server.step(2, append(1))
    with pytest.raises(NotLeader, match="node 2 does"):
        server.propose("x")


def test_proposals_are_refused_beyond_the_uncommitted_bytes() -> None:
    server = in_office(config=RaftConfig(uncommitted_bytes_max=1 << 16))
    for _ in range(63):
        server.propose("x" * 1000)
    with pytest.raises(Overloaded, match="uncommitted_bytes_max"):
        server.propose("x" * 1000)
    server.turn()
    server.acknowledge(2)
    server.acknowledge(3)
    server.propose("x")


@pytest.mark.parametrize(
    ("message", "why"),
    [
        (Append(5, 2, 1, 0, 1, batches((1, 1), after=3)), "batch from 4 after index 2"),
        (Append(5, 2, 3, 0, 1, batches((2, 1), after=2)), "batch of term 2 after term 3"),
        (Append(5, 2, 1, 0, 1, batches((6, 1), after=2)), "batch of term 6"),
        (Append(5, 2, 6, 0, 1, []), "prev_term 6 is above its term 5"),
        (Append(5, 1, 1, 0, 1, []), "inside a batch"),
        (
            Append(5, 2, 1, 0, 1, batches((1, 1), after=2, time=3)),
            "log time goes back from 4 to 3 at 3",
        ),
        (Append(5, 0, 0, 0, 1, batches((1, 1))), "batch boundaries"),
        (
            Append(5, 2, 1, 0, 1, [*batches((1, 1), after=2, time=9), *batches((1, 1), after=3)]),
            "log time goes back from 9 to 0",
        ),
    ],
)
def test_bug_b12_an_append_that_no_leader_sends_is_refused_and_changes_nothing(
    message: Append, why: str
) -> None:
    server = Single(log=batches((1, 2), time=4), term=3)
    before = server.raft.status()
    with pytest.raises(RemoteProtocolError, match=why):
        server.step(2, message)
    assert server.turn() == []
    assert server.raft.status() == before


@pytest.mark.parametrize(
    ("reply", "why"),
    [
        (AppendReply(1, 99, True, 1, 1, 1, 0, 0, False), "round 99, .* is ahead of the leader"),
        (AppendReply(1, 1, True, 1, 9, 9, 0, 0, False), "match index 9"),
        (AppendReply(1, 1, False, 0, 0, 0, 1, 0, False), "rejects index 0"),
        (AppendReply(1, 1, False, 1, 0, 0, 0, 0, False), "rejects index 0"),
    ],
)
def test_a_reply_that_no_follower_sends_is_refused(reply: AppendReply, why: str) -> None:
    server = in_office()
    with pytest.raises(RemoteProtocolError, match=why):
        server.step(2, reply)


def test_a_match_inside_a_batch_is_refused() -> None:
    server = in_office()
    server.propose("a", "b", "c")
    server.turn()
    with pytest.raises(RemoteProtocolError, match="inside a batch"):
        server.acknowledge(2, 3)


# -- log time ----------------------------------------------------------------------------------


def test_log_time_continues_from_the_last_entry_at_the_leaders_clock_rate() -> None:
    server = Single(log=batches((1, 1), time=70_000), term=1)
    server.lead()
    started = server.raft.log_time
    assert started == 70_000, "it stood still while nobody led"
    server.now += 1.25
    assert server.raft.leader_time(server.now) == 71_250
    assert server.propose("x").log_time == 71_250
    assert server.raft.log_time == 71_250


def test_log_time_never_falls_over_elections() -> None:
    network = Network(3, seed=3)
    times: list[int] = []
    for _ in range(4):
        leader = network.run_until_led()
        network.run(0.7)
        times.append(network.propose(leader, "x").log_time)
        network.settle()
        network.crash(leader)
        network.run(3.0)
        network.restart(leader)
    assert times == sorted(times)
    assert times[-1] < network.now * 1000


# -- learners and joint configurations ---------------------------------------------------------


def test_4_2_1_a_learner_receives_entries_but_does_not_help_to_commit_them() -> None:
    server = in_office(configuration=voters(1, 2, 3, learners=[4, 5]))
    server.propose("a")
    sent = server.turn()
    assert to(4, sent, Append)[0].batches
    server.acknowledge(4)
    server.acknowledge(5)
    assert server.raft.commit_index == 1
    server.acknowledge(2)
    assert server.raft.commit_index == 2


def test_4_3_a_joint_commit_needs_a_majority_of_both_halves() -> None:
    both = Configuration(
        voters=frozenset(map(NodeId, (1, 2, 3))), outgoing=frozenset(map(NodeId, (1, 4, 5)))
    )
    server = Single(configuration=both)
    server.lead()
    server.acknowledge(2)
    server.acknowledge(3)
    assert server.raft.commit_index == 0
    server.acknowledge(4)
    assert server.raft.commit_index == 1


def test_a_batch_is_the_same_bytes_on_every_disk() -> None:
    network = Network(3)
    leader = network.run_until_led()
    made: Batch = network.propose(leader, "one", "two")
    network.run(0.5)
    assert all(made in node.disk.batches for node in network.nodes.values())
    assert network[leader].role is Role.LEADER
    assert command("one").count == 1


def test_a_message_with_an_implausibly_high_term_is_refused() -> None:
    """Reproduces one vote's reply with the highest term there is: nobody could lead any more."""
    server = Single(term=3)
    server.time_out()
    for message in (
        VoteReply(INTEGER_MAX, 4, True, False),
        append(3 + TERM_JUMP_MAX + 1),
        TimeoutNow(INTEGER_MAX),
    ):
        with pytest.raises(RemoteProtocolError, match="implausibly far ahead"):
            server.step(2, message)
    assert server.raft.term == 3
    server.step(2, append(3 + TERM_JUMP_MAX))
    assert server.raft.term == 3 + TERM_JUMP_MAX


def test_only_a_reply_to_the_latest_campaign_can_raise_the_term() -> None:
    server = Single(term=3)
    server.step(2, VoteReply(9, 4, True, False))
    assert server.raft.term == 3
    server.time_out()
    server.step(2, VoteReply(9, 5, True, False))
    assert server.raft.term == 3
    server.step(2, VoteReply(9, 4, True, False))
    assert server.raft.term == 9


def test_a_leader_refuses_an_append_of_its_own_term() -> None:
    server = Single()
    server.lead()
    with pytest.raises(RemoteProtocolError, match="which node 1 leads"):
        server.step(2, append(server.raft.term))
    assert server.raft.role is Role.LEADER


def test_a_batch_that_could_not_be_applied_is_not_stored() -> None:
    (good,) = batches((1, 2))
    for kind, count in ((77, 2), (1, 3)):
        group = Group(kind, count, b"x")
        bad = encode_batch(1, 1, 0, [group])
        bad.last_index = 2
        with pytest.raises(RemoteProtocolError, match=r"^append: "):
            Single().step(2, append(1, holding=[bad]))
    server = Single()
    with pytest.raises(RemoteProtocolError, match="commit index 1 lies inside a batch"):
        server.step(2, append(1, holding=[good], commit=1))
    assert server.raft.last_index == 0


def test_a_reply_that_names_the_inside_of_a_batch_is_refused() -> None:
    """The leader would go on from there, where no batch begins."""
    server = Single(term=1, log=batches((1, 3)))
    server.lead()
    reply = AppendReply(server.raft.term, server.newest_round, True, 2, 0, 3, 0, 0, False)
    with pytest.raises(RemoteProtocolError, match="index 2 lies inside a batch"):
        server.step(2, reply)
