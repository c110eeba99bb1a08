"""Two processes of one member are told from one that was started again."""

from __future__ import annotations

import pytest

from folkmoot.core.errors import NotAMember
from folkmoot.core.replica.membership.duplicate_members import Speakers
from folkmoot.core.types import NodeId

MEMBER = NodeId(2)
FIRST, COPY, LATER = 1.0, 2.0, 3.0


def test_the_second_of_two_is_refused_once_both_were_heard_twice() -> None:
    speakers = Speakers()
    for process in (FIRST, COPY, FIRST):
        speakers.speaks(MEMBER, process)
    with pytest.raises(NotAMember, match="member 2 is running already"):
        speakers.speaks(MEMBER, COPY)
    speakers.speaks(MEMBER, FIRST)


def test_a_process_that_was_started_again_is_believed_although_the_old_link_seems_up() -> None:
    """The power has gone: nobody has closed the link. That happens again and again."""
    speakers = Speakers()
    for process in (FIRST, COPY, FIRST, LATER, LATER, 4.0, 5.0):
        speakers.speaks(MEMBER, process)


def test_who_follows_a_process_that_has_ended_is_no_copy() -> None:
    speakers = Speakers()
    for process in (FIRST, COPY, FIRST):
        speakers.speaks(MEMBER, process)
    speakers.silent(MEMBER)
    speakers.speaks(MEMBER, COPY)
