"""A lease where members were given different settings."""

from __future__ import annotations

import pytest

from folkmoot.core.config import RaftConfig
from folkmoot.core.types import NodeId
from tests.support.core.members import Members

PATIENT, HASTY = RaftConfig(election_timeout_s=3.0), RaftConfig(election_timeout_s=0.5)


@pytest.mark.parametrize("is_first_leader", [True, False])
def test_a_lease_ends_before_a_member_with_a_shorter_timeout_elects_another(
    is_first_leader: bool,
) -> None:
    """The leader would answer from its own state for two seconds more, while another one writes."""
    world = Members(3)
    for node_id, member in world.members.items():
        member.where = {"members": world.configs, "raft": PATIENT if node_id == 1 else HASTY}
    world.start()
    world.elect()
    patient = world[1].replica.raft
    if world.leader_id != 1:
        world.leader.replica.raft.transfer_leadership(NodeId(1), world.now)
    world.until(lambda: world.leader_id == 1 and patient.is_leader_ready)
    if not is_first_leader:  # what was told is not forgotten with an office
        patient.transfer_leadership(NodeId(2), world.now)
        world.until(lambda: world.leader_id == 2)
        world[2].replica.raft.transfer_leadership(NodeId(1), world.now)
        world.until(lambda: world.leader_id == 1 and patient.is_leader_ready)
    world.until(lambda: patient.lease_valid(world.now))
    world.pass_on = lambda one: [] if 1 in (one.sender, one.target) else [one]
    world.until(lambda: any(world[one].replica.raft.leader == one for one in (2, 3)))
    assert not patient.lease_valid(world.now)
