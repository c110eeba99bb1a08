"""The gate between writes and messages (§3.8), by itself."""

from __future__ import annotations

import attrs
import pytest

from folkmoot.core.protocol.log_write import LogPoint
from folkmoot.core.raft import AppendReply, HardState, VoteReply
from folkmoot.core.raft.effects import Effects
from folkmoot.core.types import NodeId
from tests.support.raft.single import batches

LEADER = NodeId(2)


def stored(index: int, term: int = 1) -> AppendReply:
    return AppendReply(term, 1, True, 0, index, index, 0, 0, False)


def released(effects: Effects) -> list[object]:
    """Make all writes durable, and return the messages that waited for that."""
    effects.durable(effects.take(0).writes[-1].number)
    return [message for _, message in effects.take(0).messages]


def test_a_reply_leaves_at_once_when_no_write_is_pending() -> None:
    effects = Effects(3)
    effects.send_when_stored(LEADER, stored(3))
    assert effects.take(0).messages == [(LEADER, stored(3))]


def test_a_write_that_was_not_handed_out_cannot_be_durable() -> None:
    with pytest.raises(AssertionError, match="of 0 handed out"):
        Effects(0).durable(1)


@pytest.mark.parametrize(
    ("earlier", "is_covered"),
    [
        (stored(2), True),
        (stored(3), True),
        (stored(4), False),
        (stored(2, term=2), False),
        (attrs.evolve(stored(0), success=False), False),
    ],
)
def test_a_held_reply_is_replaced_only_by_one_that_implies_it(
    earlier: AppendReply, is_covered: bool
) -> None:
    effects = Effects(0)
    effects.write_batch(*batches((1, 4)))
    effects.send_when_stored(LEADER, earlier)
    effects.send_when_stored(LEADER, stored(3))
    assert released(effects) == ([stored(3)] if is_covered else [earlier, stored(3)])


def test_a_truncation_drops_only_acknowledgements_of_truncated_entries() -> None:
    effects, vote = Effects(4), VoteReply(1, 1, False, True)
    effects.write_hard_state(HardState(1, LEADER))
    for message in (vote, stored(3), stored(4)):
        effects.send(LEADER, message)
    effects.write_truncation(3)
    assert len(effects.writes) == 1, "the term and the cut share one write"
    assert released(effects) == [vote, stored(3)]


@pytest.mark.parametrize("is_install", [False, True])
def test_each_write_makes_only_its_own_entries_durable(is_install: bool) -> None:
    """Here the first write ends at index 2, which is also the number of the second."""
    effects = Effects(2)
    effects.take(2)
    effects.write_truncation(2)
    effects.take(2)
    if is_install:
        effects.write_install(LogPoint(5, 1, 0))
    else:
        effects.write_batch(*batches((1, 3), after=2))
    effects.take(2)
    for number, index in ((1, 2), (2, 5)):
        effects.durable(number)
        assert effects.durable_index == index


def test_advanced_is_set_only_when_the_commit_index_rises() -> None:
    effects = Effects(3)
    assert effects.take(3).advanced
    effects.send(LEADER, stored(3))
    assert not effects.take(3).advanced
