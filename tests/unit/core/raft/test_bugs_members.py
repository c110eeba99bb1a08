"""Changes of members: what went wrong elsewhere, and what the dissertation asks for (§4)."""

from __future__ import annotations

from contextlib import suppress

import pytest

from folkmoot.core.errors import ConditionFailed, Unavailable, UsageError
from folkmoot.core.raft import Append, Configuration, Role
from folkmoot.core.types import NodeId
from tests.support.raft.network import Network, voters
from tests.support.raft.single import Single, in_office, to


def led(count: int, *spares: int) -> Network:
    """A cluster that server 1 leads, with an entry of its term committed."""
    network = Network(count, spares=spares)
    network.elect(1)
    return network


# -- growing, shrinking, replacing -----------------------------------------------------------------


def test_a_cluster_can_grow_from_one_voter_to_three_and_replace_them_all() -> None:
    network = led(1, 2, 3, 4, 5, 6)
    network.propose(1, "a")
    for target in (voters(1, 2, 3), voters(4, 5, 6)):
        leader = network.run_until_led()
        network.change_members(leader, target)
        network.run(3.0)
        leader = network.run_until_led()
        assert network[leader].configuration.voters == target.voters
        assert not network[leader].configuration.is_joint
        assert set(network[leader].configuration.members) == target.voters
        network.propose(leader, f"led by {leader}")
        network.run(1.0)
    assert all(network.nodes[i].applied == network.nodes[4].applied for i in (5, 6))
    assert network.nodes[4].applied[0] == "a"
    assert network.leader in (4, 5, 6)


def test_a_voter_becomes_a_learner_when_the_change_is_over() -> None:
    network = led(3, 4)
    batch = network.change_members(1, voters(1, 2, 4, learners=[3]))
    joint = network[1].configuration_at(batch.last_index)
    assert joint.demoted == {3}
    assert not joint.learners
    assert joint.outgoing == {1, 2, 3}
    network.settle()
    present = network[1].configuration
    assert present.voters == {1, 2, 4}
    assert present.learners == {3}
    assert not present.is_joint


def test_learners_and_addresses_change_in_one_entry() -> None:
    network = led(3, 4)
    batch = network.change_members(1, voters(1, 2, 3, learners=[4]))
    network.settle()
    assert network[1].configuration.index == batch.last_index
    assert network[4].last_index == network[1].last_index


# -- known bugs ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("first", "second", "friends"),
    [
        (voters(1, 2, 3, 4, 5), voters(2, 3, 4), [5]),
        (voters(1, 2, 3, 4, 5), voters(1, 2, 3, 4, 6), [5]),
        (voters(1, 3, 4), voters(2, 3, 4), []),
    ],
    ids=["add and remove", "add and add", "remove and remove"],
)
def test_bug_d1_competing_membership_changes_never_form_disjoint_majorities(
    first: Configuration, second: Configuration, friends: list[int]
) -> None:
    """The three schedules that were published against changes of a single server."""
    network = led(4, 5, 6)
    network.partition([1, *friends], [2, 3, 4, 6])
    network.change_members(1, first)
    network.settle()
    network.now += 2.0
    network.tick(1)
    assert network[1].role is not Role.LEADER
    network.elect(2)
    network.partition([1, 4, *friends], [2, 3, 6])
    committed = network[2].commit_index
    change = network.change_members(2, second)
    network.settle()
    assert committed < change.last_index
    assert network[2].commit_index == committed, "committed without a majority of the old members"
    assert not network.wins(1), "elected without a majority of the old members"
    network.heal()
    network.run(5.0)
    leader = network.run_until_led()
    network.propose(leader, "last")
    network.run(1.0)
    network.check_logs()


def test_bug_d1_a_leader_changes_no_members_before_its_first_commit() -> None:
    server = Single()
    server.lead()
    with suppress(Unavailable):
        server.raft.change_members(voters(1, 2), 0, server.now)
    assert server.raft.configuration.index == 0
    with pytest.raises(Unavailable, match="this leader is new"):
        server.raft.change_members(voters(1, 2), 0, server.now)
    server.acknowledge(2)
    server.raft.change_members(voters(1, 2), 0, server.now)


def test_bug_d2_one_change_at_a_time() -> None:
    server = in_office()
    index = server.raft.change_members(voters(1, 2, 3, 4), 0, server.now).last_index
    server.turn()
    with pytest.raises(Unavailable, match=f"the membership change at entry {index} is in progress"):
        server.raft.change_members(voters(1, 2), index, server.now)
    for peer in (2, 3):
        server.acknowledge(peer)
    settled = server.raft.configuration
    assert not settled.is_joint
    with pytest.raises(Unavailable, match="is in progress"):
        server.raft.change_members(voters(1, 2), settled.index, server.now)


def test_bug_d5_a_departing_leader_finishes_the_change_without_counting_itself() -> None:
    server = in_office()
    server.raft.change_members(voters(2, 3), 0, server.now)
    server.turn()
    server.acknowledge(2)
    assert server.raft.configuration.is_joint, (
        "1 and 2 are a majority of the old, 2 is none of 2, 3"
    )
    server.acknowledge(3)
    settled = server.raft.configuration
    assert not settled.is_joint
    server.acknowledge(2)
    assert server.raft.commit_index < settled.index
    assert server.role() is Role.LEADER
    server.acknowledge(3)
    assert server.raft.commit_index == settled.index
    with pytest.raises(Unavailable, match="leadership is being transferred"):
        server.propose()


def test_bug_d10_a_change_based_on_an_outdated_configuration_is_refused() -> None:
    network = led(3, 4)
    seen = network[1].configuration.index
    network.change_members(1, voters(1, 2, 3, learners=[4]))
    network.settle()
    with pytest.raises(ConditionFailed, match="`folkmoot member ls` before you retry"):
        network[1].change_members(voters(1, 2), seen, network.now)
    assert network[1].configuration.learners == {4}


def test_bug_a11_a_removed_member_learns_of_its_removal_and_never_campaigns() -> None:
    network = led(3)
    network.change_members(1, voters(1, 2))
    network.settle()
    assert network[3].configuration.voters == {1, 2}
    network.sent.clear()
    network.run(20.0)
    assert network[1].role is Role.LEADER
    assert "VoteRequest" not in network.sent
    assert NodeId(3) not in network[1].status()["progress"], "it is not followed for ever"


def test_bug_a11_a_member_removed_during_a_partition_does_not_depose_the_leader() -> None:
    network = led(3)
    network.partition([1, 2], [3])
    network.change_members(1, voters(1, 2))
    network.run(5.0)
    network.heal()
    term = network[1].term
    network.run(20.0)
    assert (network[1].role, network[1].term) == (Role.LEADER, term)


def test_bug_b14_removing_and_adding_a_member_starts_new_heartbeat_rounds() -> None:
    server = in_office()
    stale = server.newest_round
    for target in (voters(1, 2), voters(1, 2, learners=[3])):
        before = server.newest_round
        server.raft.change_members(target, server.raft.configuration.index, server.now)
        assert server.newest_round > before
        server.turn()
        for _ in range(2):
            server.acknowledge(2)
        assert set(server.raft.configuration.everyone) == set(target.everyone)
    server.acknowledge(3, 1, round_number=stale)
    assert server.raft.status()["progress"][3]["match_index"] == 0
    server.acknowledge(3, 1)
    assert server.raft.status()["progress"][3]["match_index"] == 1


# -- rules -----------------------------------------------------------------------------------------


def test_4_3_the_next_leader_completes_a_membership_change() -> None:
    network = led(3, 4, 5)
    network.partition([1, 2, 3])
    network.change_members(1, voters(3, 4, 5))
    network.settle()
    assert network[2].configuration.is_joint, "without 4 and 5 it cannot be committed"
    network.crash(1)
    network.heal()
    network.run(5.0)
    leader = network.run_until_led()
    assert leader in (3, 4, 5)
    assert network[leader].configuration.voters == {3, 4, 5}
    assert not network[leader].configuration.is_joint


def test_6_4_1_a_leader_that_is_leaving_has_no_lease() -> None:
    """The only voter left may start again and lead at once: it has no other member to wait for."""
    network = led(1, 2)
    network.change_members(1, voters(2))
    while network[2].configuration.voters != {2} or network[2].configuration.is_joint:
        assert network.deliver()
    network.partition([1], [2])
    network.crash(2)
    network.restart(2)
    network.tick(2)
    assert network[2].role is Role.LEADER
    assert not network[1].lease_valid(network.now)


def test_4_2_2_a_removed_voter_is_elected_if_only_it_can_complete_the_change() -> None:
    network = led(1, 2)
    network.change_members(1, voters(2))
    while network[1].configuration.is_joint:
        assert network.deliver()
    network.partition([1], [2])
    network.run(3.0)
    assert network.leader is None
    network.heal()
    network.run(5.0)
    assert network.leader == 2
    assert not network[2].configuration.is_joint


def test_4_2_3_a_new_member_is_sent_the_whole_log() -> None:
    server = in_office()
    server.propose("a")
    server.turn()
    server.raft.change_members(voters(1, 2, 3, learners=[4]), 0, server.now)
    (asked,) = to(4, server.turn(), Append)
    server.refuse(4, asked.prev_index, 1)
    server.wait(0.1)
    server.acknowledge(4, 0)
    assert server.raft.status()["progress"][4]["next_index"] > 1


@pytest.mark.parametrize(
    ("target", "text"),
    [
        (voters(learners=[1, 2]), "would leave no voter that can lead"),
        (Configuration(voters=frozenset([NodeId(1)])), r"\[1\] have no address"),
        (
            Configuration(
                voters=frozenset([NodeId(1), NodeId(2)]),
                witnesses=frozenset([NodeId(2)]),
                members=voters(1, 2).members,
            ),
            r"members \[2\] would become or cease to be witnesses",
        ),
    ],
)
def test_an_invalid_target_configuration_is_refused(target: Configuration, text: str) -> None:
    server = in_office()
    with pytest.raises(UsageError, match=text):
        server.raft.change_members(target, 0, server.now)
    assert server.raft.configuration.index == 0
