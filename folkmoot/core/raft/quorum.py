"""Quorum arithmetic for commitment, elections and leader contact.

Pure: no I/O, no clock, no randomness, no state.

`quorums` holds one set of voters, or two during a joint configuration (§4.3). A decision needs a
majority of each set. Servers outside the sets, such as learners, are never counted, even if the
caller supplies values for them.

Commitment and leader contact both need the largest value that a majority has reached, which
`_majority_value` computes.

Source: §3.6.2 (commitment), §3.4 (votes), §4.3 (joint consensus), §6.2 and §6.4 (leader contact).
"""

from __future__ import annotations

import enum
from collections.abc import Mapping, Sequence, Set
from itertools import repeat
from typing import TypeVar

from folkmoot.core.types import NodeId

_Value = TypeVar("_Value", int, float)

Quorums = Sequence[Set[NodeId]]
"""One set of voters, or the two of a joint configuration."""


class VoteResult(enum.StrEnum):
    """The state of an election."""

    PENDING = "pending"
    WON = "won"
    LOST = "lost"


def majority(count: int) -> int:
    """Return how many of `count` voters are a majority."""
    return count // 2 + 1


def committed(match: Mapping[NodeId, int], quorums: Quorums) -> int:
    """Return the highest index that a majority of every voter set has stored (§3.6.2, §4.3)."""
    if len(quorums) == 1:
        return _majority_value(match, quorums[0], 0)
    return min([_majority_value(match, voters, 0) for voters in quorums])


def quorum_contact(contact: Mapping[NodeId, float], quorums: Quorums) -> float:
    """Return the latest time at which a majority of every voter set had been in contact.

    `contact` holds each voter's newest contact; one that is missing was never in contact.
    """
    return min([_majority_value(contact, voters, float("-inf")) for voters in quorums])


def vote_result(votes: Mapping[NodeId, bool], quorums: Quorums) -> VoteResult:
    """Return the result so far. An election is lost once any voter set can no longer be won."""
    result = VoteResult.WON
    for voters in quorums:
        assert voters, "an election without voters"
        needed = majority(len(voters))
        granted = sum(1 for voter in voters if votes.get(voter) is True)
        refused = sum(1 for voter in voters if votes.get(voter) is False)
        if refused > len(voters) - needed:
            return VoteResult.LOST
        if granted < needed:
            result = VoteResult.PENDING
    return result


def _majority_value(
    values: Mapping[NodeId, _Value], voters: Set[NodeId], missing: _Value
) -> _Value:
    """Return the largest value that a majority of `voters` has reached."""
    assert voters, "a quorum of no voters"
    ascending = sorted(map(values.get, voters, repeat(missing)))
    return ascending[(len(ascending) - 1) // 2]  # a majority is at or above this position
