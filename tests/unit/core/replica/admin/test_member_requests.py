"""Requests to add a member or to move leadership."""

import pytest

from folkmoot.core.errors import BadCommand
from tests.support.core.known import known_by
from tests.support.core.members import REGISTRY, Members


def join(world, cluster):
    addresses = "p9:1", "c9:1"
    requests = world.leader.replica.member_requests
    requests.join(world.now, *addresses, bytes(16), 0, True, *known_by(REGISTRY), cluster)


def test_a_server_of_another_cluster_cannot_join():
    with pytest.raises(BadCommand, match="configured for 'other'"):
        join(Members(1).with_leader(), "other")


def test_a_sole_server_without_its_log_admits_nobody():
    world = Members(1).with_leader()
    local = world.leader.replica.local
    local.log_loss = lambda: "MANIFEST was removed"
    with pytest.raises(BadCommand, match="cannot send its data: MANIFEST was removed"):
        join(world, local.config.cluster)
    local.log_loss = str
    join(world, local.config.cluster)
    assert len(local.raft.configuration.members) == 2


def test_only_a_voter_can_take_over():
    world = Members().with_leader()
    with pytest.raises(BadCommand, match="member 9 is not a voter"):
        world.leader.replica.member_requests.transfer_leader(world.now, 9)


def test_a_forwarded_transfer_counts_only_in_its_term():
    world = Members().with_leader()
    world.run(2)
    leader = world.leader
    follower = next(one for one in world.up if one is not leader)
    earlier = leader.replica.raft.term - 1
    leader.replica.member_requests.transfer_requested(world.now, earlier, follower.node_id)
    world.run(2)
    assert world.leader is leader
    follower.replica.member_requests.request_transfer(world.now, follower.node_id)
    world.until(lambda: world.leader_id == follower.node_id)
