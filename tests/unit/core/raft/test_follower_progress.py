"""What a leader keeps about one follower: its window, and which replies are news."""

from __future__ import annotations

import math

from folkmoot.core.raft import AppendReply
from folkmoot.core.raft.follower_progress import FollowerProgress
from folkmoot.core.types import NodeId
from tests.support.raft.single import batches

SENT = batches((1, 2), (1, 2), after=10)
BATCH_BYTES = len(SENT[0].data)


def pipelining() -> FollowerProgress:
    """It has everything up to 10; 11..12 and 13..14 are in flight."""
    progress = FollowerProgress(NodeId(2), 11, 1, 0.0)
    progress.matched(10, 10)
    for batch in SENT:
        progress.sent([batch])
    return progress


def in_flight(progress: FollowerProgress) -> tuple[int, int]:
    return progress.inflight_batches, progress.inflight_bytes


def test_a_new_follower_has_been_sent_nothing_and_supports_no_lease() -> None:
    progress = FollowerProgress(NodeId(2), 11, 1, 0.0)
    assert (in_flight(progress), progress.sent_commit) == ((0, 0), 0)
    assert progress.acked_sent_at == -math.inf


def test_an_acknowledgement_frees_space_in_a_full_window() -> None:
    progress = pipelining()
    assert not progress.may_send_batches(9, 2 * BATCH_BYTES)
    assert progress.matched(12, 12)
    assert in_flight(progress) == (1, BATCH_BYTES)


def test_a_repeated_acknowledgement_does_not_advance_the_match_index() -> None:
    progress = pipelining()
    assert not progress.matched(10, 10)
    progress.become_probe(11)
    assert not progress.matched(10, 10)


def test_only_rejections_of_appends_in_flight_are_current() -> None:
    refusals = [AppendReply(1, 1, False, index, 0, 10, 11, 0, False) for index in range(20)]
    genuine = filter(pipelining().is_current_rejection, refusals)
    assert [reply.prev_index for reply in genuine] == [11, 12, 13, 14]


def test_probing_forgets_all_that_was_in_flight() -> None:
    progress = pipelining()
    progress.sent_commit = 12
    progress.become_probe(11)
    assert (in_flight(progress), progress.sent_commit) == ((0, 0), 0)
    progress.matched(14, 14)
    assert in_flight(progress) == (0, 0)


def test_pipelining_starts_after_the_verified_index() -> None:
    progress = FollowerProgress(NodeId(2), 11, 1, 0.0)
    progress.matched(8, verified=10)
    assert (progress.match_index, progress.next_index) == (8, 11)
