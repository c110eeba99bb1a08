"""Cancelled commands keep every invariant through a failover."""

import pytest

from tests.search.sim.options import Options
from tests.search.sim.scripts import parts
from tests.search.sim.simulation import simulate
from tests.support.sampling import scaled

pytestmark = pytest.mark.every_run


@pytest.mark.parametrize("seed", [1, 2, 3][: scaled(1, 3)])
def test_commands_cancelled_during_an_election_are_dropped(seed):
    def script(world):
        def congest():
            for member in world.members.values():
                member.replica.outstanding.batch_bytes = 1  # one frame at a time

        world.scheduler.at(1.0, congest)
        world.scheduler.at(2.0, lambda: parts(world)[0].crash(power_cut=False))

    options = Options(
        seed=seed,
        duration_s=4.0,
        clients=8,
        work_rate=200.0,
        session_timeout_s=5.0,
        prefer_leader=0.0,
        abandon=0.5,
    )
    assert simulate(options, script).counts["commands cancelled"] > 0
