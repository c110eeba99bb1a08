"""What the simulator found in the product and no smaller test can hold: one script each.

What a unit could hold is beside the unit: tests/unit/core/replica/test_outstanding_commands.py (a
loop that spun without a leader, answers ahead of their turn), test_read_queue.py and
test_session.py (reads behind refused commands, events ahead of an answer),
raft/test_rules_replication.py (the window, and what was read back too late),
storage/test_contract.py (a hole in what was read back from two segments), test_snapshot_transfer.py
(chunks that were not asked for again) and test_snapshot_leaders.py (transfers of no use that went
on for ever).
"""

from __future__ import annotations

from unittest import mock

import pytest

from folkmoot.core.errors import Overloaded
from folkmoot.core.raft import Raft
from tests.search.sim import scripts
from tests.search.sim.options import Options
from tests.search.sim.simulation import simulate

pytestmark = pytest.mark.every_run


_read_index = Raft.read_index


def test_more_rounds_of_reads_than_the_limit_do_not_stop_a_server() -> None:
    """Reproduces a server that ended with Overloaded, which nobody had asked it to raise."""
    refused: list[int] = []

    def read_index(self: Raft, token: int, now: float) -> None:
        try:
            _read_index(self, token, now)
        except Overloaded:
            refused.append(token)
            raise

    options = Options(
        seed=1, clients=4, small_limits=True, duration_s=3.0, read_part=1.0, work_rate=400, burst=1
    )
    with mock.patch.object(Raft, "read_index", read_index):
        simulate(options, scripts.reads_beside_a_silent_majority)
    assert refused, "the limit was never reached"


def test_a_follower_left_behind_while_it_compacts_goes_over() -> None:
    """Reproduces a loop that spun until the own compaction had stopped."""
    installed = 0
    for seed in range(8):
        options = Options(
            seed=seed, clients=3, duration_s=12.0, work_rate=40, compacts=True, step_s=0.1
        )
        outcome = simulate(options, scripts.left_behind_while_it_compacts)
        installed += outcome.counts["snapshots installed"]
    assert installed, "the follower was not left far enough behind"


def test_the_operator_repeats_a_change_that_was_never_committed() -> None:
    """Reproduces a false alarm: it stopped asking when a deposed leader had appended the change."""
    options = Options(seed=1, nodes=5, clients=0, duration_s=4.0, member_rate=0.1, silence_rate=0.1)
    run = simulate(options, scripts.promotion_by_a_silenced_leader)
    assert run.counts["elections"] > 1
