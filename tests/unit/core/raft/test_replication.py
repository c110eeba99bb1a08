"""What a leader learns from a reply: the round-trip time and the follower's position."""

from __future__ import annotations

import pytest

from folkmoot.core.raft import AppendReply
from tests.support.raft.single import Single, batches


def success(core: Single, prev_index: int, match_index: int) -> AppendReply:
    term, last_index = core.raft.term, max(prev_index, match_index)
    return AppendReply(term, 1, True, prev_index, match_index, last_index, 0, 0, False)


@pytest.mark.parametrize(
    ("match_index", "quarters", "round_trip_s"),
    [(0, 1, 0.25), (1, 1, None), (0, 3, None)],
    ids=["heartbeat", "needed a sync", "expired round"],
)
def test_round_trips_are_measured_on_recent_rounds_without_a_sync(
    match_index: int, quarters: int, round_trip_s: float | None
) -> None:
    core = Single()
    core.now = 16.0
    core.lead()
    for _ in range(quarters):
        core.wait(0.25)
        core.acknowledge(3)
    core.step(2, success(core, 0, match_index))
    assert core.raft.status()["progress"][2]["round_trip_s"] == round_trip_s


def test_entries_that_are_verified_but_not_yet_durable_are_not_sent_again() -> None:
    core = Single(term=1, log=batches((1, 1), (1, 1)))
    core.lead()
    core.step(2, success(core, prev_index=2, match_index=1))
    progress = core.raft.status()["progress"][2]
    assert (progress["match_index"], progress["inflight_batches"]) == (1, 1)
