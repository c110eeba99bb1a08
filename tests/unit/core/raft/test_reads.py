"""The bookkeeping of reads and leases: each read gets its own answer, once, or is lost."""

from __future__ import annotations

import math
from collections.abc import Callable

import pytest

from folkmoot.core.config import RaftConfig
from folkmoot.core.raft import Append
from folkmoot.core.raft.heartbeat_rounds import Rounds
from folkmoot.core.raft.messages import ReadIndexReply, ReadIndexRequest, TimeoutNow
from folkmoot.core.raft.trace import ReadsLost
from folkmoot.core.types import NodeId
from tests.support.raft.single import Single, append, in_office, to


def following(reads_max: int = 9) -> Single:
    core = Single(config=RaftConfig(pending_reads_max=reads_max))
    core.step(2, append(1))
    return core


def question(core: Single, token: int) -> int:
    core.raft.read_index(token, core.now)
    (request,) = to(2, core.turn(), ReadIndexRequest)
    return request.question


def test_the_reply_to_an_earlier_request_does_not_confirm_a_later_read() -> None:
    core = following()
    first, second = question(core, 1), question(core, 2)
    core.step(2, ReadIndexReply(1, first, 1))
    core.step(3, ReadIndexReply(1, second, 1))  # not the leader
    assert core.reads == {1: 1}


def test_each_read_index_request_has_its_own_timeout() -> None:
    core = following()
    question(core, 1)
    core.wait(0.25)
    core.step(2, append(1))
    question(core, 2)
    core.wait(0.25)
    assert core.reads == {1: None}
    assert core.trace[-1] == ReadsLost(1, "no answer from the leader")


def test_finished_reads_no_longer_count_towards_the_limit() -> None:
    core = following(reads_max=1)
    core.step(2, ReadIndexReply(1, question(core, 1), 1))
    question(core, 2)
    core.wait(core.config.election_timeout_s)
    question(core, 3)


@pytest.mark.parametrize(
    "change",
    [
        lambda core: core.wait(5),
        lambda core: core.step(2, TimeoutNow(1)),
        lambda core: core.step(2, append(2)),
    ],
    ids=["timeout", "transfer", "same leader in a new term"],
)
def test_an_unsent_read_fails_when_the_leader_or_term_changes(
    change: Callable[[Single], object],
) -> None:
    core = following()
    core.raft.read_index(1, core.now)
    change(core)
    assert core.reads == {1: None}


def test_a_follower_gets_the_commit_index_with_its_read_index() -> None:
    core = in_office()
    core.step(2, ReadIndexRequest(1, 7))
    leader = core.raft._leader
    assert leader is not None
    leader._replication.progress[NodeId(2)].sent_commit = 0  # as after a lost append
    assert [one.commit_index for one in to(2, core.acknowledge(3), Append)] == [1]


def test_a_round_as_old_as_the_horizon_supports_no_lease() -> None:
    rounds = Rounds(0, horizon_s=1.0)
    numbers = [rounds.start(now) for now in (10.0, 10.5, 11.0)]
    assert [*map(rounds.sent_at, numbers)] == [-math.inf, 10.5, 11.0]


@pytest.mark.parametrize(("theirs_s", "lease_s"), [(0.2, 0.164), (5.0, 0.409)])
def test_a_lease_uses_the_shorter_election_timeout(theirs_s: float, lease_s: float) -> None:
    core = Single()
    core.raft.state.timeouts = {NodeId(2): theirs_s, NodeId(3): theirs_s}
    core.lead_in_office()
    assert core.raft.status()["lease_left_s"] == lease_s
    assert not core.raft.lease_valid(core.now + lease_s + 0.001)
