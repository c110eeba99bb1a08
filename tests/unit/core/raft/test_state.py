"""The state that all roles share: its initial values, its trace and the origin of log time."""

from __future__ import annotations

import math

import pytest

from folkmoot.core.raft import LogView
from folkmoot.core.raft.state import TimeOrigin
from folkmoot.core.raft.trace import LeaderChanged
from folkmoot.core.types import NodeId
from tests.support.raft.single import Single, append, batches


@pytest.mark.parametrize(
    ("last_term", "last_log_time", "log_time"),
    [(1, 500, 4000), (1, 5000, 5000), (2, 500, 500), (2, 0, 0)],
)
def test_a_time_origin_advances_log_time_only_if_its_term_ends_the_log(
    last_term: int, last_log_time: int, log_time: int
) -> None:
    log = LogView.recovered(0, 0, batches((last_term, 1), time=last_log_time))
    assert TimeOrigin(term=1, clock_s=12.0).log_time(log, now=16.0) == log_time


def test_a_new_server_has_no_recent_transfer() -> None:
    assert Single().raft.transferred_at == -math.inf


def test_batches_in_the_snapshot_can_be_evicted_after_a_restart() -> None:
    made = batches((1, 1), (1, 1))
    log = Single(term=1, log=made, committed=1).raft.log
    log.limit_cache(0)
    assert (log.get(1), log.get(2)) == (None, made[1])


def test_a_new_leader_is_traced_once() -> None:
    core = Single()
    for _ in range(2):
        core.step(2, append(1))
    assert core.trace.count(LeaderChanged(NodeId(2), 1)) == 1
