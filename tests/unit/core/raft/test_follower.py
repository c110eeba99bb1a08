"""A follower's checks at the edges of its log, and what exactly it answers."""

from __future__ import annotations

import attrs
import pytest

from folkmoot.core.errors import RemoteProtocolError
from folkmoot.core.raft import AppendReply
from folkmoot.core.raft.follower import check_append
from folkmoot.core.raft.membership import from_batch
from tests.support.raft.single import Single, append, batches


def test_a_batch_with_malformed_groups_is_a_protocol_error() -> None:
    (whole,) = batches((1, 1))
    cut = attrs.evolve(whole, data=whole.data[:-1], groups=None)
    with pytest.raises(RemoteProtocolError, match="group before offset"):
        check_append(append(1, holding=[cut]))
    with pytest.raises(RemoteProtocolError, match="group before offset"):
        from_batch(cut)


def test_the_entry_before_the_log_is_still_compared() -> None:
    with pytest.raises(RemoteProtocolError, match="term 2 at committed index 4"):
        Single(term=1, start=(4, 1)).step(2, append(2, (4, 2)))


def test_log_time_does_not_fall_behind_the_last_entry() -> None:
    core = Single(term=1, log=batches((1, 1), time=9))
    with pytest.raises(RemoteProtocolError, match="log time goes back from 9 to 0 at 2"):
        core.step(2, append(1, (1, 1), (1, 1)))


def test_a_rejection_suggests_the_first_uncommitted_index() -> None:
    core = Single(term=1, log=batches((1, 3), (1, 3)), committed=3)
    refusal, success = (core.ask(2, append(2, (6, term)), AppendReply) for term in (2, 1))
    assert (refusal.match_index, refusal.conflict_index, refusal.conflict_term) == (0, 4, 1)
    assert (success.match_index, success.conflict_index, success.conflict_term) == (6, 0, 0)


def test_a_follower_does_not_request_commit_notifications_by_default() -> None:
    assert not Single().ask(2, append(1), AppendReply).wants_commit
