"""Failover through standby connections keeps every invariant."""

import attrs
import pytest

from folkmoot.client.session.addresses import Addresses
from tests.search.sim.scripts import parts
from tests.search.sim.serving import BUSY, cut_off_from_the_members, vanishes
from tests.search.sim.simulation import simulate

pytestmark = pytest.mark.every_run


def crashes(world):
    parts(world)[0].crash(power_cut=False)


@pytest.mark.parametrize("fault", [crashes, vanishes, cut_off_from_the_members])
def test_sessions_survive_on_their_standbys(fault, monkeypatch):
    monkeypatch.setattr(Addresses, "needs_standby", lambda self, present: True)
    monkeypatch.setattr(Addresses, "standby_delay_s", lambda self: 0.3)
    standbys = []

    def strike(world):
        standbys.extend(one.core.connector.standby.peer for one in world.clients.values())
        fault(world)

    options = attrs.evolve(BUSY, seed=1, duration_s=9.0)
    outcome = simulate(options, lambda world: world.scheduler.at(3.0, strike, world))
    assert outcome.counts["sessions expired"] == 0
    assert any(peer.ready_at is not None for peer in standbys)
