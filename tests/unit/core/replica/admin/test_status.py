"""What operators ask of a server."""

from __future__ import annotations

import pytest

from folkmoot.core.errors import Overloaded
from folkmoot.core.replica.membership.changes import TRANSFER_COOLDOWN
from tests.support.core.members import Members


def test_leadership_that_was_moved_stays_for_a_while() -> None:
    """Reproduces a client that had it moved 949 times in 12 s: nobody could write."""
    world = Members()
    world.start()
    first = world.elect()
    first.replica.member_requests.transfer_leader(world.now, 0)
    with pytest.raises(Overloaded, match=r"moved 0\.0 s ago.*ask again in 5\.0 s"):
        first.replica.member_requests.transfer_leader(world.now, 0)
    world.until(lambda: world.leader_id not in (0, first.node_id))
    second = world.elect()
    with pytest.raises(Overloaded, match="ask again in"):
        second.replica.member_requests.transfer_leader(world.now, first.node_id)
    world.run(TRANSFER_COOLDOWN * second.replica.config.raft.election_timeout_s)
    assert world.leader is second
    second.replica.member_requests.transfer_leader(world.now, first.node_id)
    world.until(lambda: world.leader_id == first.node_id)
