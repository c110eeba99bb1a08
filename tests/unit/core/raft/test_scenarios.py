"""Scenarios in which two of Raft's mechanisms meet, such as a transfer and a membership change.

The ideas come from the tests and fixes of etcd-io/raft and hashicorp/raft. `Network` checks the
safety properties at every step, so the assertions here are mostly about progress.
"""

from __future__ import annotations

from contextlib import suppress

import pytest

from folkmoot.core.config import RaftConfig
from folkmoot.core.errors import Unavailable
from folkmoot.core.raft import (
    AppendReply,
    HardState,
    ReadIndexRequest,
    Role,
    TimeoutNow,
    VoteRequest,
)
from tests.support.raft.network import Network, voters
from tests.support.raft.single import Single, append, batches, in_office


def led(count=3, **options):
    """Return a cluster that server 1 leads in term 1."""
    network = Network(count, **options)
    network.elect(1)
    return network


def isolate(network, node_id):
    network.partition(network.nodes.keys() - {node_id})


def write(network, count=1):
    for _ in range(count):
        network.propose(network.leader, "x")


def lagging(**options):
    """Return a cluster whose server 3 is cut off, and has missed eight writes."""
    network = led(**options)
    isolate(network, 3)
    write(network, 8)
    network.run(0.3)
    return network


def reaches(network, condition, within_s=10):
    network.run(within_s, condition)
    return condition()


def agree(network, *node_ids, within_s=10):
    """Return whether one of these servers comes to lead, and all of them commit its whole log."""
    node_ids = node_ids or network.nodes

    def have_committed():
        return network.leader in node_ids and all(
            network[one].commit_index == network[network.leader].last_index for one in node_ids
        )

    return reaches(network, have_committed, within_s)


def reconnect_with_snapshot(network):
    """Heal the network, and install the leader's snapshot on server 3."""
    network.heal()
    assert reaches(network, lambda: network[1].needs_snapshot(3))
    assert network.install(3, network.nodes[1].disk.snapshot)


def transfer(network, target):
    leader = network.leader
    network[leader].transfer_leadership(target, network.now)
    network.turn(leader)


def record(network, *, delivers=lambda envelope: True):
    """Return a list that receives every message that is sent from now on."""
    sent = []

    def fate(envelope):
        sent.append(envelope)
        return [envelope] if delivers(envelope) else []

    network.fate = fate
    return sent


# -- slow disks ------------------------------------------------------------------------------------


def test_an_entry_that_is_replaced_and_returns_is_durable_only_after_its_last_write():
    server = Single(configuration=voters(1, 2, 3, 4, 5), term=1, log=batches((1, 1)))
    server.disk_is_held = True
    for term, entry_term in ((2, 2), (3, 3), (4, 2)):
        server.step(term, append(term, (1, 1), (entry_term, 1)))
    for earlier in server.writes[:-1]:
        assert server.durable(earlier.number) == []
        assert server.raft.durable_index == 1
    server.durable()
    assert server.raft.durable_index == 2


def test_a_candidates_vote_that_is_synced_after_a_rival_has_won_changes_nothing():
    network = led()
    network.hold_disk(2)
    for candidate in (2, 3):
        network.send(1, candidate, TimeoutNow(1))
    assert reaches(network, lambda: network[2].leader == 3)
    network.release_disk(2)
    network.run(1)
    assert (network.leader, network[2].term) == (3, 2)


def test_a_sync_that_completes_after_the_leader_was_deposed_commits_nothing():
    network = led()
    network.hold_disk(1)
    isolate(network, 1)
    write(network, 3)
    assert agree(network, 2, 3)
    network.heal()
    network.run(0.3)
    network.release_disk(1)
    assert agree(network)
    assert not network.commands


# -- elections -------------------------------------------------------------------------------------


def test_the_server_with_the_longest_log_is_elected_although_its_term_is_the_lowest():
    log = batches((1, 1), (1, 1))
    network = Network(logs={1: log, 2: log[:1]}, hard_states={1: HardState(1), 2: HardState(9)})
    network.crash(3)
    assert agree(network, 1, 2)
    assert network.leader == 1


def test_a_learner_that_returns_with_a_higher_term_causes_no_lasting_disruption():
    network = Network(configuration=voters(1, 2, 3, learners=[4]), hard_states={4: HardState(50)})
    isolate(network, 4)
    network.elect(1)
    network.heal()
    assert agree(network)
    term = network[1].term
    network.run(5)
    assert network[1].term == term


def test_a_learner_that_missed_its_promotion_completes_a_majority():
    network = lagging(configuration=voters(1, 2, learners=[3]))
    network.change_members(1, voters(1, 2, 3))
    network.settle()
    isolate(network, 1)
    assert 3 in network[3].configuration.learners
    assert agree(network, 2, 3)


# -- replication and reads -------------------------------------------------------------------------


def test_a_reconnected_follower_returns_to_pipelining_without_a_write():
    network = led()
    isolate(network, 3)
    network.run(0.7)
    assert network[1].status()["progress"][3]["state"] == "probe"
    network.heal()
    network.run(0.2)
    assert network[1].status()["progress"][3]["state"] == "pipeline"


def test_a_follower_whose_replies_are_lost_learns_the_commit_index():
    network = led()
    network.cut = {(3, 1)}
    write(network, 2)
    assert agree(network, within_s=0.2)


def test_a_follower_that_lost_a_full_window_catches_up_without_another_write():
    network = lagging(config=RaftConfig(window_batches=3))
    network.heal()
    assert agree(network, within_s=0.4)
    network.settle()
    assert network[1].status()["progress"][3]["inflight_bytes"] == 0


def test_replication_continues_after_all_old_messages_arrive_again_in_reverse():
    network = led(config=RaftConfig(window_batches=2))
    while_lagging = record(network, delivers=lambda envelope: envelope.receiver != 3)
    write(network, 8)
    network.run(0.3)
    afterwards = record(network)
    assert agree(network)
    for envelope in reversed(while_lagging + afterwards):
        network.deliver_one(envelope)
    write(network)
    assert agree(network)


def test_repeated_requests_and_replies_confirm_no_read_on_a_deposed_leader():
    network = led()
    sent = record(network)
    network.read(2, 1)
    network.settle()
    assert network.nodes[2].reads == {1: 1}
    isolate(network, 1)
    network.send(1, 2, TimeoutNow(1))
    assert agree(network, 2, 3)
    assert network[1].role is Role.LEADER
    network.read(1, 2)
    for kind in (ReadIndexRequest, AppendReply):
        for envelope in [one for one in sent if one.receiver == 1 and type(one.message) is kind]:
            network.deliver_one(envelope)
    network.run(1)
    assert network.nodes[1].reads == {2: None}


# -- membership ------------------------------------------------------------------------------------


def shrinking_to_one_voter():
    """Return a leader that is removing server 2, and that server's undelivered acknowledgement."""
    server = in_office(configuration=voters(1, 2))
    joint = server.raft.change_members(voters(1), 0, server.now).last_index
    server.turn()
    return server, AppendReply(1, server.newest_round, True, joint - 1, joint, joint, 0, 0, False)


def test_a_pending_write_commits_when_the_voters_shrink_to_one():
    server, acknowledgement = shrinking_to_one_voter()
    index = server.propose().last_index
    server.turn()
    server.step(2, acknowledgement)
    assert server.raft.commit_index >= index


def test_a_pending_read_is_confirmed_when_the_voters_shrink_to_one():
    server, acknowledgement = shrinking_to_one_voter()
    server.raft.read_index(7, server.now)
    server.turn()
    assert server.reads == {}
    server.step(2, acknowledgement)
    assert server.reads == {7: 1}


def test_writes_that_a_leader_accepts_during_its_removal_commit():
    network, accepted = led(), 0
    network.change_members(1, voters(2, 3))
    with suppress(Unavailable):
        while network.deliver():
            write(network)
            accepted += 1
    assert agree(network, 2, 3)
    assert len(network.commands) == accepted > 0


def test_a_silent_new_voter_gets_a_whole_election_timeout_before_the_leader_steps_down():
    network = led(1, spares=[2])
    network.crash(2)
    network.run(0.25)
    network.change_members(1, voters(1, 2))
    network.run(0.45)
    assert network.leader == 1
    network.run(0.2)
    assert network.leader is None


def test_two_of_four_voters_cannot_gain_a_majority_by_removing_a_third():
    network = led(4)
    network.partition([1, 2], [3, 4])
    network.change_members(1, voters(1, 2, 3))
    network.run(3)
    assert len(network.committed) == 1
    network.heal()
    assert agree(network, 1, 2, 3)


# -- snapshots -------------------------------------------------------------------------------------


def test_a_follower_whose_full_window_was_compacted_catches_up_from_the_snapshot():
    network = lagging(config=RaftConfig(window_batches=2))
    network.compact(1)
    reconnect_with_snapshot(network)
    assert agree(network)


def test_a_snapshot_that_ends_inside_the_leaders_log_is_enough_to_catch_up():
    network = lagging()
    network.compact(1, start=5)
    write(network, 3)
    reconnect_with_snapshot(network)
    assert agree(network, within_s=0.3)


def test_a_follower_that_installs_a_joint_configuration_helps_to_complete_the_change():
    network = lagging(spares=[4])
    joint = network.change_members(1, voters(1, 3, 4)).last_index
    assert reaches(network, lambda: network[1].commit_index == joint)
    network.compact(1)
    reconnect_with_snapshot(network)
    assert network[3].configuration.is_joint
    network.crash(1)
    assert agree(network, 3, 4)
    assert not network[3].configuration.is_joint


def test_a_snapshot_can_demote_a_voter_and_promote_it_again():
    network = led()
    for target in (voters(1, 2, learners=[3]), voters(1, 2, 3)):
        isolate(network, 3)
        network.change_members(1, target)
        network.settle()
        network.compact(1)
        reconnect_with_snapshot(network)
        assert agree(network)
        assert network[3].state.may_campaign() == (3 in target.voters)


# -- leadership transfer ---------------------------------------------------------------------------


def test_leadership_can_be_transferred_to_a_new_voter_in_a_joint_configuration():
    network = led(spares=[4])
    network.change_members(1, voters(2, 3, 4))
    transfer(network, 4)
    network.run(3)
    assert network.leader == 4
    assert not network[4].configuration.is_joint
    assert network[1].role is Role.FOLLOWER


def test_leadership_can_be_transferred_to_a_follower_that_needs_a_snapshot():
    network = lagging()
    network.compact(1)
    transfer(network, 3)
    reconnect_with_snapshot(network)
    assert reaches(network, lambda: network.leader == 3, within_s=0.5)


@pytest.mark.parametrize("learners", [[], [3]], ids=["removed", "demoted"])
def test_a_transfer_to_an_unreachable_outgoing_voter_only_delays_the_change(learners):
    network = lagging()
    network.change_members(1, voters(1, 2, learners=learners))
    transfer(network, 3)
    network.run(3)
    write(network)
    assert agree(network, 1, 2)
    assert not network[1].configuration.is_joint


def test_a_transfer_is_forgotten_when_a_third_server_wins_the_election():
    network = lagging()
    transfer(network, 3)
    network.send(1, 2, TimeoutNow(1))
    network.settle()
    assert network.leader == 2
    transfer(network, 1)
    network.settle()
    network.propose(1, "accepted")
    assert agree(network, 1, 2)


def test_a_demoted_voter_ignores_a_late_timeout_now():
    network = led()
    network.change_members(1, voters(1, 2, learners=[3]))
    network.settle()
    network.send(1, 3, TimeoutNow(1))
    network.run(2)
    assert network[3].term == 1


def test_only_the_first_campaign_after_a_timeout_now_bypasses_leader_stickiness():
    network = led()
    sent = record(network, delivers=lambda envelope: 3 not in (envelope.sender, envelope.receiver))
    network.send(1, 3, TimeoutNow(1))
    network.run(4)
    to_second = [one.message for one in sent if one.receiver == 2]
    first, *later = [one.transfer for one in to_second if type(one) is VoteRequest]
    assert (first, set(later)) == (True, {False})


def test_transfers_complete_under_constant_writes():
    network = led(7)
    for target in range(2, 8):
        write(network, 20)
        transfer(network, target)
        for _ in range(10):
            network.deliver()
            if network.leader is not None:
                with suppress(Unavailable):
                    write(network)
        assert network.leader == target
