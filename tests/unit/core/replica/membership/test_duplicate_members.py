"""Two processes of one member are told from one that was started again."""

from __future__ import annotations

import pytest

from folkmoot.core.errors import NotAMember
from folkmoot.core.replica.membership.duplicate_members import DuplicateDetector
from folkmoot.core.types import NodeId

MEMBER = NodeId(2)
FIRST, COPY, LATER = 1.0, 2.0, 3.0


def test_a_second_process_with_a_members_id_is_refused() -> None:
    duplicates = DuplicateDetector()
    for process in (FIRST, COPY, FIRST):
        duplicates.connected(MEMBER, process)
    with pytest.raises(NotAMember, match="member 2 is running already"):
        duplicates.connected(MEMBER, COPY)
    duplicates.connected(MEMBER, FIRST)


def test_a_process_that_was_started_again_is_believed_although_the_old_link_seems_up() -> None:
    """The power has gone: nobody has closed the link. That happens again and again."""
    duplicates = DuplicateDetector()
    for process in (FIRST, COPY, FIRST, LATER, LATER, 4.0, 5.0):
        duplicates.connected(MEMBER, process)


def test_a_process_that_connects_after_the_previous_one_left_is_not_a_duplicate() -> None:
    duplicates = DuplicateDetector()
    for process in (FIRST, COPY, FIRST):
        duplicates.connected(MEMBER, process)
    duplicates.disconnected(MEMBER)
    duplicates.connected(MEMBER, COPY)
